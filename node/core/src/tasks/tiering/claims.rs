//! The rounds that prove this cluster's [ownership](imprint_node_state::tiering::ownership) of its objects, and the pause for a second owner.
//!
//! A node runs a round when its work needs one. The controller's leader also runs them while nothing is uploaded, so that a copy
//! soon lacks the newest claim. An owner that finds a rival leaves a mark that pauses the rival too. A node that has not proved
//! ownership since its start leaves none, so a stale copy does not disturb its original.

use super::{CONTROLLER_TIMEOUT, VISIT_EVERY};
use crate::{CONTROLLER, Core, duties::Work};
use bytes::Bytes;
use futures_util::{StreamExt, future::try_join_all, stream};
use imprint_node_base::{config::keys, request::CallContext};
use imprint_node_state::{
    controller::custody::{ClaimPrefix, NoteSecondOwner},
    tiering::{
        SECOND_OWNER,
        ownership::{self, Mark, Place},
        writable_prefix,
    },
};
use imprint_proto::paging::all_pages;
use imprint_raft::{
    bucket::{Bucket, BucketError},
    planted::Bug,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

const CONTENT: &[u8] =
    b"Imprint tells copies of a cluster apart by this object. Do not delete it.\n";
const MIN_PERIOD: Duration = Duration::from_secs(2);
const MAX_PERIOD: Duration = Duration::from_secs(60);
/// In one round.
const MAX_DELETES: usize = 32;
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Between the rounds that nothing asks for.
pub(super) fn period(core: &Core) -> Duration {
    let sweep_interval = core.node.settings.get(keys::TIER_SWEEP_INTERVAL);
    sweep_interval.clamp(MIN_PERIOD, MAX_PERIOD)
}

/// Where this node may upload and delete now, or why it may not.
pub(super) fn writable_place(core: &Core) -> Result<Place, &'static str> {
    let state = core.controller();
    Ok(Place {
        prefix: writable_prefix(&state, &core.node.tiering)?.to_owned(),
        url: state.sections.tiering.url.clone().unwrap_or_default(),
    })
}

pub(super) async fn run(core: &Core) {
    let (board, ownership) = (&core.node.duties, &core.node.tiering.ownership);
    let (mut client, mut uncontested) = (None::<(String, Arc<dyn Bucket>)>, None::<Place>);
    let (mut has_failed, mut unstored) = (false, None);
    loop {
        let pause = if has_failed {
            RETRY_AFTER
        } else {
            period(core)
        };
        let is_wanted = timeout(pause, ownership.round_is_wanted()).await.is_ok();
        let is_due = core.controller().sections.tiering.is_used
            && core.node.led_replica(CONTROLLER).is_some();
        if !(is_wanted || is_due || has_failed) {
            continue;
        }
        let mut round = |place: Place| {
            client.take_if(|(url, _)| *url != place.url);
            let open = || {
                (
                    place.url.clone(),
                    core.node.tiering.open(&place.url, &core.node.settings),
                )
            };
            let bucket = Arc::clone(&client.get_or_insert_with(open).1);
            Round {
                core,
                bucket,
                place,
            }
        };
        let mut result = match writable_place(core) {
            Ok(place) => round(place).run(&mut unstored, &mut uncontested).await,
            Err(why) => {
                ownership.note_round(Err(why.to_owned()));
                Ok(())
            }
        };
        if let Some(place) = uncontested.clone() {
            let contest = round(place);
            let marked = contest.put(Mark::Contested { tag: contest.tag() }).await;
            uncontested.take_if(|_| marked.is_ok());
            result = result.and(marked);
        }
        if let (Err(error), false) = (&result, has_failed) {
            tracing::warn!(error, "could not {}; retrying", Work::Claim.verb());
        }
        has_failed = result.is_err();
        board.note(Work::Claim, CONTROLLER, result.err());
        // Each round adds a claim, which stays while the bucket refuses deletes.
        let piles_up = board.failing(Work::Release) > 0;
        sleep(if piles_up {
            period(core) / 3
        } else {
            VISIT_EVERY
        })
        .await;
    }
}

/// A claim that the controller has recorded.
struct Recorded {
    place: Place,
    number: u64,
    tag: u64,
    /// Before it was recorded.
    began: Instant,
}

/// Why a round has proved nothing.
enum Refusal {
    SecondOwner(String),
    Failed(String),
}

impl From<String> for Refusal {
    fn from(failure: String) -> Self {
        Self::Failed(failure)
    }
}

struct Round<'a> {
    core: &'a Core,
    bucket: Arc<dyn Bucket>,
    place: Place,
}

impl Round<'_> {
    /// Sets `uncontested` if a rival is still to be told.
    async fn run(
        &self,
        unstored: &mut Option<Recorded>,
        uncontested: &mut Option<Place>,
    ) -> Result<(), String> {
        let (board, ownership) = (&self.core.node.duties, &self.core.node.tiering.ownership);
        match self.claim(unstored).await {
            Ok((began, older)) => {
                ownership.note_round(Ok((self.place.clone(), began)));
                let delete = |mark: &Mark| {
                    let path = mark.path(&self.place.prefix);
                    async move { self.reply(self.bucket.delete(&path)).await }
                };
                let deleted = try_join_all(older.iter().take(MAX_DELETES).map(delete)).await;
                board.note(Work::Release, CONTROLLER, deleted.err());
                Ok(())
            }
            Err(Refusal::Failed(failure)) => {
                ownership.note_round(Err(failure.clone()));
                Err(failure)
            }
            Err(Refusal::SecondOwner(sign)) => {
                tracing::error!(sign, "{SECOND_OWNER}");
                if ownership.sign(&self.place.prefix).is_none() {
                    ownership.note_sign(&self.place.prefix, sign.clone());
                }
                if ownership.proved_at(&self.place).is_some() {
                    *uncontested = Some(self.place.clone());
                }
                self.pause(sign).await
            }
        }
    }

    /// Returns when the claim began, and the claims that it replaces. One that is `unstored` is put again: a cluster that recorded
    /// ever more would soon take any claim in the bucket for an old one of its own.
    async fn claim(
        &self,
        unstored: &mut Option<Recorded>,
    ) -> Result<(Instant, Vec<Mark>), Refusal> {
        let (core, prefix, began) = (self.core, &self.place.prefix, Instant::now());
        if let Some(sign) = core.node.tiering.ownership.sign(prefix) {
            return Err(Refusal::SecondOwner(sign));
        }
        if Bug::SweepWithoutProof.is_planted() {
            return Ok((began, Vec::new()));
        }
        let saw_claim = !self.own_claims().await?.is_empty();
        if !saw_claim && self.expects_objects() && self.reply(self.bucket.is_empty(prefix)).await? {
            return Err(ownership::wrong_bucket(prefix).into());
        }
        let recorded = match unstored
            .take()
            .filter(|earlier| earlier.place == self.place)
        {
            Some(earlier) => earlier,
            None => self.record(saw_claim, began).await?,
        };
        let Recorded {
            number, tag, began, ..
        } = *unstored.insert(recorded);
        self.put(Mark::Claim { number, tag }).await?;
        *unstored = None;
        let claims = self.own_claims().await?.into_iter();
        let (older, newer): (Vec<_>, Vec<_>) = claims.partition(|(found, _)| *found < number);
        if newer.is_empty() {
            return Err("the bucket does not list an object that it has stored"
                .to_owned()
                .into());
        }
        Ok((began, older.into_iter().map(|(_, mark)| mark).collect()))
    }

    async fn record(&self, saw_claim: bool, began: Instant) -> Result<Recorded, String> {
        let (place, tag) = (self.place.clone(), self.tag());
        let claim = ClaimPrefix {
            url: place.url.clone(),
            prefix: place.prefix.clone(),
            tag,
            saw_claim,
        };
        let context = CallContext::node(CONTROLLER_TIMEOUT);
        let reply = self.core.control.mutate(claim, &context).await;
        let reply = reply.map_err(|failure| failure.to_string())?;
        let number = reply[..].try_into().map(u64::from_be_bytes);
        let number = number.map_err(|error| error.to_string())?;
        Ok(Recorded {
            place,
            number,
            tag,
            began,
        })
    }

    /// Whether the right bucket has something under the prefix.
    fn expects_objects(&self) -> bool {
        let prefix = &self.place.prefix;
        let mut replicas = self.core.node.open_replicas().into_iter();
        self.core.controller().sections.custody.claimed_prefix == *prefix
            || replicas.any(|(_, replica)| {
                let manifest = replica.history().map(|history| history.manifest());
                let mut rows = manifest.iter().flat_map(|manifest| &manifest.rows);
                rows.any(|row| row.object.as_ref().is_some_and(|id| id.prefix == *prefix))
            })
    }

    /// The claims in the bucket with their numbers, if all are this cluster's.
    async fn own_claims(&self) -> Result<Vec<(u64, Mark)>, Refusal> {
        let (core, prefix) = (self.core, &self.place.prefix);
        let dir = ownership::directory(prefix);
        let names = all_pages(|token| self.reply(self.bucket.list_page(&dir, token))).await?;
        let judged = || {
            let custody = Arc::clone(&core.controller().sections.custody);
            let marks = names.iter().filter_map(|name| Mark::parse(name));
            let judge = |mark| match mark {
                Mark::Claim { number, tag } if custody.has_made(number, tag) => Ok((number, mark)),
                _ => Err(format!(
                    "object {} was written by another cluster",
                    mark.path(prefix)
                )),
            };
            marks.map(judge).collect::<Result<Vec<_>, _>>()
        };
        if let Ok(claims) = judged() {
            return Ok(claims);
        }
        // A claim is committed before it is put, but this node may lag.
        let context = CallContext::node(CONTROLLER_TIMEOUT);
        let caught_up = core.catch_up_with_controller(&context).await;
        caught_up.map_err(|failure| failure.to_string())?;
        judged().map_err(Refusal::SecondOwner)
    }

    async fn pause(&self, sign: String) -> Result<(), String> {
        let (control, prefix) = (&self.core.control, self.place.prefix.clone());
        let context = CallContext::node(CONTROLLER_TIMEOUT);
        let paused = control
            .mutate(NoteSecondOwner { prefix, sign }, &context)
            .await;
        paused.map(drop).map_err(|failure| failure.to_string())
    }

    fn tag(&self) -> u64 {
        self.core.parts.entropy.next_u64()
    }

    async fn put(&self, mark: Mark) -> Result<(), String> {
        let body = stream::iter([Ok(Bytes::from_static(CONTENT))]).boxed();
        let path = mark.path(&self.place.prefix);
        self.reply(self.bucket.put(&path, CONTENT.len() as u64, body))
            .await
    }

    async fn reply<T>(
        &self,
        call: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, String> {
        let limit = self.core.node.settings.get(keys::TIER_TIMEOUT);
        match timeout(limit, call).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the bucket gave no answer within {limit:?}")),
        }
    }
}

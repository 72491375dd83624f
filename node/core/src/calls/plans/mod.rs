//! Reviews and confirms a change as one plan.
//!
//! A review is the change's dry run. Its plan holds the request, the offsets that it resolved, and a digest of each *premise*: something
//! shown that must still be true, such as the topic's id. A confirmation repeats the dry run, compares the premises, and then makes
//! the change's own call with the plan's offsets. So no node keeps a plan, and a forged one does nothing that its caller could not do anyway.
//!
//! The risks come from [`crate::changes`], as for the call itself, which then accepts those and no others.
//!
//! A topic's deletion, an erasure and a queue's reset carry the topic's id into their commands. For the other changes, the premises are checked
//! just before the command is proposed.

mod access;
mod erasure;
mod groups;
mod schemas;
mod settings;
mod topics;

use crate::{
    Core,
    access::{Need, Part},
    changes::{self, Resolve},
};
use futures_util::FutureExt;
use imprint_node_base::change::{Verdict, stale};
use imprint_node_base::finding::{Code, Severity};
use imprint_node_base::{
    access::Principal,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{ControllerState, TopicRecord};
use imprint_proto::v1::{self, change::Kind, position::At};
use std::{collections::BTreeMap, fmt::Debug, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

pub(super) struct Plans<'a>(pub &'a Core);

/// The rights of the change's own call. The handlers refuse a request without a change.
pub(super) fn needs<'a>(change: Option<&'a v1::Change>, caller: &Principal) -> Vec<Need<'a>> {
    let kind = change.and_then(|change| change.kind.as_ref());
    kind.map_or(Vec::new(), |kind| request_of(kind).needs(caller))
}

fn request_of(kind: &Kind) -> &dyn Resolve {
    match kind {
        Kind::CreateTopic(request) => request,
        Kind::UpdateTopic(request) => request,
        Kind::DeleteTopic(request) => request,
        Kind::TrimTopic(request) => request,
        Kind::EraseKey(request) => request,
        Kind::SeekGroup(request) => request,
        Kind::ResetQueue(request) => request,
        Kind::DeleteGroup(request) => request,
        Kind::DeleteSchema(request) => request,
        Kind::UpdateClusterConfig(request) => request,
        Kind::CreateAcls(request) => request,
        Kind::DeleteAcls(request) => request,
        Kind::DeleteBindings(request) => request,
        Kind::DeleteUser(request) => request,
    }
}

impl Plans<'_> {
    pub(super) async fn review(
        &self,
        request: v1::ReviewRequest,
        context: &CallContext,
    ) -> Result<v1::ReviewResponse, Failure> {
        let mut kind = kind_of(request.change)?;
        let state = self.0.router.current_state(context).await?;
        let Draft { shown, premises } = self.dry_run(&mut kind, &state, context).await?;
        let seeks = shown.seeks.iter().map(|it| (it.partition, it.next_offset));
        let trims = shown.trims.iter().map(|it| (it.partition, it.start_offset));
        let plan = v1::Plan {
            change: Some(v1::Change { kind: Some(kind) }),
            premises: premises.iter().map(|one| one.digest).collect(),
            offsets: seeks.chain(trims).collect(),
        };
        Ok(v1::ReviewResponse {
            plan: Some(plan),
            ..shown
        })
    }

    pub(super) async fn confirm(
        &self,
        request: v1::ConfirmRequest,
        context: &CallContext,
    ) -> Result<v1::ConfirmResponse, Failure> {
        let (core, plan) = (self.0, request.plan.unwrap_or_default());
        let (mut kind, mut offsets) = (kind_of(plan.change)?, BTreeMap::from_iter(plan.offsets));
        let state = core.router.current_state(context).await?;
        let now = self.dry_run(&mut kind, &state, context).await;
        let now = match now.and_then(|now| now.check_premises(&plan.premises).map(|()| now)) {
            Ok(now) => now,
            Err(failure) => {
                core.node
                    .access
                    .admit(request_of(&kind), context)?
                    .ended(Some(&failure));
                return Err(failure);
            }
        };
        if groups::goes_to_start(&kind) {
            // Retention may have moved it.
            offsets = btree::map(
                now.shown
                    .seeks
                    .iter()
                    .map(|it| (it.partition, it.next_offset)),
            );
        }
        let named = request_of(&kind).accepts().unwrap_or_default();
        let context = &context.accepting(named).as_reviewed(now.shown.findings);
        let mut done = v1::ConfirmResponse::default();
        match kind {
            Kind::CreateTopic(request) => _ = core.call(request, context).await?,
            Kind::UpdateTopic(request) => {
                done.topic_update = Some(core.call(request, context).await?);
            }
            Kind::DeleteTopic(request) => {
                let topic = topic_in(&state, &request.name)?;
                core.delete_topic_by_id(topic, context).boxed().await?;
            }
            Kind::TrimTopic(request) => {
                done.trims = topics::trim_to(core, &request, &offsets, context).await;
            }
            Kind::EraseKey(request) => done.erasure = core.call(request, context).await?.erasure,
            Kind::SeekGroup(request) => {
                done.seeks = groups::seek_to(core, &request, &offsets, context)
                    .boxed()
                    .await?;
            }
            Kind::ResetQueue(request) => {
                let reset = groups::reset_to(core, request, &offsets, context);
                done.seeks = reset.boxed().await?;
            }
            Kind::DeleteGroup(request) => _ = core.call(request, context).await?,
            Kind::DeleteSchema(request) => {
                done.schema_versions = core.call(request, context).await?.versions;
            }
            Kind::UpdateClusterConfig(request) => {
                done.cluster_config = Some(core.call(request, context).await?);
            }
            Kind::CreateAcls(request) => _ = core.call(request, context).await?,
            Kind::DeleteAcls(request) => _ = core.call(request, context).await?,
            Kind::DeleteBindings(request) => _ = core.call(request, context).await?,
            Kind::DeleteUser(request) => _ = core.call(request, context).await?,
        }
        Ok(done)
    }

    /// Also takes the flags that accept a risk out of the request.
    async fn dry_run(
        &self,
        kind: &mut Kind,
        state: &ControllerState,
        context: &CallContext,
    ) -> Result<Draft, Failure> {
        let core = self.0;
        core.node.check_not_stopping()?;
        let mut draft = match kind {
            Kind::CreateTopic(request) => {
                return topics::creation(core, request, context).boxed().await;
            }
            Kind::UpdateTopic(request) => settings::of_topic(core, request, context).boxed().await,
            Kind::DeleteTopic(request) => {
                topics::deletion(core, request, state, context)
                    .boxed()
                    .await
            }
            Kind::TrimTopic(request) => topics::trim(core, request, state, context).boxed().await,
            Kind::EraseKey(request) => erasure::of_key(core, request, context).boxed().await,
            Kind::SeekGroup(request) => groups::seek(core, request, state, context).boxed().await,
            Kind::ResetQueue(request) => groups::reset(core, request, state, context).boxed().await,
            Kind::DeleteGroup(request) => groups::deletion(core, request, context).boxed().await,
            Kind::DeleteSchema(request) => schemas::deletion(core, request, context).boxed().await,
            Kind::UpdateClusterConfig(request) => {
                settings::of_cluster(core, request, context).boxed().await
            }
            Kind::CreateAcls(request) => access::grant(core, request, state, context).boxed().await,
            Kind::DeleteAcls(request) => access::revocation(core, request, state),
            Kind::DeleteBindings(request) => access::unbinding(core, request, state),
            Kind::DeleteUser(request) => access::user_deletion(core, request, state),
        }?;
        let request = request_of(kind);
        let context = context.accepting(request.accepts().unwrap_or_default());
        draft.add(changes::dry_run(core, request, state, &context).await?.1);
        draft.rests_on(draft.risks(), "the risks of the change have changed");
        let shown = &mut draft.shown;
        let trims = shown.trims.iter().filter_map(|one| one.effect().1);
        shown
            .findings
            .extend(trims.chain(shown.seeks.iter().filter_map(|one| one.effect().1)));
        Ok(draft)
    }
}

/// A review without its plan.
struct Draft {
    shown: v1::ReviewResponse,
    premises: Vec<Premise>,
}

struct Premise {
    digest: u64,
    /// What has happened if the digest differs.
    otherwise: String,
}

impl Draft {
    fn new(question: impl Into<String>) -> Self {
        Self {
            shown: v1::ReviewResponse {
                question: question.into(),
                ..Default::default()
            },
            premises: Vec::new(),
        }
    }

    fn add(&mut self, verdict: Verdict) {
        let warnings = &mut self.shown.warnings;
        warnings.extend(
            verdict
                .deletes
                .iter()
                .map(|what| format!("this deletes {what}")),
        );
        // The question and the lines above say those.
        let others = verdict
            .findings
            .iter()
            .filter(|one| !Code::DeletesTopic.is_of(one) && !Code::DeletesMessages.is_of(one));
        warnings.extend(others.map(|one| one.text.clone()));
        self.shown.findings.extend(verdict.findings);
    }

    /// Their digests.
    fn risks(&self) -> Vec<u64> {
        let risks = self
            .shown
            .findings
            .iter()
            .filter(|one| one.severity() == Severity::Risk);
        risks.map(|one| one.digest).collect()
    }

    /// Adds a fact, for the caller to fill in.
    fn fact(&mut self, name: &str) -> &mut v1::PlanFact {
        let facts = &mut self.shown.facts;
        facts.push(v1::PlanFact {
            name: name.to_owned(),
            ..Default::default()
        });
        facts.last_mut().expect("one was just added")
    }

    /// `value` must print alike on every node, so it holds no hash map.
    fn rests_on(&mut self, value: impl Debug, otherwise: impl Into<String>) {
        self.premises.push(Premise {
            digest: xxh3_64(format!("{value:?}").as_bytes()),
            otherwise: otherwise.into(),
        });
    }

    fn name_topic(&mut self, topic: &TopicRecord) {
        let (name, id) = (&topic.name, topic.topic_id);
        self.fact("Topic").text = format!("{name} (id {id})");
        self.rests_on(id, format!("topic {name} was deleted and created again"));
    }

    fn check_premises(&self, reviewed: &[u64]) -> Result<(), Failure> {
        let mut pairs = self.premises.iter().zip(reviewed);
        let what = match pairs.find(|(now, then)| now.digest != **then) {
            Some((now, _)) => now.otherwise.as_str(),
            None if self.premises.len() == reviewed.len() => return Ok(()),
            None => "the plan has changed",
        };
        Err(stale(what))
    }
}

fn kind_of(change: Option<v1::Change>) -> Result<Kind, Failure> {
    let kind = change.and_then(|change| change.kind);
    kind.ok_or_else(|| Failure::invalid("change", "is required"))
}

fn topic_in<'a>(state: &'a ControllerState, name: &str) -> Result<&'a Arc<TopicRecord>, Failure> {
    let topic = state.topics.get(name);
    topic.ok_or_else(|| Failure::topic_not_found(name))
}

/// Fails as the first failed partition does. Takes each partition's number, reason and message.
fn check_partitions(verb: &str, results: &[(u32, &str, &str)]) -> Result<(), Failure> {
    let mut failed = results.iter().filter(|(_, reason, _)| !reason.is_empty());
    let Some(&(partition, reason, error)) = failed.next() else {
        return Ok(());
    };
    let (count, all) = (1 + failed.count(), results.len());
    let message =
        format!("cannot {verb} {count} of {all} partition(s); partition {partition}: {error}");
    if let Some(subreason) = Subreason::ALL.iter().find(|it| it.name() == reason) {
        return Err(subreason.failure(message));
    }
    let known = Reason::ALL.iter().copied().find(|it| it.name() == reason);
    Err(Failure::new(known.unwrap_or(Reason::Internal), message))
}

/// A request names one position for all its partitions, so each planned offset takes a request of its own.
fn by_position(offsets: &BTreeMap<u32, u64>) -> Vec<(v1::Position, Vec<u32>)> {
    let mut partitions = BTreeMap::<u64, Vec<u32>>::new();
    for (partition, offset) in offsets {
        partitions.entry(*offset).or_default().push(*partition);
    }
    let at = |offset| v1::Position {
        at: Some(At::Offset(offset)),
    };
    let all = partitions.into_iter();
    all.map(|(offset, some)| (at(offset), some)).collect()
}

//! What applications and operators do at a cluster, and what they see there.

use std::time::Duration;

use imprint_client::v1::{self, link_source::Kind};
use imprint_client::{
    Client, ClientError, NewMessage, PollOptions, Position, ProducerOptions, SeekGroup,
    WorkerOptions,
};
use tokio::time::{Instant, sleep};

use super::{Checked, Positions};
use crate::load::payloads_in;

pub(super) const PATIENCE: Duration = Duration::from_secs(120);
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// Repeats a call that faults can fail.
pub(super) async fn retry<T>(call: impl AsyncFn() -> Result<T, ClientError>) -> Checked<T> {
    let call = async || call().await.map_err(text);
    until("a call succeeds", call).await
}

/// Repeats an attempt until it succeeds.
pub(super) async fn until<T>(what: &str, attempt: impl AsyncFn() -> Checked<T>) -> Checked<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match Box::pin(attempt()).await {
            Err(last) if Instant::now() < deadline => {
                tracing::debug!("waits until {what}: {last}");
                sleep(PAUSE).await;
            }
            result => return result.map_err(|last| format!("not in time: {what}: {last}")),
        }
    }
}

pub(super) fn text(error: impl ToString) -> String {
    error.to_string()
}

pub(super) fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Checked {
    holds.then_some(()).ok_or_else(otherwise)
}

pub(super) fn equal<T: PartialEq + std::fmt::Debug>(what: &str, found: T, due: T) -> Checked {
    require(found == due, || format!("{what}: {found:?}, not {due:?}"))
}

/// The texts of what a command has printed about its switch.
pub(super) struct Told(Vec<String>);

impl Told {
    pub fn of(verdict: Option<v1::SwitchVerdict>) -> Self {
        let findings = verdict.unwrap_or_default().findings.into_iter();
        Self(
            findings
                .map(|one| format!("{}: {}", one.text, one.way_on))
                .collect(),
        )
    }

    /// One finding has all of these words.
    pub fn names(&self, words: &[&str]) -> Checked {
        let has_all = |line: &String| words.iter().all(|word| line.contains(word));
        require(self.0.iter().any(has_all), || {
            format!("{words:?} is not named in {:?}", self.0)
        })
    }
}

/// A link, as its operator sees it.
pub(super) struct Link<'a> {
    pub client: &'a Client,
    pub name: String,
}

impl Link<'_> {
    /// It copies the topics whose names begin with its own.
    pub async fn create(&self, source: Kind, following: Option<v1::LinkFollowing>) -> Checked {
        let request = v1::CreateLinkRequest {
            name: self.name.clone(),
            source: Some(v1::LinkSource {
                kind: Some(source),
                allow_open: false,
            }),
            topics: vec![self.named("*")],
            following,
            ..Default::default()
        };
        let mirrors = self.client.mirrors();
        retry(async || mirrors.create_link(request.clone()).await.map(drop)).await
    }

    /// The full name of one of its topics or groups.
    pub fn named(&self, name: &str) -> String {
        format!("{}{name}", self.name)
    }

    pub fn select(&self, pattern: &str) -> Option<v1::MirrorSelection> {
        Some(v1::MirrorSelection {
            link: self.name.clone(),
            topics: vec![pattern.to_owned()],
            ..Default::default()
        })
    }

    pub async fn status(&self) -> Checked<v1::Link> {
        let request = v1::ListLinksRequest {
            name: self.name.clone(),
        };
        let listed = self.client.mirrors().list_links(request).await;
        Ok(listed.map_err(text)?.links.pop().unwrap_or_default())
    }

    pub async fn wait_state(&self, topic: &str, state: v1::MirrorState) -> Checked {
        until(&format!("{topic} is {state:?}"), async || {
            let link = self.status().await?;
            let mirror = link.mirrors.iter().find(|one| one.topic == topic);
            require(mirror.is_some_and(|one| one.state() == state), || {
                format!("{mirror:?}, {:?}", link.problems)
            })
        })
        .await
    }

    pub async fn wait_named(&self, name: &str) -> Checked {
        let is_named = async || Told::of(self.status().await?.verdict).names(&[name]);
        until("the status warns", is_named).await
    }

    /// One call. `None` if it is not done yet.
    pub async fn try_promote(&self, pattern: &str) -> Checked<Option<Told>> {
        let request = v1::PromoteMirrorsRequest {
            mirrors: self.select(pattern),
            ..Default::default()
        };
        let reply = self.client.mirrors().promote(request).await.map_err(text)?;
        Ok((!reply.topics.is_empty()).then(|| Told::of(reply.verdict)))
    }

    pub async fn promote(&self, pattern: &str) -> Checked<Told> {
        let promote = async || self.try_promote(pattern).await?.ok_or(text("it waits"));
        until(&format!("{pattern} is promoted"), promote).await
    }

    pub async fn fail_over(&self, dry_run: bool) -> Checked<Told> {
        let request = v1::FailOverMirrorsRequest {
            mirrors: self.select(&self.named("*")),
            force: true,
            dry_run,
            ignore: super::all_failover_findings(),
            // A dry run also names the groups that would stop it.
            report_refusal: true,
            ..Default::default()
        };
        let mirrors = self.client.mirrors();
        let reply = retry(async || mirrors.fail_over(request.clone()).await).await?;
        Ok(Told::of(reply.link.unwrap_or_default().verdict))
    }

    /// One call, which fails unless the group is moved.
    pub async fn move_group(&self, group: &str) -> Checked {
        let request = v1::MoveGroupRequest {
            link: self.name.clone(),
            group: group.to_owned(),
            ..Default::default()
        };
        let reply = self.client.mirrors().move_group(request).await;
        let reply = reply.map_err(text)?;
        require(reply.done, || reply.waiting_for)
    }

    pub async fn follow_again(&self, group: &str) -> Checked {
        let request = v1::FollowGroupsRequest {
            link: self.name.clone(),
            groups: vec![group.to_owned()],
            dry_run: false,
            ..Default::default()
        };
        until(&format!("{group} is followed again"), async || {
            let reply = self.client.mirrors().follow_groups(request.clone()).await;
            let reply = reply.map_err(text)?;
            require(reply.done, || reply.waiting_for)
        })
        .await
    }
}

/// Of all groups and queues.
pub(super) async fn positions(client: &Client) -> Checked<Positions> {
    let backups = client.backups();
    let groups = retry(async || backups.export_offsets().await).await?;
    let queues = retry(async || backups.export_queues().await).await?;
    let mut positions = Positions::new();
    for group in groups.into_iter().chain(queues) {
        for topic in group.topics {
            let at = |index| (group.name.clone(), topic.topic.clone(), index);
            let offsets = topic.offsets.iter();
            positions.extend(offsets.map(|one| (at(one.partition), one.next_offset)));
        }
    }
    Ok(positions)
}

/// A group in the first partition of a topic. It is a queue if its name ends in `queue`.
pub(super) struct Reader<'a> {
    pub client: &'a Client,
    pub group: String,
    pub topic: String,
}

impl Reader<'_> {
    pub async fn position(&self) -> Checked<Option<u64>> {
        let at = (self.group.clone(), self.topic.clone(), 0);
        Ok(positions(self.client).await?.remove(&at))
    }

    pub async fn wait_at(&self, offset: u64) -> Checked {
        let is_there = async || equal(&self.group, self.position().await?, Some(offset));
        until("a position is copied", is_there).await
    }

    /// Goes on to `offset`, as if it had handled all before.
    pub async fn read_to(&self, offset: u64) -> Checked {
        let seek = SeekGroup {
            group: self.group.clone(),
            topic: self.topic.clone(),
            partitions: vec![0],
            to: Position::Offset(offset),
            dry_run: false,
        };
        let commit = v1::CommitOffsetsRequest {
            group: self.group.clone(),
            offsets: vec![v1::OffsetCommit {
                topic: self.topic.clone(),
                next_offset: offset,
                ..Default::default()
            }],
            ..Default::default()
        };
        until(&format!("{} commits", self.group), async || {
            let reason = match self.is_queue() {
                true => {
                    self.client
                        .queues()
                        .reset(seek.clone())
                        .await
                        .map_err(text)?
                        .remove(0)
                        .reason
                }
                false => {
                    self.client
                        .groups()
                        .commit(commit.clone())
                        .await
                        .map_err(text)?
                        .remove(0)
                        .reason
                }
            };
            require(reason.is_empty(), || reason)
        })
        .await
    }

    /// Tries the cluster out: a group reads up to `offset`, and a queue finishes one job.
    pub async fn drill(&self, offset: u64) -> Checked {
        if !self.is_queue() {
            return self.read_to(offset).await;
        }
        let (topics, mut options) = ([self.topic.as_str()], WorkerOptions::default());
        options.on_trimmed = imprint_client::OnTrimmed::Start;
        let join = async || {
            self.client
                .worker(&self.group, &topics, options.clone())
                .await
        };
        let mut worker = retry(join).await?;
        let job = tokio::time::timeout(PATIENCE, worker.next()).await;
        let job = job.map_err(|_| format!("{} gets no job", self.group))?;
        job.map_err(text)?.accept().await.map_err(text)?;
        worker.close().await.map_err(text)
    }

    fn is_queue(&self) -> bool {
        self.group.ends_with("queue")
    }
}

/// The start and the end of a partition, from its leader.
pub(super) async fn bounds(client: &Client, topic: &str, index: u32) -> Checked<(u64, u64)> {
    let reply = retry(async || {
        client
            .poll(topic, index, Position::Last(0), linearizable())
            .await
    })
    .await?;
    Ok((reply.start_offset, reply.commit_offset))
}

fn linearizable() -> PollOptions {
    PollOptions {
        linearizable: true,
        ..PollOptions::default()
    }
}

/// The payloads from an offset to the end.
pub(super) async fn read(
    client: &Client,
    topic: &str,
    index: u32,
    mut next: u64,
) -> Checked<Vec<Vec<u8>>> {
    let mut payloads = Vec::new();
    loop {
        let from = Position::Offset(next);
        let reply = retry(async || client.poll(topic, index, from, linearizable()).await).await?;
        payloads.extend(payloads_in(reply.batches));
        next = reply.next_offset;
        if next >= reply.commit_offset {
            return Ok(payloads);
        }
    }
}

/// Each partition takes a write, which is all that it gains, although `meanwhile` writes at the source.
pub(super) async fn check_writes(
    client: &Client,
    topics: &[&str],
    meanwhile: impl Future<Output = Checked>,
) -> Checked {
    let mut ends = Vec::new();
    for topic in topics {
        let producer =
            retry(async || client.producer(topic, ProducerOptions::default()).await).await?;
        let mut own = Vec::new();
        for index in 0..producer.partitions() {
            own.push(bounds(client, topic, index).await?.1);
        }
        ends.push((topic, producer, own));
    }
    meanwhile.await?;
    // A link that still copied would have done so by now.
    sleep(Duration::from_secs(1)).await;
    for (topic, producer, ends) in ends {
        for (index, end) in (0..).zip(ends) {
            let what = format!("{topic}/{index} after the switch");
            let message = NewMessage {
                key: Some(b"after"),
                partition: Some(index),
                payload: what.as_bytes(),
                ..NewMessage::default()
            };
            let sent = async { producer.send(message).await?.wait().await };
            sent.await.map_err(|error| format!("{what}: {error}"))?;
            let gained = read(client, topic, index, end).await?;
            let gained = Vec::from_iter(gained.iter().map(|one| String::from_utf8_lossy(one)));
            require(gained == [what.as_str()], || {
                format!("{what} has gained {gained:?}")
            })?;
        }
        producer.close().await.map_err(text)?;
    }
    Ok(())
}

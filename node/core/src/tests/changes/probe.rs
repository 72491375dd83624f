//! What users get from the cluster, and whether a difference in that was announced.

use super::*;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) struct Topic {
    pub name: String,
    /// The offsets that are left once retention has run.
    pub stored: std::ops::Range<u64>,
    pub readers: BTreeSet<&'static str>,
    /// Those whom a denial names.
    pub denied: BTreeSet<&'static str>,
    group_at: Option<u64>,
    has_queue: bool,
}

#[derive(Debug)]
pub(super) struct Seen {
    /// By id.
    pub topics: BTreeMap<u64, Topic>,
    dead_letters: Option<String>,
    has_tenant: bool,
}

/// What the operator has accepted.
#[derive(Default)]
pub(super) struct Announced {
    codes: Vec<Risk>,
    pub shown: Vec<v1::Finding>,
}

impl Announced {
    pub fn by_code(codes: &[Risk]) -> Self {
        Self {
            codes: codes.into(),
            shown: Vec::new(),
        }
    }

    /// `name` must be in the finding's sentence, unless it is empty.
    fn check(&self, happened: bool, risk: Risk, name: &str) -> Checked {
        let names_it = |text: &str| {
            name.is_empty()
                || text
                    .split(|c: char| !c.is_alphanumeric() && c != '-')
                    .any(|word| word == name)
        };
        let is_shown = self
            .shown
            .iter()
            .any(|one| one.code == risk.name() && names_it(&one.text));
        match !happened || is_shown || self.codes.contains(&risk) {
            true => Ok(()),
            false => Err(format!("{} of {name:?} was not announced", risk.name())),
        }
    }
}

impl World {
    pub(super) async fn may_read(&self, user: &str, topic: &str) -> bool {
        let request = v1::PollRequest {
            topic: topic.into(),
            ..poll(At::Offset(0))
        };
        let refusal = self.core.call(request, &as_user(user)).await.err();
        !refusal
            .is_some_and(|it| matches!(it.code(), Code::PermissionDenied | Code::Unauthenticated))
    }

    pub(super) async fn look(&self) -> Seen {
        // Retention looks at once after a change of settings, and within two seconds after a write.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let (core, admin) = (&self.core, &as_admin());
        let bindings = core
            .call(v1::ListBindingsRequest {}, admin)
            .await
            .expect("listed")
            .bindings;
        let group = core
            .call(
                v1::DescribeGroupRequest {
                    group: GROUP.into(),
                },
                admin,
            )
            .await
            .unwrap_or_default();
        let queue = v1::DescribeQueueRequest {
            group: QUEUE.into(),
        };
        let queue = core.call(queue, admin).await.unwrap_or_default();
        let mut topics = BTreeMap::new();
        for topic in core
            .call(v1::ListTopicsRequest::default(), admin)
            .await
            .expect("listed")
            .topics
        {
            let name = topic.name;
            let request = v1::DescribePartitionsRequest {
                topic: name.clone(),
                ..Default::default()
            };
            let log = core
                .call(request, admin)
                .await
                .expect("described")
                .partitions
                .remove(0);
            let mut readers = BTreeSet::new();
            for user in USERS {
                readers.extend(self.may_read(user, &name).await.then_some(user));
            }
            let seen = Topic {
                stored: log.start_offset..log.commit_offset,
                readers,
                denied: USERS
                    .into_iter()
                    .filter(|user| bindings.contains(&binding(user, &name, true)))
                    .collect(),
                group_at: group
                    .partitions
                    .iter()
                    .find(|one| one.topic == name)
                    .and_then(|one| one.next_offset),
                has_queue: queue.partitions.iter().any(|one| one.topic == name),
                name,
            };
            topics.insert(topic.topic_id, seen);
        }
        let tenants = core.call(v1::ListTenantsRequest::default(), admin).await;
        Seen {
            topics,
            dead_letters: queue
                .settings
                .and_then(|it| it.dead_letter_topic)
                .filter(|name| !name.is_empty()),
            has_tenant: !tenants.expect("listed").tenants.is_empty(),
        }
    }
}

impl Seen {
    /// A grant is named for what it opens, so only the end of a denial counts here.
    pub fn explains(&self, after: &Self, announced: &Announced) -> Checked {
        for (id, old) in &self.topics {
            let name = old.name.as_str();
            let Some(new) = after.topics.get(id) else {
                announced.check(true, Risk::DeletesTopic, name)?;
                announced.check(
                    old.group_at.is_some() || old.has_queue,
                    Risk::HasReaders,
                    name,
                )?;
                announced.check(
                    after.dead_letters.as_deref() == Some(name),
                    Risk::LosesDeadLetters,
                    name,
                )?;
                continue;
            };
            // A trim's finding names the partition.
            let is_trim = announced
                .shown
                .iter()
                .any(|one| one.subject == "partition 0");
            announced.check(
                new.stored.start > old.stored.start,
                Risk::DeletesMessages,
                if is_trim { "" } else { name },
            )?;
            if let Some(from) = old.group_at {
                announced.check(new.group_at > Some(from), Risk::SkipsMessages, name)?;
                announced.check(new.group_at < Some(from), Risk::RepeatsMessages, name)?;
            }
            announced.check(!old.denied.is_disjoint(&new.readers), Risk::OpensData, name)?;
            announced.check(
                self.has_tenant && !after.has_tenant && name.starts_with(TENANT),
                Risk::LosesLimit,
                TENANT,
            )?;
            let loses_letters = self.dead_letters.is_some() && after.dead_letters.is_none();
            announced.check(
                new.has_queue && loses_letters,
                Risk::LosesDeadLetters,
                QUEUE,
            )?;
        }
        Ok(())
    }
}

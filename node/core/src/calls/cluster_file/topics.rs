//! The differences of topics. None moves a replica, and none deletes a topic that has data.

use super::{
    Comparison, Draft, Ordered,
    check::WantedTopic,
    kind_of, note, queues, tenants,
    topic_settings::{self, Compared, value_of},
};
use crate::{ask_each, users::checked_settings};
use futures_util::FutureExt;
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::{Argument, Failure, Subreason},
    support::suggest::suggest,
    version::TOPIC_PRUNING,
};
use imprint_node_state::controller::{
    ControllerState, TopicRecord,
    configs::DEAD_LETTER_TOPIC,
    mutation::Mutation,
    protection, redundancy,
    settings::{self, CLEANUP_POLICY, Change, Settings, with_units},
};
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};
use std::{collections::BTreeMap, sync::Arc};

/// A topic of the file.
struct Listed<'a> {
    name: &'a str,
    wanted: &'a WantedTopic,
    /// Of the cluster and of its tenant, as the file leaves them.
    defaults: Settings,
    /// An earlier step changes `topics.min_replication`.
    has_new_minimum: bool,
}

impl Listed<'_> {
    fn draft(&self, effect: FileEffect, details: Vec<String>) -> Draft {
        Draft::new(FileSection::Topics, self.name, effect, details)
    }

    fn failed(&self, draft: Draft, kind: Kind, failure: Failure) -> FileDifference {
        match failure.subreason() {
            // The file's tenants decide that.
            Some(Subreason::TenantLimit) => draft.step(kind),
            _ if self.has_new_minimum
                && failure.invalid_argument() == Some(Argument::ReplicationFactor) =>
            {
                draft.deferred(kind, &failure)
            }
            _ => draft.refused(failure),
        }
    }
}

impl Comparison<'_> {
    /// Deletions are late. `of_settings` come before, and `trial` has the file's tenants.
    pub(super) async fn of_topics(
        &self,
        of_settings: &[FileDifference],
        mut trial: ControllerState,
    ) -> Result<Ordered, Failure> {
        for kind in of_settings.iter().filter_map(kind_of) {
            if let Kind::UpdateClusterConfig(change) = kind {
                checked_settings(change)?.apply(&mut trial)?;
            }
        }
        let defaults = topic_settings::cluster_defaults(self.core, &trial);
        let listed = self.listed(&defaults, of_settings, &trial);
        let (mut asks, mut early) = (Vec::new(), Vec::new());
        for topic in &listed {
            asks.push(self.of_topic(topic).boxed());
        }
        for difference in ask_each(asks).await.into_iter().flatten() {
            early.push(self.fit_to_tenant(difference, &mut trial, &defaults));
        }
        let mut late = Vec::new();
        if self.prunes(FileSection::Topics) && !self.request.keep_topics {
            let (takers, mut asks) = (self.dead_letter_takers(), Vec::new());
            for topic in self.state.topics.values() {
                if self.is_surplus(topic) {
                    asks.push(self.deletion(topic, takers.get(&topic.name)).boxed());
                }
            }
            late = ask_each(asks).await;
        }
        Ok(Ordered { early, late })
    }

    fn listed(
        &self,
        defaults: &Settings,
        of_settings: &[FileDifference],
        trial: &ControllerState,
    ) -> Vec<Listed<'_>> {
        let least = keys::TOPICS_MIN_REPLICATION.path;
        let has_new_minimum = of_settings.iter().any(|one| {
            matches!(kind_of(one), Some(Kind::UpdateClusterConfig(change))
                if change.set.contains_key(least) || change.unset.iter().any(|path| path == least))
        });
        let listed = self.wanted.topics.iter().map(|(name, wanted)| Listed {
            name,
            wanted,
            defaults: tenants::defaults_for(name, trial, defaults),
            has_new_minimum,
        });
        listed.collect()
    }

    async fn of_topic(&self, listed: &Listed<'_>) -> Vec<FileDifference> {
        let (name, wanted) = (listed.name, listed.wanted);
        // To a caller who may not see it, a topic is as if it did not exist.
        let found = self.state.topics.get(name);
        let Some(topic) = found.filter(|_| self.may(Right::Describe, Resource::Topic(name))) else {
            return vec![self.creation(listed).boxed().await];
        };
        let is_mirror = self.state.sections.mirrors.unpromoted(topic).is_some();
        let prunes = self.prunes(FileSection::Topics) && !is_mirror;
        let Compared {
            change,
            protection,
            mut unlisted,
        } = topic_settings::compare(&topic.settings, &wanted.settings, &listed.defaults, prunes);
        if !self.may(Right::DescribeConfigs, Resource::Topic(name)) {
            unlisted.clear();
            if (prunes || !wanted.settings.is_empty())
                && let Err(failure) = self.check(&[(Right::DescribeConfigs, Resource::Topic(name))])
            {
                return vec![
                    listed
                        .draft(FileEffect::Change, Vec::new())
                        .refused(failure),
                ];
            }
        }
        let mut all = Vec::from_iter(replication(listed, topic.replication));
        let policy = change.set.get(CLEANUP_POLICY.name);
        let begins_compaction = policy.is_some_and(|policy| policy.contains("compact"));
        let (mut updates, mut compacts_stored) = (Vec::new(), false);
        if change != Change::default() {
            let (update, spares_stored) = self.update(listed, topic, change).boxed().await;
            compacts_stored = begins_compaction && !spares_stored;
            updates.push(update);
        }
        if protection != Change::default() && updates.iter().all(|one| one.step.is_some()) {
            updates.push(self.update(listed, topic, protection).boxed().await.0);
        }
        let partitions = topic.partitions.len() as u32;
        if let Some(total) = wanted.partitions.filter(|total| *total != partitions) {
            let growth = self.growth(listed, (partitions, total), compacts_stored);
            all.push(growth.boxed().await);
        }
        all.extend(updates);
        if !unlisted.is_empty() {
            all.push(note(FileSection::Topics, name, unlisted));
        }
        all
    }

    async fn creation(&self, listed: &Listed<'_>) -> FileDifference {
        let (name, wanted) = (listed.name, listed.wanted);
        let given = topic_settings::for_creation(&wanted.settings, &listed.defaults);
        let request = v1::CreateTopicRequest {
            name: name.to_owned(),
            partitions: wanted.partitions.unwrap_or(1),
            replication: wanted.replication.unwrap_or(0),
            settings: with_units(&given),
        };
        let mut details = vec![format!("partitions: {}", request.partitions)];
        details.extend(wanted.replication.map(|count| format!("replicas: {count}")));
        for (name, value) in &wanted.settings {
            details.push(format!("{name}: {}", settings::show(name, value)));
        }
        let preview = v1::PreviewTopicRequest {
            name: request.name.clone(),
            partitions: request.partitions,
            replication: request.replication,
            settings: request.settings.clone(),
        };
        let mut draft = listed.draft(FileEffect::Add, details);
        let key = keys::TOPICS_MIN_REPLICATION.path;
        let least = self
            .wanted
            .settings
            .get(key)
            .and_then(|it| it.parse::<u32>().ok());
        if let Some((given, least)) = wanted.replication.zip(least)
            && given < least
        {
            let problem = format!("{given} is below the file's {key} of {least}");
            return draft.refused(Failure::invalid("replicas", problem));
        }
        match self.core.call(preview, self.context).await {
            Ok(preview) => {
                draft.0.warnings = creation_warnings(preview);
                draft.step(Kind::CreateTopic(request))
            }
            Err(failure) => listed.failed(draft, Kind::CreateTopic(request), failure),
        }
    }

    /// Growth cannot be undone, so it does not go ahead of a change that begins to compact stored messages.
    async fn growth(
        &self,
        listed: &Listed<'_>,
        (partitions, total): (u32, u32),
        compacts_stored: bool,
    ) -> FileDifference {
        let (name, move_keys) = (listed.name, self.request.move_keys);
        let details = vec![format!("partitions: {partitions} → {total}")];
        let mut draft = listed.draft(FileEffect::Change, details);
        if total < partitions {
            return draft.withheld(format!(
                "{name} has {partitions} partitions, and none can be removed to leave {total}: list {partitions}"
            ));
        }
        let request = |dry_run| v1::AddPartitionsRequest {
            topic: name.to_owned(),
            total,
            dry_run,
            move_keys,
        };
        let preview = self.core.call(request(true), self.context).await;
        let kind = Kind::AddPartitions(request(false));
        match preview {
            Ok(preview) if !move_keys && !preview.key_warnings.is_empty() => draft.withheld(format!(
                "{}: list {partitions} partition(s), pass --move-keys, or run `{}`",
                preview.key_warnings.join(", and "),
                suggest("topic add-partitions")
                    .arg(name)
                    .flag("--total", total)
                    .switch("--move-keys")
            )),
            _ if !move_keys && compacts_stored => draft.withheld(format!(
                "{name} is to be compacted, and added partitions move its keys, so compaction would keep their old values: list its \
                 present partitions, or pass --move-keys"
            )),
            Ok(preview) => {
                draft.0.warnings = preview.warnings;
                draft.step(kind)
            }
            Err(failure) => listed.failed(draft, kind, failure),
        }
    }

    /// Also returns whether the change is known to delete no stored message.
    async fn update(
        &self,
        listed: &Listed<'_>,
        topic: &TopicRecord,
        change: Change,
    ) -> (FileDifference, bool) {
        let mut draft = listed.draft(FileEffect::Change, lines_of(&change, &topic.settings));
        let names = change.set.keys().chain(&change.unset);
        draft.resets(names.filter(|name| !listed.wanted.settings.contains_key(*name)));
        let mut request = v1::UpdateTopicRequest {
            name: topic.name.clone(),
            set: with_units(&change.set),
            unset: change.unset,
            accept_deletion: false,
            move_keys: self.request.move_keys,
        };
        let preview = v1::PreviewTopicUpdateRequest {
            name: request.name.clone(),
            set: request.set.clone(),
            unset: request.unset.clone(),
        };
        let preview = match self.core.call(preview, self.context).await {
            Ok(preview) => preview,
            Err(failure) => {
                let kind = Kind::UpdateTopic(request);
                return (listed.failed(draft, kind, failure), false);
            }
        };
        let deletes_stored = preview.deletes_stored();
        if !preview.deletes.is_empty() {
            let (name, what) = (listed.name, preview.deletes.join(", and "));
            let line = format!("the settings of {name} could delete {what}");
            // As in `topic alter`, a listed limit needs no consent for what it deletes only later.
            match deletes_stored || !draft.0.risks.is_empty() {
                true => draft.0.risks.push(line),
                false => draft.0.details.push(line),
            }
        }
        request.accept_deletion = deletes_stored;
        draft.0.warnings = preview.warnings;
        let moved = self.core.check_moved_keys(&request, self.context).await;
        let kind = Kind::UpdateTopic(request);
        (draft.tried(kind, moved.map(drop)), !deletes_stored)
    }

    /// Whether it is a topic that the file could list, and does not.
    fn is_surplus(&self, topic: &TopicRecord) -> bool {
        !topic.is_internal()
            && !self.wanted.topics.contains_key(&topic.name)
            && self.state.sections.mirrors.unpromoted(topic).is_none()
            && self.may(Right::Describe, Resource::Topic(&topic.name))
    }

    /// By topic, a queue that sends it dead letters once the file is applied.
    fn dead_letter_takers(&self) -> BTreeMap<String, String> {
        let stored = self.state.sections.configs.groups.keys();
        let mut takers = BTreeMap::new();
        for queue in stored.chain(self.wanted.queues.keys()) {
            let before = queues::configs_of(&self.state, queue);
            if let Some(topic) = self
                .configs_after(queue, &before)
                .remove(DEAD_LETTER_TOPIC.name)
            {
                takers.insert(topic, queue.clone());
            }
        }
        takers
    }

    async fn deletion(&self, topic: &Arc<TopicRecord>, taker: Option<&String>) -> FileDifference {
        let name = &topic.name;
        let draft = Draft::new(FileSection::Topics, name, FileEffect::Remove, Vec::new());
        if !self.may(Right::Delete, Resource::WholeTopic(name)) {
            return draft.spared("you may not delete it");
        }
        if let Err(refusal) = protection::check(topic, "its deletion") {
            return draft.spared(refusal.problem);
        }
        if let Err(failure) = self.state.sections.restore.check_filled(topic) {
            return draft.spared(failure.message);
        }
        match taker {
            Some(queue) if self.may(Right::Describe, Resource::Group(queue)) => {
                return draft.spared(format!("it takes the dead letters of queue {queue:?}"));
            }
            Some(_) => return draft.spared("it takes the dead letters of a queue"),
            None => {}
        }
        let (core, context) = (self.core, self.context);
        if let Err(failure) = core.control.need_feature(TOPIC_PRUNING, context).await {
            return draft.spared(failure.message);
        }
        match core.admin.is_empty(topic, context).await {
            Ok(true) => draft.step(Kind::DeleteEmptyTopic(v1::DeleteTopicRequest {
                name: name.clone(),
            })),
            Ok(false) => draft.spared(format!(
                "it has messages: list it, or run `{}`",
                suggest("topic delete").arg(name)
            )),
            Err(failure) => draft.spared(format!(
                "it is unknown whether it has messages: {}",
                failure.message
            )),
        }
    }
}

pub(super) fn creation_warnings(created: v1::CreateTopicResponse) -> Vec<String> {
    let (topic, mut warnings) = (created.topic.unwrap_or_default(), created.warnings);
    warnings.extend(redundancy::warning(&topic.name, topic.replication));
    warnings
}

fn replication(listed: &Listed<'_>, present: u32) -> Option<FileDifference> {
    let name = listed.name;
    let asked = listed.wanted.replication.filter(|it| *it != present)?;
    if (asked, present) == (2, 3) {
        let mut raised = note(FileSection::Topics, name, Settings::new());
        raised.warnings.push(format!(
            "{name} has 3 replicas, not the 2 that are listed, and keeps them, as with topics.raise_two_replicas"
        ));
        return Some(raised);
    }
    let details = vec![format!("replicas: {present} → {asked}")];
    Some(listed.draft(FileEffect::Change, details).withheld(format!(
        "{name} has {present} replica(s), and a change to {asked} copies or drops whole replicas: list {present}, or run `{}`",
        suggest("topic set-replication").arg(name).arg(asked)
    )))
}

fn lines_of(change: &Change, stored: &Settings) -> Vec<String> {
    let set = change.set.iter().map(|(name, new)| (name, new.as_str()));
    let unset = change.unset.iter().map(|name| (name, "default"));
    let lines = set.chain(unset).map(|(name, new)| {
        let old = value_of(stored, name).unwrap_or("default");
        let [old, new] = [old, new].map(|value| settings::show(name, value));
        format!("{name}: {old} → {new}")
    });
    lines.collect()
}

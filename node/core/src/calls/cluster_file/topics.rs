//! The differences of topics. None moves a replica, and none deletes a topic that has data.

use super::{
    Comparison, Draft,
    check::WantedTopic,
    kind_of, note, tenants,
    topic_settings::{self, Compared, value_of},
};
use crate::ask_each;
use futures_util::FutureExt;
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::{Argument, Failure, Subreason},
    support::suggest::suggest,
    version::TOPIC_PRUNING,
};
use imprint_node_state::controller::{
    ControllerState, TopicRecord, protection, redundancy,
    settings::{self, Change, Settings, with_units},
};
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};
use std::sync::Arc;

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
    /// `trial` has the file's settings and tenants.
    pub(super) async fn of_topics(
        &self,
        has_new_minimum: bool,
        trial: &ControllerState,
    ) -> Vec<FileDifference> {
        let defaults = topic_settings::cluster_defaults(self.core, trial);
        let listed = Vec::from_iter(self.wanted.topics.iter().map(|(name, wanted)| Listed {
            name,
            wanted,
            defaults: tenants::defaults_for(name, trial, &defaults),
            has_new_minimum,
        }));
        let mut asks = Vec::new();
        for topic in &listed {
            asks.push(self.of_topic(topic).boxed());
        }
        ask_each(asks).await.into_iter().flatten().collect()
    }

    pub(super) fn prunes_topics(&self) -> bool {
        self.prunes(FileSection::Topics) && !self.request.keep_topics
    }

    pub(super) async fn topic_removals(&self) -> Vec<FileDifference> {
        let mut asks = Vec::new();
        for topic in self.state.topics.values() {
            if self.prunes_topics() && self.is_surplus(topic) {
                asks.push(self.deletion(topic).boxed());
            }
        }
        ask_each(asks).await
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
        let mut is_held_up = false;
        if change != Change::default() {
            let update = self.update(listed, topic, change).boxed().await;
            is_held_up = update.step.is_none();
            all.push(update);
        }
        // After the settings, since it cannot be undone, and may break the compaction that they begin.
        let partitions = topic.partitions.len() as u32;
        if let Some(total) = wanted.partitions.filter(|total| *total != partitions) {
            all.push(self.growth(listed, (partitions, total)).boxed().await);
        }
        if protection != Change::default() && !is_held_up {
            all.push(self.update(listed, topic, protection).boxed().await);
        }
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

    async fn growth(&self, listed: &Listed<'_>, (partitions, total): (u32, u32)) -> FileDifference {
        let (name, move_keys) = (listed.name, self.request.move_keys);
        let details = vec![format!("partitions: {partitions} → {total}")];
        let mut draft = listed.draft(FileEffect::Change, details);
        if total < partitions {
            return draft.withheld(format!(
                "{name} has {partitions} partitions, and none can be removed to leave {total}: list {partitions}"
            ));
        }
        if let Err(failure) = self.check(&[(Right::Alter, Resource::Topic(name))]) {
            return draft.refused(failure);
        }
        let request = |dry_run| v1::AddPartitionsRequest {
            topic: name.to_owned(),
            total,
            dry_run,
            move_keys,
        };
        let kind = Kind::AddPartitions(request(false));
        // The rehearsal judges it.
        match self
            .core
            .admin
            .add_partitions(request(true), self.context)
            .await
        {
            Ok(preview) => {
                draft.0.warnings = preview.warnings;
                draft.step(kind)
            }
            Err(failure) => listed.failed(draft, kind, failure),
        }
    }

    async fn update(
        &self,
        listed: &Listed<'_>,
        topic: &TopicRecord,
        change: Change,
    ) -> FileDifference {
        let mut draft = listed.draft(FileEffect::Change, lines_of(&change, &topic.settings));
        let names = change.set.keys().chain(&change.unset);
        draft.resets(names.filter(|name| !listed.wanted.settings.contains_key(*name)));
        let request = v1::UpdateTopicRequest {
            name: topic.name.clone(),
            set: with_units(&change.set),
            unset: change.unset,
            accept_deletion: false,
            move_keys: self.request.move_keys,
        };
        let tried = async {
            self.check(&[(Right::AlterConfigs, Resource::Topic(&topic.name))])?;
            let update = self
                .core
                .admin
                .update_command(&request, self.context)
                .await?;
            self.core.admin.try_update(update)
        };
        match tried.await {
            Ok(_) => draft.step(Kind::UpdateTopic(request)),
            Err(failure) => listed.failed(draft, Kind::UpdateTopic(request), failure),
        }
    }

    /// Whether it is a topic that the file could list, and does not.
    pub(super) fn is_surplus(&self, topic: &TopicRecord) -> bool {
        !topic.is_internal()
            && !self.wanted.topics.contains_key(&topic.name)
            && self.state.sections.mirrors.unpromoted(topic).is_none()
            && self.may(Right::Describe, Resource::Topic(&topic.name))
    }

    /// The rehearsal also spares a topic whose deletion has a risk.
    async fn deletion(&self, topic: &Arc<TopicRecord>) -> FileDifference {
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

pub(super) fn changes_minimum(of_settings: &[FileDifference]) -> bool {
    let least = keys::TOPICS_MIN_REPLICATION.path;
    of_settings.iter().any(|one| {
        matches!(kind_of(one), Some(Kind::UpdateClusterConfig(change))
            if change.set.contains_key(least) || change.unset.iter().any(|path| path == least))
    })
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

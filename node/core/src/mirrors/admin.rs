//! Creates, changes and deletes links, and resumes their mirrors.

use super::{
    Mirrors, access, names, select,
    sync::{survey_link, with_deadline},
};
use futures_util::future::OptionFuture;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
    version::LINK_DEFAULTS,
};
use imprint_node_state::{
    controller::{
        ControllerState,
        mirrors::{
            LinkRecord, LinkSpec, SourceRecord,
            links::{CreateLink, DeleteLink, ExcludeTopics, UpdateLink},
            refused,
            settings::AcceptSettings,
            topics::ResumeMirrors,
        },
        settings,
    },
    tiering::NO_BUCKET,
};
use imprint_proto::v1;
use std::{ops::Range, time::Duration};

/// Kafka Streams trims its repartition topics itself.
const DEFAULT_FOLLOW_TRIMS: &str = "*-repartition";
/// How many producer ids a new link skips. Later local ids can't collide with a source that has issued fewer than the minimum.
const SKIPPED_PRODUCER_IDS: Range<u64> = 1 << 40..1 << 48;
/// A dry run may take longer.
const PLAN_WITHIN: Duration = Duration::from_secs(3);

impl Mirrors {
    pub async fn create_link(
        &self,
        request: v1::CreateLinkRequest,
        context: &CallContext,
    ) -> Result<v1::CreateLinkResponse, Failure> {
        let name = request.name;
        settings::check_name(&name).map_err(|refusal| {
            Failure::invalid(
                "name",
                refusal.problem.replace("a topic name", "a link name"),
            )
        })?;
        let spec = LinkSpec {
            source: SourceRecord::from_wire(request.source)?,
            cluster_id: String::new(),
            topics: request.topics,
            follow_trims: Some(request.follow_trims)
                .filter(|given| !given.is_empty())
                .unwrap_or_else(|| vec![DEFAULT_FOLLOW_TRIMS.to_owned()]),
            bytes_per_second: request.bytes_per_second,
            replication: request.replication,
            tiered: request.tiered,
            from_ms: request.from_timestamp_ms,
        };
        spec.check()?;
        let client = self.new_client(&spec.source).await?;
        let state = self.fresh_state(context).await?;
        let nodes = state.placeable_nodes().len();
        if spec.replication as usize > nodes {
            return Err(Failure::invalid(
                "replication",
                format!("{} exceeds the {nodes} registered nodes", spec.replication),
            ));
        }
        if spec.from_ms > self.clock.now_micros() / 1000 {
            let problem = format!("{} ms is in the future", spec.from_ms);
            return Err(Failure::invalid("from_timestamp_ms", problem));
        }
        if spec.tiered && state.sections.tiering.url.is_none() {
            return Err(Failure::invalid("tiered", NO_BUCKET));
        }
        let mut link = LinkRecord {
            spec,
            ..state
                .sections
                .mirrors
                .links
                .get(&name)
                .cloned()
                .unwrap_or_default()
        };
        let (at_us, source_context) = (
            self.clock.now_micros(),
            context.within(context.left() * 3 / 4),
        );
        let (survey, skipped) =
            survey_link(&client, &state, (&name, &link), &source_context).await?;
        let plan_context = match request.dry_run {
            true => source_context,
            false => source_context.within(PLAN_WITHIN),
        };
        let (mut plan, access_notes) = tokio::join!(
            Box::pin(self.plan(&client, &link, &survey, skipped, &plan_context)),
            OptionFuture::from(
                request
                    .dry_run
                    .then(|| access::notes(&client, &plan_context))
            )
        );
        plan.access_notes = access_notes.unwrap_or_default();
        if let (false, Some(right)) = (request.dry_run, survey.missing_rights.first()) {
            return Err(refused(format!(
                "the link's user lacks {right}; --dry-run lists all that is missing"
            )));
        }
        link.spec.cluster_id = survey.cluster_id.clone();
        let following = match request.following {
            None => Box::pin(self.plan_default(&client, (&name, &link.spec), context)).await?,
            chosen => {
                self.plan_following((&name, &link.spec), chosen, context)
                    .await?
            }
        };
        let Range { start, end } = SKIPPED_PRODUCER_IDS;
        let create = CreateLink {
            name: name.clone(),
            spec: link.spec,
            skipped_producer_ids: start + self.entropy.next_u64() % (end - start),
        };
        self.control
            .mutate_or_preview(create, request.dry_run, context)
            .await?;
        if !request.dry_run {
            self.set_following(following, context).await?;
            // After a timeout, the link's task syncs the remaining topics.
            let synced =
                tokio::time::timeout(context.left() / 2, self.sync(&name, &survey, at_us)).await;
            let state = self.node.controller();
            let mut problems = synced.unwrap_or_default().problems;
            problems.retain(|topic, _| !state.topics.contains_key(topic));
            for topic in &mut plan.topics {
                topic.notes.extend(problems.remove(&topic.name));
            }
        }
        Ok(plan)
    }

    pub async fn update_link(
        &self,
        request: v1::UpdateLinkRequest,
        context: &CallContext,
    ) -> Result<v1::UpdateLinkResponse, Failure> {
        let state = self.fresh_state(context).await?;
        let known = &state.sections.mirrors.link(&request.name)?.spec.cluster_id;
        let source = request
            .source
            .map(|source| SourceRecord::from_wire(Some(source)))
            .transpose()?;
        if let Some(source) = &source {
            let client = self.new_client(source).await?;
            let found = with_deadline(
                &context.within(context.left() / 2),
                client.source.survey(&|_| false),
            )
            .await?
            .cluster_id;
            if found != *known {
                return Err(refused(format!(
                    "that is cluster {found:?}, and the link copies {known:?}"
                )));
            }
        }
        let mut spec = state.sections.mirrors.link(&request.name)?.spec.clone();
        spec.source = source.clone().unwrap_or(spec.source);
        let following = self
            .plan_following((&request.name, &spec), request.following, context)
            .await?;
        if !request.exclude_topics.is_empty() {
            self.control.need_feature(LINK_DEFAULTS, context).await?;
            let exclude = ExcludeTopics {
                link: request.name.clone(),
                patterns: request.exclude_topics,
            };
            self.control.mutate(exclude, context).await?;
        }
        let update = UpdateLink {
            name: request.name.clone(),
            add_topics: request.add_topics.clone(),
            source,
            bytes_per_second: request.bytes_per_second,
        };
        self.control.mutate(update, context).await?;
        self.set_following(following, context).await?;
        if !request.add_topics.is_empty() {
            Box::pin(self.copy_added(&request.name, &request.add_topics, context)).await?;
        }
        Ok(v1::UpdateLinkResponse {})
    }

    pub async fn delete_link(
        &self,
        request: v1::DeleteLinkRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteLinkResponse, Failure> {
        let state = self.fresh_state(context).await?;
        let (name, mirrors) = (&request.name, &state.sections.mirrors);
        let has_failed_over = mirrors.link(name)?.has_failed_over;
        if state.has_switched(name)
            && !request.abandon_lag
            && (has_failed_over || self.is_source_ahead(&state, name, context).await)
        {
            let way_on = match mirrors.is_from_kafka(name) {
                true => "copy them from the promoted offsets that `imprint mirror status` shows",
                false => "`imprint mirror fail-back save` saves them and deletes the link",
            };
            return Err(Subreason::ConfirmationRequired.failure(format!(
                "after a failover or late writes, link {name:?} alone knows where the records begin that only its source has; \
                 {way_on}, and --abandon-lag gives them up"
            )));
        }
        self.control
            .mutate(DeleteLink { name: request.name }, context)
            .await
            .map(|_| v1::DeleteLinkResponse {})
    }

    /// Whether a link that has switched has seen records at its source beyond the promoted offsets.
    async fn is_source_ahead(
        &self,
        state: &ControllerState,
        link: &str,
        context: &CallContext,
    ) -> bool {
        let report = self.gather_reports(context).await;
        let source_end = |id| report.surveyed_end(link, id);
        state.sections.mirrors.of_link(link).any(|(name, mirror)| {
            let mut partitions = state.topics[name].partitions.iter().zip(&mirror.partitions);
            partitions
                .any(|(here, copied)| source_end(here.partition_id) > Some(copied.promoted_end))
        })
    }

    pub async fn resume(
        &self,
        request: v1::ResumeMirrorsRequest,
        context: &CallContext,
    ) -> Result<v1::ResumeMirrorsResponse, Failure> {
        let state = self.fresh_state(context).await?;
        let mut mirrors = select(&state, request.mirrors.as_ref())?;
        mirrors.retain(|one| {
            one.find(&state)
                .is_ok_and(|mirror| !mirror.follows() && !mirror.is_promoted())
        });
        let (topics, skip) = (names(&mirrors), request.skip);
        let resume = ResumeMirrors { mirrors, skip };
        if skip {
            // Nothing is skipped if one of the mirrors refuses.
            let preview = self
                .control
                .mutate_or_preview(resume.clone(), true, context);
            preview.await?;
            let context = context.within(context.left() * 3 / 4);
            self.skip_old_formats(&state, &resume.mirrors, &context)
                .await?;
        }
        self.control
            .mutate(resume, context)
            .await
            .map(|_| v1::ResumeMirrorsResponse { topics })
    }

    pub async fn accept_settings(
        &self,
        request: v1::AcceptMirrorSettingsRequest,
        context: &CallContext,
    ) -> Result<v1::AcceptMirrorSettingsResponse, Failure> {
        let state = self.fresh_state(context).await?;
        let mut mirrors = select(&state, request.mirrors.as_ref())?;
        let report = self.gather_reports(context).await;
        mirrors.retain(|one| !report.waiting_settings(&state, &one.name).is_empty());
        let topics = names(&mirrors);
        let syncs = mirrors
            .iter()
            .map(|one| state.accept_withheld(one, &report.withheld(&state, &one.name)));
        for sync in syncs.collect::<Result<Vec<_>, _>>()?.into_iter().flatten() {
            self.control.mutate(sync, context).await?;
        }
        self.control
            .mutate(AcceptSettings { mirrors }, context)
            .await
            .map(|_| v1::AcceptMirrorSettingsResponse { topics })
    }
}

//! AlterConfigs and IncrementalAlterConfigs.

use super::{Edits, Target, broker, cluster, find_topic, group, logger};
use crate::{
    access::{Resource, Right},
    controller::{
        TopicRecord,
        configs::{self, ChangeConfigs, Changes, Definition},
        deleting::can_delete,
        mutation::Mutation,
        protection,
        settings::{Change, PROTECTED, Settings, with_units},
    },
    failure::Failure,
    listener::kafka::{
        Call,
        admin::{
            leniency, outcome,
            settings::{self, Translation},
            wording,
        },
    },
    request::CallContext,
    support::btree,
};
use imprint_node_core::configs::GroupConfigs;
use imprint_proto::v1;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_request, alter_configs_response,
    incremental_alter_configs_request, incremental_alter_configs_response,
};
use std::collections::{BTreeMap, BTreeSet};

// Operations of IncrementalAlterConfigs.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(crate) async fn alter_configs(
    call: &Call,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let (alter, mut results) = (Alter::new(call, request.validate_only).await, Vec::new());
    for resource in request.resources {
        let asked = Asked::Replace(&resource.configs);
        let altered = alter.apply(resource.resource_type, &resource.resource_name, asked);
        let (code, message) = outcome(&altered.await);
        let result = alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    AlterConfigsResponse::default().with_responses(results)
}

pub(crate) async fn incremental_alter_configs(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let (alter, mut results) = (Alter::new(call, request.validate_only).await, Vec::new());
    for resource in request.resources {
        let asked = Asked::Increment(&resource.configs);
        let altered = alter.apply(resource.resource_type, &resource.resource_name, asked);
        let (code, message) = outcome(&altered.await);
        let result = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    IncrementalAlterConfigsResponse::default().with_responses(results)
}

/// The partitions may be in another mode than the config: a change reaches them afterwards, and may have failed there.
fn sets_order(edits: &BTreeMap<String, Option<String>>) -> bool {
    let value = edits.get(configs::SHARE_ORDER.name);
    value.is_some_and(Option::is_some)
}

#[derive(Clone, Copy)]
enum Asked<'a> {
    /// Sets these configs, and resets the others.
    Replace(&'a [alter_configs_request::AlterableConfig]),
    Increment(&'a [incremental_alter_configs_request::AlterableConfig]),
}

/// The configs of one kind of resource that can be set.
struct Table {
    all: &'static [Definition],
    /// Looks up a name, with the error for that kind.
    known: fn(&str) -> Result<&'static Definition, Failure>,
}

impl Asked<'_> {
    /// `list` gives the present value of a list, and `excuse` may skip an entry that is refused.
    fn edits(
        self,
        table: &Table,
        list: impl Fn(&str) -> String,
        excuse: impl Fn(&str, Failure) -> Result<(), Failure>,
    ) -> Result<Edits, Failure> {
        match self {
            Self::Replace(configs) => replacement(table, configs),
            Self::Increment(configs) => increment(table, configs, list, excuse),
        }
    }
}

fn replacement(
    table: &Table,
    configs: &[alter_configs_request::AlterableConfig],
) -> Result<Edits, Failure> {
    let is_reset =
        |config: &&Definition| !config.row.is_some_and(|row| row.spared_by_alter_configs);
    let reset = table.all.iter().filter(is_reset);
    let mut edits = Edits::from_iter(reset.map(|config| (config.name, None)));
    for config in configs {
        if let Some(value) = &config.value {
            edits.insert((table.known)(&config.name)?.name, Some(value.to_string()));
        }
    }
    Ok(edits)
}

fn increment(
    table: &Table,
    configs: &[incremental_alter_configs_request::AlterableConfig],
    list: impl Fn(&str) -> String,
    excuse: impl Fn(&str, Failure) -> Result<(), Failure>,
) -> Result<Edits, Failure> {
    let (mut edits, mut seen) = (Edits::new(), BTreeSet::new());
    for config in configs {
        let (name, operation) = (config.name.as_str(), config.config_operation);
        let malformed = |problem: String| Err(Failure::invalid_verbatim("resources", problem));
        let edit = match config.value.as_deref() {
            _ if !seen.insert(name) => malformed("Error due to duplicate config keys".to_owned()),
            // MirrorMaker deletes every name that its source does not override, including those of later Kafka releases.
            _ if operation == DELETE => {
                Ok(Definition::find(table.all, name).map(|known| (known.name, None)))
            }
            None => malformed(format!("Null value not supported for : {name}")),
            Some(value) => (table.known)(name).and_then(|known| match operation {
                SET => Ok(Some((known.name, Some(value.to_owned())))),
                APPEND | SUBTRACT if known.values.is_list() => {
                    let combined = combine(&list(name), operation, value);
                    Ok(Some((known.name, Some(combined))))
                }
                APPEND | SUBTRACT => {
                    let verb = if operation == APPEND {
                        "APPEND"
                    } else {
                        "SUBTRACT"
                    };
                    let message =
                        format!("Can't {verb} to key {name} because its type is not LIST.");
                    Err(Failure::invalid_verbatim("configs", message))
                }
                _ => malformed(format!("operation {operation} is unknown")),
            }),
        };
        match edit {
            Ok(edit) => edits.extend(edit),
            Err(failure) => excuse(name, failure)?,
        }
    }
    Ok(edits)
}

fn combine(list: &str, operation: i8, operand: &str) -> String {
    let mut items = Vec::from_iter(configs::items(list));
    if operation == APPEND {
        let mut seen = btree::set(items.iter().copied());
        items.extend(configs::items(operand).filter(|item| seen.insert(*item)));
    } else {
        let removed = btree::set(configs::items(operand));
        items.retain(|item| !removed.contains(item));
    }
    items.join(",")
}

/// What both kinds of request do with each resource.
struct Alter<'a> {
    call: &'a Call,
    context: CallContext,
    validate_only: bool,
    refreshed: Result<(), Failure>,
}

impl<'a> Alter<'a> {
    async fn new(call: &'a Call, validate_only: bool) -> Self {
        let context = call.context();
        // Edits depend on the present values. Without a controller, the change itself fails.
        let refreshed = call.core.refresh_topics(&context).await;
        Self {
            call,
            context,
            validate_only,
            refreshed,
        }
    }

    async fn apply(&self, kind: i8, name: &str, asked: Asked<'_>) -> Result<(), Failure> {
        tokio::task::consume_budget().await;
        if kind == super::BROKER && name.is_empty() {
            return Box::pin(self.alter_defaults(asked)).await;
        }
        self.alter(kind, name, asked, self.validate_only).await
    }

    /// Some defaults of all brokers are settings of the cluster.
    async fn alter_defaults(&self, asked: Asked<'_>) -> Result<(), Failure> {
        self.call.require(Right::AlterConfigs, Resource::Cluster)?;
        let mut context = self.context.clone();
        let mut request = v1::UpdateClusterConfigRequest {
            dry_run: self.validate_only,
            ..Default::default()
        };
        let core = &self.call.core;
        let (replaced, incremented): (Vec<_>, Vec<_>);
        let others = match asked {
            Asked::Replace(configs) => {
                let own: Vec<_>;
                (own, replaced) = configs
                    .iter()
                    .cloned()
                    .partition(|it| cluster::has(&it.name));
                let given = own
                    .iter()
                    .filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
                request.set.extend(given);
                let set = cluster::changed(core, false).map(|config| config.name.to_owned());
                request.unset = set.filter(|name| !request.set.contains_key(name)).collect();
                // Nobody has asked for what a reset by omission deletes.
                context.is_kafka = request.unset.is_empty();
                Asked::Replace(&replaced)
            }
            Asked::Increment(configs) => {
                let own: Vec<_>;
                (own, incremented) = configs
                    .iter()
                    .cloned()
                    .partition(|it| cluster::has(&it.name));
                for config in own {
                    let name = config.name.to_string();
                    let is_new = match (config.config_operation, config.value) {
                        (SET, Some(value)) => request
                            .set
                            .insert(name.clone(), value.to_string())
                            .is_none(),
                        (DELETE, _) => {
                            request.unset.push(name.clone());
                            true
                        }
                        _ => false,
                    };
                    if !is_new {
                        let problem = format!("{name} takes one SET with a value, or one DELETE");
                        return Err(Failure::invalid_verbatim("resources", problem));
                    }
                }
                Asked::Increment(&incremented)
            }
        };
        if !request.set.is_empty() || !request.unset.is_empty() {
            self.alter(super::BROKER, "", others, true).await?;
            core.call(request, &context).await?;
        }
        self.alter(super::BROKER, "", others, self.validate_only)
            .await
    }

    async fn alter(
        &self,
        kind: i8,
        name: &str,
        asked: Asked<'_>,
        validate_only: bool,
    ) -> Result<(), Failure> {
        let (core, mut command) = (&self.call.core, ChangeConfigs::default());
        match Target::authorized(self.call, Right::AlterConfigs, kind, name)? {
            Target::Topic(name) => return Box::pin(self.alter_topic(name, asked)).await,
            Target::Logger(name) => {
                let Asked::Increment(configs) = asked else {
                    return Err(Failure::invalid(
                        "resource_type",
                        "log levels need IncrementalAlterConfigs",
                    ));
                };
                return logger::alter(self.call, name, configs, self.validate_only);
            }
            Target::Broker(name) => {
                broker::check_name(name)?;
                if let Asked::Increment(configs) = asked {
                    configs
                        .iter()
                        .try_for_each(|it| cluster::check_not_native(&it.name))?;
                }
                command.brokers =
                    checked(name, asked, configs::BROKER, broker::known, |_, _| Ok(()))?;
                broker::check(core, &command.brokers)?;
            }
            Target::Group(name) => {
                command.groups = checked(
                    name,
                    asked,
                    configs::GROUP,
                    GroupConfigs::known,
                    |config, value| group::check_range(core, config, value),
                )?;
                for topic in command.dead_letter_topics() {
                    self.call.require(Right::Write, Resource::Topic(topic))?;
                }
            }
        }
        let before = core.controller();
        let mut after = before.as_ref().clone();
        command.clone().apply(&mut after)?;
        if kind == super::GROUP {
            GroupConfigs::of(&after, &core.node.settings, name).check()?;
        }
        // kafka-reassign-partitions deletes throttles that it never set, at any logical version.
        let is_needless = self.refreshed.is_ok()
            && after.sections.configs == before.sections.configs
            && !command.groups.values().any(sets_order)
            && !command.directs_dead_letters();
        if is_needless {
            return Ok(());
        }
        match validate_only {
            true => Box::pin(core.validate_configs(command, &self.context)).await,
            false => core.change_configs(command, &self.context).await,
        }
    }

    async fn alter_topic(&self, name: &str, asked: Asked<'_>) -> Result<(), Failure> {
        let (core, topic) = (
            &self.call.core,
            find_topic(self.call, name, &self.refreshed),
        );
        let (translation, none) = (Translation::new(core), Settings::new());
        let current = topic.as_ref().map_or(&none, |topic| &topic.settings);
        let table = Table {
            all: configs::TOPIC,
            known: settings::known,
        };
        let edits = asked.edits(
            &table,
            |name| translation.value(current, name),
            |name, failure| leniency::excuse(core, name, failure),
        )?;
        let mut change = translation.change(current, &edits)?;
        // As in Kafka, an invalid config comes before an unknown topic.
        let topic = topic.as_ref().map_err(Failure::clone)?;
        let after = change
            .clone()
            .write_out_roll(core.node.segment_bytes())
            .apply(current);
        // MirrorMaker repeats itself for every topic.
        let is_needless = self.refreshed.is_ok() && after == *current;
        if is_needless || change.set.is_empty() && change.unset.is_empty() {
            return Ok(());
        }
        if matches!(asked, Asked::Replace(_)) {
            self.refreshed.clone()?;
            check_omissions(topic, &edits, &after)?;
        }
        // AlterConfigs also resets what it omits. If that changes nothing, the request names the protection alone.
        let clear = Change {
            set: Settings::new(),
            unset: vec![PROTECTED.name.to_owned()],
        };
        if matches!(asked, Asked::Replace([_]))
            && after != *current
            && after == clear.clone().apply(current)
        {
            change = clear;
        }
        // Kafka's tools cannot give a unit.
        let update = v1::UpdateTopicRequest {
            name: name.to_owned(),
            set: with_units(&change.set),
            unset: change.unset,
            ..Default::default()
        };
        match self.validate_only {
            true => core
                .check_update_topic(update, &self.context)
                .await
                .map(drop),
            false => core.call(update, &self.context).await.map(drop),
        }
    }
}

/// Refuses to reset, by omission, a config that decides what a protected topic keeps. The protection would refuse to set it again.
fn check_omissions(topic: &TopicRecord, edits: &Edits, after: &Settings) -> Result<(), Failure> {
    let is_omitted = |config: &&Definition| edits.get(config.name).is_some_and(Option::is_none);
    let is_lost = |config: &&Definition| {
        let row = config.row.filter(|row| can_delete(row.name));
        row.is_some_and(|row| row.of(&topic.settings) != row.of(after))
    };
    let lost = configs::TOPIC.iter().filter(is_omitted).filter(is_lost);
    let lost = Vec::from_iter(lost.map(|config| config.name));
    if lost.is_empty() {
        return Ok(());
    }
    let what = format!(
        "an AlterConfigs that omits {}, since it resets what it omits",
        lost.join(", ")
    );
    protection::check(topic, &what).map_err(protection::failure)
}

/// The changes of a broker or a group. None of their configs is a list.
fn checked(
    resource: &str,
    asked: Asked<'_>,
    all: &'static [Definition],
    known: fn(&str) -> Result<&'static Definition, Failure>,
    check_range: impl Fn(&Definition, &str) -> Result<(), Failure>,
) -> Result<Changes, Failure> {
    let edits = asked.edits(
        &Table { all, known },
        |_| String::new(),
        |_, failure| Err(failure),
    )?;
    let changes = edits.into_iter().map(|(name, value)| {
        let config = known(name)?;
        let value = value.map(|value| {
            check_range(config, &value)?;
            let checked = config.check(&value);
            checked.map_err(|problem| wording::invalid_value(config, &value, problem))
        });
        Ok((name.to_owned(), value.transpose()?))
    });
    let changes = changes.collect::<Result<_, Failure>>()?;
    Ok(Changes::from([(resource.to_owned(), changes)]))
}

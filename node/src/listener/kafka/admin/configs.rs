//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs. Broker configs are read-only.

use super::{
    invalid, outcome,
    settings::{self, Config},
};
use crate::{
    access::{Resource, Right},
    controller::{
        is_internal,
        settings::{Change, Kind, Settings},
    },
    failure::Failure,
    listener::kafka::Call,
    request_context::CallContext,
};
use imprint_proto::v1;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_request,
    alter_configs_response,
    describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    },
    incremental_alter_configs_request, incremental_alter_configs_response,
};
use std::collections::BTreeSet;

// Resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(crate) async fn describe_configs(
    call: &Call,
    mut request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let (context, mut results) = (call.context(), Vec::new());
    // Clients alter through one broker and then describe through another. Without a controller, the local state will do.
    let _ = call.core.refresh_topics(&context).await;
    let mut seen = BTreeSet::new();
    request
        .resources
        .retain(|one| seen.insert((one.resource_type, one.resource_name.clone())));
    for resource in request.resources {
        let configs = configs_of(
            call,
            resource.resource_type,
            &resource.resource_name,
            &context,
        )
        .await;
        let (code, message) = outcome(&configs);
        let keys = resource.configuration_keys.unwrap_or_default();
        let configs = configs.into_iter().flatten();
        let wanted = configs
            .filter(|config| keys.is_empty() || keys.iter().any(|key| key.as_str() == config.name));
        let entries = wanted.map(|config| {
            let own = DescribeConfigsSynonym::default()
                .with_name(config.name.into())
                .with_value(Some(config.value.into()))
                .with_source(config.source);
            DescribeConfigsResourceResult::default()
                .with_name(own.name.clone())
                .with_value(own.value.clone())
                .with_read_only(config.read_only)
                .with_config_source(config.source)
                .with_config_type(config.kind as i8)
                .with_documentation(None)
                .with_synonyms(
                    request
                        .include_synonyms
                        .then_some(own)
                        .into_iter()
                        .collect(),
                )
        });
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(entries.collect());
        results.push(result.with_error_code(code).with_error_message(message));
    }
    DescribeConfigsResponse::default().with_results(results)
}

async fn configs_of(
    call: &Call,
    resource_type: i8,
    name: &str,
    context: &CallContext,
) -> Result<Vec<Config>, Failure> {
    if resource_type != BROKER {
        let (settings, replication) = topic(call, resource_type, name, context).await?;
        return Ok(settings::topic_configs(&call.core, &settings, replication));
    }
    call.require(Right::Describe, Resource::Cluster)?;
    let own = call.core.node_id().0.to_string();
    match name {
        // The cluster's dynamic defaults.
        "" => Ok(Vec::new()),
        _ if name == own => Ok(settings::broker_configs(&call.core)),
        _ => Err(invalid(
            "resource_name",
            format!("this is broker {own}, not {name:?}"),
        )),
    }
}

/// The settings and replication factor of a resource that must be a topic.
async fn topic(
    call: &Call,
    resource_type: i8,
    name: &str,
    context: &CallContext,
) -> Result<(Settings, u32), Failure> {
    if resource_type != TOPIC {
        let problem =
            format!("{resource_type} is not supported: only topics ({TOPIC}) have dynamic configs");
        return Err(invalid("resource_type", problem));
    }
    let request = v1::GetTopicRequest {
        name: name.to_owned(),
    };
    let found = Box::pin(call.core.call(request, context)).await?.topic;
    let topic = found
        .filter(|_| !is_internal(name))
        .ok_or_else(|| Failure::topic_not_found(name))?;
    Ok((topic.settings.into_iter().collect(), topic.replication))
}

/// What both kinds of request do with each resource.
struct Alter<'a> {
    call: &'a Call,
    context: CallContext,
    validate_only: bool,
}

impl Alter<'_> {
    async fn apply(
        &self,
        resource_type: i8,
        name: &str,
        change: &(dyn Fn(&Settings) -> Result<Change, Failure> + Sync),
    ) -> Result<(), Failure> {
        let (core, context) = (&self.call.core, &self.context);
        let (current, _) = topic(self.call, resource_type, name, context).await?;
        self.call.topic(Right::Admin, name)?;
        let mut change = change(&current)?;
        settings::fit_to_cluster(core, &mut change);
        let Change { set, unset } = change;
        if set.is_empty() && unset.is_empty() {
            return Ok(());
        }
        let update = v1::UpdateTopicRequest {
            name: name.to_owned(),
            set: set.into_iter().collect(),
            unset,
        };
        match self.validate_only {
            true => core.check_update_topic(update, context).await,
            false => core.call(update, context).await.map(drop),
        }
    }
}

pub(crate) async fn alter_configs(
    call: &Call,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let alter = Alter {
        call,
        context: call.context(),
        validate_only: request.validate_only,
    };
    let mut results = Vec::new();
    for resource in request.resources {
        let change = |_: &Settings| replacement(call, &resource.configs);
        let (code, message) = outcome(
            &alter
                .apply(resource.resource_type, &resource.resource_name, &change)
                .await,
        );
        let result = alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    AlterConfigsResponse::default().with_responses(results)
}

/// Sets these configs, and resets the others. No topic has a setting whose feature is not active.
fn replacement(
    call: &Call,
    configs: &[alter_configs_request::AlterableConfig],
) -> Result<Change, Failure> {
    let mut set = Settings::new();
    for config in configs.iter().filter(|config| config.value.is_some()) {
        settings::insert(&mut set, &config.name, config.value.as_deref())?;
    }
    let is_on = |feature| call.core.controller().versions.is_on(feature);
    let unset = settings::mapped()
        .filter(|(_, row)| !row.spared_by_alter_configs && row.feature.is_none_or(is_on))
        .map(|(_, row)| row.name.to_owned())
        .filter(|name| !set.contains_key(name))
        .collect();
    Ok(Change { set, unset })
}

pub(crate) async fn incremental_alter_configs(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let alter = Alter {
        call,
        context: call.context(),
        validate_only: request.validate_only,
    };
    // APPEND and SUBTRACT need the latest value. Without a controller, the change itself fails.
    let _ = call.core.refresh_topics(&alter.context).await;
    let mut results = Vec::new();
    for resource in request.resources {
        let change = |current: &Settings| increment(current, &resource.configs);
        let (code, message) = outcome(
            &alter
                .apply(resource.resource_type, &resource.resource_name, &change)
                .await,
        );
        let result = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    IncrementalAlterConfigsResponse::default().with_responses(results)
}

fn increment(
    current: &Settings,
    configs: &[incremental_alter_configs_request::AlterableConfig],
) -> Result<Change, Failure> {
    let (mut change, mut seen) = (Change::default(), BTreeSet::new());
    for config in configs {
        let (name, value) = (config.name.as_str(), config.value.as_deref());
        let Some(row) = settings::setting_for(name)? else {
            continue;
        };
        if !seen.insert(row.name) {
            return Err(invalid("resources", format!("{name} is listed twice")));
        }
        match config.config_operation {
            SET => settings::insert(&mut change.set, name, value)?,
            // Kafka's default is what a new topic gets.
            DELETE => match row.initial {
                Some(initial) => _ = change.set.insert(row.name.to_owned(), initial.to_owned()),
                None => change.unset.push(row.name.to_owned()),
            },
            operation @ (APPEND | SUBTRACT) if matches!(row.kind, Kind::List(_)) => {
                let given: Vec<_> = value
                    .unwrap_or_default()
                    .split(',')
                    .map(str::trim)
                    .collect();
                let mut items: Vec<_> = row.of(current).split(',').collect();
                items.retain(|item| !given.contains(item));
                if operation == APPEND {
                    items.extend(given);
                }
                change.set.insert(row.name.to_owned(), items.join(","));
            }
            other => {
                return Err(invalid(
                    "configs",
                    format!("operation {other} does not apply to {name}"),
                ));
            }
        }
    }
    Ok(change)
}

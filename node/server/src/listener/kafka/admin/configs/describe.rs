//! DescribeConfigs and ListConfigResources.

use super::{
    BROKER, BROKER_LOGGER, Config, GROUP, TOPIC, Target, broker, find_topic, group, logger,
};
use crate::{
    access::{Resource, Right},
    controller::{is_internal, settings},
    failure::Failure,
    listener::kafka::{
        Call,
        admin::{outcome, settings::Translation},
        errors,
    },
};
use kafka_protocol::{
    ResponseError,
    messages::{
        DescribeConfigsRequest, DescribeConfigsResponse, ListConfigResourcesRequest,
        ListConfigResourcesResponse, describe_configs_request::DescribeConfigsResource,
        describe_configs_response::DescribeConfigsResult,
        list_config_resources_response::ConfigResource,
    },
};
use std::collections::BTreeSet;

/// A resource type of which there are none.
const CLIENT_METRICS: i8 = 16;

pub(crate) async fn describe_configs(
    call: &Call,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    // Clients alter through one broker and then describe through another. Without a controller, the local state will do.
    let refreshed = call.core.refresh_topics(&call.context()).await;
    let (mut seen, mut results) = (BTreeSet::new(), Vec::new());
    for resource in request.resources {
        if !seen.insert((resource.resource_type, resource.resource_name.clone())) {
            continue;
        }
        let configs = configs_of(call, &resource, &refreshed);
        let (code, message) = outcome(&configs);
        let keys = resource.configuration_keys.unwrap_or_default();
        let configs = configs.into_iter().flatten();
        let wanted = configs
            .filter(|config| keys.is_empty() || keys.iter().any(|key| key.as_str() == config.name));
        let entries = wanted.map(|config| {
            let mut entry = config.into_entry();
            entry
                .documentation
                .take_if(|_| !request.include_documentation);
            if !request.include_synonyms {
                entry.synonyms = Vec::new();
            }
            entry
        });
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(entries.collect());
        results.push(result.with_error_code(code).with_error_message(message));
        tokio::task::consume_budget().await;
    }
    DescribeConfigsResponse::default().with_results(results)
}

fn configs_of(
    call: &Call,
    resource: &DescribeConfigsResource,
    refreshed: &Result<(), Failure>,
) -> Result<Vec<Config>, Failure> {
    let (kind, name) = (resource.resource_type, &resource.resource_name);
    match Target::authorized(call, Right::DescribeConfigs, kind, name)? {
        Target::Topic(name) => {
            settings::check_name(name)
                .map_err(|refusal| Failure::invalid("name", refusal.problem))?;
            let topic = find_topic(call, name, refreshed)?;
            Ok(Translation::new(&call.core).describe(&topic.settings, topic.replication))
        }
        Target::Broker(name) => broker::describe(&call.core, name),
        Target::Logger(name) => logger::describe(&call.core, name),
        Target::Group(name) => Ok(group::describe(&call.core, name)),
    }
}

/// Version 0 lists only subscriptions to client metrics.
pub(crate) async fn list_config_resources(
    call: &Call,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let response = ListConfigResourcesResponse::default();
    if let Err(failure) = call.require(Right::DescribeConfigs, Resource::Cluster) {
        return response.with_error_code(errors::code(&failure));
    }
    let asked = request.resource_types;
    let known = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
    if !asked.iter().all(|kind| known.contains(kind)) {
        return response.with_error_code(ResponseError::UnsupportedVersion.code());
    }
    let _ = call.core.refresh_topics(&call.context()).await;
    let state = call.core.controller();
    let is_visible = |resource| call.sees(resource) || call.may(Right::DescribeConfigs, resource);
    let topics = state.topics.keys();
    let topics = topics.filter(|name| !is_internal(name) && is_visible(Resource::Topic(name)));
    let groups = state.sections.configs.groups.keys();
    let groups = groups.filter(|name| is_visible(Resource::Group(name)));
    let nodes = |kind| {
        state
            .nodes
            .keys()
            .map(move |node| (kind, node.0.to_string()))
    };
    let all = (topics.map(|name| (TOPIC, name.clone())))
        .chain(nodes(BROKER))
        .chain(nodes(BROKER_LOGGER))
        .chain(groups.map(|name| (GROUP, name.clone())));
    let is_asked = |kind: &i8| call.version > 0 && (asked.is_empty() || asked.contains(kind));
    let kinds = Vec::from_iter(known.into_iter().filter(is_asked));
    let listed = all
        .filter(|(kind, _)| kinds.contains(kind))
        .map(|(kind, name)| {
            ConfigResource::default()
                .with_resource_type(kind)
                .with_resource_name(name.into())
        });
    response.with_config_resources(listed.collect())
}

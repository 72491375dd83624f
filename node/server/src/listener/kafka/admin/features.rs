//! Kafka's features, in ApiVersions and UpdateFeatures. Their levels follow the logical version, which is also their epoch.

use super::audit;
use crate::{
    access::{Resource, Right},
    failure::Failure,
    listener::kafka::{Call, errors},
    version,
};
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
        api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey},
        update_features_request::FeatureUpdateKey,
        update_features_response::UpdatableFeatureResult,
    },
};

/// Kafka's features, each with its levels and the feature of Imprint that brings them. Before the first, it is at 0.
const FEATURES: [(&str, &[(i16, &str)]); 4] = [
    ("group.version", &[(1, version::CONSUMER_PROTOCOL)]),
    // Tools choose their requests by it. This is 4.0-IV3.
    ("metadata.version", &[(25, version::KAFKA)]),
    // Level 2 has dead letters.
    ("share.version", &[(2, version::SHARE_GROUPS)]),
    (
        "transaction.version",
        &[
            (1, version::TRANSACTIONS),
            (2, version::TRANSACTION_VERSION_2),
        ],
    ),
];

fn active_level(call: &Call, name: &str) -> i16 {
    let state = call.core.controller();
    let named = FEATURES.iter().filter(|(known, _)| *known == name);
    let mut levels = named.flat_map(|(_, levels)| *levels);
    let active = levels.rfind(|(_, feature)| state.versions.is_on(feature));
    active.map_or(0, |(level, _)| *level)
}

pub(crate) fn with_features(call: &Call, mut response: ApiVersionsResponse) -> ApiVersionsResponse {
    if call.version < 3 {
        return response;
    }
    // Read first: a client ignores the levels of an epoch that it has seen.
    response.finalized_features_epoch = call.core.controller().versions.active().into();
    for (name, levels) in FEATURES {
        // Clients that send version 3 reject a range that starts at 0.
        if call.version >= 4 {
            let highest = levels.last().map_or(0, |(level, _)| *level);
            let supported = SupportedFeatureKey::default()
                .with_name(name.into())
                .with_min_version(if name == "metadata.version" {
                    highest
                } else {
                    0
                })
                .with_max_version(highest);
            response.supported_features.push(supported);
        }
        if let level @ 1.. = active_level(call, name) {
            let finalized = FinalizedFeatureKey::default()
                .with_name(name.into())
                .with_min_version_level(level)
                .with_max_version_level(level);
            response.finalized_features.push(finalized);
        }
    }
    response
}

/// Succeeds if every feature is at the requested level already.
pub(crate) async fn update(call: &Call, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let refused = |error: i16, failure: &Failure| {
        UpdateFeaturesResponse::default()
            .with_error_code(error)
            .with_error_message(errors::message(failure))
    };
    let updates = &request.feature_updates;
    let levels = updates
        .iter()
        .map(|one| (one.feature.as_str(), one.max_version_level));
    let action = call
        .require(Right::Alter, Resource::Cluster)
        .and_then(|()| audit(call, format!("UpdateFeatures {:?}", Vec::from_iter(levels))));
    let action = match action {
        Ok(action) => action,
        Err(failure) => return refused(errors::code(&failure), &failure),
    };
    let checked = updates.iter().try_for_each(|one| check(call, one));
    action.ended(checked.as_ref().err());
    if let Err(failure) = checked {
        return refused(ResponseError::InvalidUpdateVersion.code(), &failure);
    }
    let results = updates.iter().filter(|_| call.version < 2).map(|one| {
        UpdatableFeatureResult::default()
            .with_feature(one.feature.clone())
            .with_error_message(None)
    });
    UpdateFeaturesResponse::default()
        .with_error_message(None)
        .with_results(results.collect())
}

fn check(call: &Call, update: &FeatureUpdateKey) -> Result<(), Failure> {
    let (name, wanted) = (update.feature.as_str(), update.max_version_level);
    match active_level(call, name) {
        level if level == wanted => Ok(()),
        level => Err(Failure::invalid(
            "feature_updates",
            format!(
                "{name:?} cannot change from level {level} to {wanted}: levels follow the logical version, see `imprint cluster features`"
            ),
        )),
    }
}

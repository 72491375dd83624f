//! Kafka's features, in ApiVersions and UpdateFeatures. Their levels are fixed, and their epoch is the logical version.

use super::audit;
use crate::{
    access::{Resource, Right},
    failure::Failure,
    listener::kafka::{Call, errors},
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

/// Kafka's features, with their levels.
const FEATURES: [(&str, i16); 4] = [
    ("group.version", 1),
    // Tools choose their requests by it. This is 4.0-IV3.
    ("metadata.version", 25),
    // Level 2 has dead letters.
    ("share.version", 2),
    ("transaction.version", 2),
];

pub(crate) fn with_features(call: &Call, mut response: ApiVersionsResponse) -> ApiVersionsResponse {
    if call.version < 3 {
        return response;
    }

    response.finalized_features_epoch = call.core.controller().versions.active().into();
    for (name, level) in FEATURES {
        // Clients that send version 3 reject a range that starts at 0.
        if call.version >= 4 {
            let supported = SupportedFeatureKey::default()
                .with_name(name.into())
                .with_min_version(if name == "metadata.version" { level } else { 0 })
                .with_max_version(level);
            response.supported_features.push(supported);
        }
        let finalized = FinalizedFeatureKey::default()
            .with_name(name.into())
            .with_min_version_level(level)
            .with_max_version_level(level);
        response.finalized_features.push(finalized);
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
    let checked = updates.iter().try_for_each(check);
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

fn check(update: &FeatureUpdateKey) -> Result<(), Failure> {
    let (name, wanted) = (update.feature.as_str(), update.max_version_level);
    let known = FEATURES.iter().find(|(known, _)| *known == name);
    match known.map_or(0, |(_, level)| *level) {
        level if level == wanted => Ok(()),
        level => Err(Failure::invalid(
            "feature_updates",
            format!(
                "{name:?} cannot change from level {level} to {wanted}: levels follow the logical version, see `imprint cluster features`"
            ),
        )),
    }
}

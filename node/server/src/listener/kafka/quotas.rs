//! DescribeClientQuotas and AlterClientQuotas: the byte rates of users and of the default user.

use super::{Call, acls::check_entries, errors};
use crate::{
    access::{
        Resource, Right,
        bindings::MAX_PRINCIPAL_BYTES,
        users::{DEFAULT_USER, MAX_USERS},
    },
    controller::kafka_access::{ChangeQuotas, QuotaChange},
    failure::{Failure, Reason},
};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_request as alter_request,
    alter_client_quotas_response as altered,
    describe_client_quotas_request::ComponentData,
    describe_client_quotas_response::{EntityData, EntryData, ValueData},
};
use std::collections::BTreeSet;

// Entity types.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

const WRITE: &str = "producer_byte_rate";
const READ: &str = "consumer_byte_rate";

// Match types.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

pub(super) async fn describe(
    call: &Call,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let mut response = DescribeClientQuotasResponse::default();
    let entries = find(call, &request).await;
    (response.error_code, response.error_message) = errors::outcome(&entries, errors::code);
    response.with_entries(entries.ok())
}

async fn find(
    call: &Call,
    request: &DescribeClientQuotasRequest,
) -> Result<Vec<EntryData>, Failure> {
    let users = call
        .core
        .users
        .read_users(Right::DescribeConfigs, &call.context())
        .await?;
    check_filter(&request.components)?;
    let is_wanted = |name: &str| match &request.components[..] {
        [] => !request.strict,
        [one] if one.entity_type.as_str() == USER => match one.match_type {
            EXACT => name != DEFAULT_USER && one._match.as_deref() == Some(name),
            DEFAULT => name == DEFAULT_USER,
            _ => true,
        },
        _ => false,
    };
    let names = users.by_name.keys().chain(users.quotas.keys());
    let entries = names.filter(|name| is_wanted(name)).filter_map(|name| {
        let (write, read) = users.quota(name);
        let values = [(WRITE, write), (READ, read)]
            .into_iter()
            .filter(|(_, rate)| *rate > 0);
        let values = values.map(|(key, rate)| {
            ValueData::default()
                .with_key(key.into())
                .with_value(rate as f64)
        });
        let values = Vec::from_iter(values);
        let entity = EntityData::default()
            .with_entity_type(USER.into())
            .with_entity_name((name != DEFAULT_USER).then(|| name.clone().into()));
        (!values.is_empty()).then(|| {
            EntryData::default()
                .with_entity(vec![entity])
                .with_values(values)
        })
    });
    Ok(entries.collect())
}

fn check_filter(components: &[ComponentData]) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for one in components {
        let kind = one.entity_type.as_str();
        let problem = match (one.match_type, &one._match) {
            _ if kind.is_empty() => "an entity type is empty".to_owned(),
            _ if ![USER, CLIENT_ID, IP].contains(&kind) => {
                return Err(Failure::new(
                    Reason::Unsupported,
                    format!("{:?} is not an entity type", shortened(kind)),
                ));
            }
            _ if !seen.insert(kind) => format!("{kind} is listed twice"),
            _ if seen.contains(IP) && seen.len() > 1 => {
                format!("{IP} goes with no other entity type")
            }
            (EXACT, Some(_)) | (DEFAULT | ANY, None) => continue,
            (other, Some(_)) => format!("match type {other} is not valid with a name"),
            (other, None) => format!("match type {other} is not valid without a name"),
        };
        return Err(Failure::invalid("components", problem));
    }
    Ok(())
}

pub(super) async fn alter(
    call: &Call,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let allowed = call
        .require(Right::AlterConfigs, Resource::Cluster)
        .and_then(|()| check_entries("entries", request.entries.len(), MAX_USERS));
    let mut seen = BTreeSet::new();
    let checked = request.entries.iter().map(|entry| {
        let change = allowed.clone().and_then(|()| check(entry))?;
        match seen.insert(change.user.clone()) {
            true => Ok(change),
            false => Err(Failure::invalid("entity", "is listed twice")),
        }
    });
    let checked = Vec::from_iter(checked);
    let changes = Vec::from_iter(checked.iter().flatten().cloned());
    let actions = changes.iter().map(|change| format!("{change:?}")).collect();
    let (context, users, change) = (call.context(), &call.core.users, ChangeQuotas { changes });
    let stored = match request.validate_only {
        _ if change.changes.is_empty() => Ok(()),
        true => Box::pin(users.validate_change(change, &context)).await,
        false => {
            users
                .change_users(Right::AlterConfigs, change, actions, &context)
                .await
        }
    };
    let entries = request
        .entries
        .into_iter()
        .zip(&checked)
        .map(|(entry, checked)| {
            let entity = entry.entity.into_iter().map(|one| {
                altered::EntityData::default()
                    .with_entity_type(one.entity_type)
                    .with_entity_name(one.entity_name)
            });
            let mut result = altered::EntryData::default().with_entity(entity.collect());
            (result.error_code, result.error_message) = if checked.is_ok() {
                errors::outcome(&stored, errors::code)
            } else {
                errors::outcome(checked, errors::code)
            };
            result
        });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn check(entry: &alter_request::EntryData) -> Result<QuotaChange, Failure> {
    let user = match &entry.entity[..] {
        [one] if one.entity_type.as_str() == USER => one.entity_name.as_deref(),
        _ => {
            return Err(Failure::invalid(
                "entity",
                "only users have quotas here, not client ids or addresses",
            ));
        }
    };
    if let Some(bytes) = user
        .map(str::len)
        .filter(|bytes| !(1..=MAX_PRINCIPAL_BYTES).contains(bytes))
    {
        return Err(Failure::invalid(
            "entity",
            format!("a name of {bytes} bytes; allowed: 1 to {MAX_PRINCIPAL_BYTES}"),
        ));
    }
    let mut change = QuotaChange {
        user: user.unwrap_or(DEFAULT_USER).to_owned(),
        ..QuotaChange::default()
    };
    for op in &entry.ops {
        let (key, value) = (op.key.as_str(), op.value);
        let quota = match key {
            WRITE => &mut change.write,
            READ => &mut change.read,
            _ if op.remove => continue,
            _ => {
                let problem = format!(
                    "{:?} is not enforced here; only {WRITE} and {READ} are",
                    shortened(key)
                );
                return Err(Failure::invalid("quota", problem));
            }
        };
        let is_rate = (1.0..=i64::MAX as f64).contains(&value) && value.fract() == 0.0;
        if !op.remove && !is_rate {
            return Err(Failure::invalid(
                key,
                format!("{value:?} is not a whole number from 1 to {}", i64::MAX),
            ));
        }
        if quota
            .replace(if op.remove { 0 } else { value as u64 })
            .is_some()
        {
            return Err(Failure::invalid(key, "is listed twice"));
        }
    }
    Ok(change)
}

fn shortened(text: &str) -> String {
    text.chars().take(100).collect()
}

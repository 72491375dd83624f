//! The actions that change a topic's settings, delete a topic or a group, or change rights.

use super::{Named, actions::act, invalid};
use crate::{
    controller::settings::{Settings, TopicSettings},
    core::Core,
    failure::Failure,
    request::context::CallContext,
    retention::{Retention, format::size},
    support::btree,
};
use imprint_proto::v1::{self, AclResource, AclRight, BindingOperation, BindingResource};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;

#[derive(Deserialize)]
pub(super) struct TopicChange {
    name: String,
    set: HashMap<String, String>,
    unset: Vec<String>,
    dry_run: bool,
}

/// A dry run says what the change would delete.
pub(super) async fn update_topic(
    core: &Core,
    change: TopicChange,
    context: &CallContext,
) -> Result<Value, Failure> {
    let TopicChange {
        name,
        set,
        unset,
        dry_run,
    } = change;
    let request = v1::UpdateTopicRequest {
        name: name.clone(),
        set,
        unset,
    };
    if !dry_run {
        return act(core, request, None, context)
            .await
            .map(|_| json!({ "deletes": [] }));
    }
    let after = core.check_update_topic(request, context).await?;
    let before = core
        .controller()
        .topics
        .get(&name)
        .map(|topic| topic.settings.clone())
        .unwrap_or_default();
    Ok(json!({ "deletes": deletions(core, &name, &before, &after, context).await }))
}

async fn deletions(
    core: &Core,
    topic: &str,
    before: &Settings,
    after: &Settings,
    context: &CallContext,
) -> Vec<String> {
    let (old, new, mut all) = (Retention::of(before), Retention::of(after), Vec::new());
    let stricter =
        |old: Option<u64>, new: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
    if let Some(age_us) = stricter(old.age_us, new.age_us) {
        let count = older_than(
            core,
            topic,
            core.parts.clock.now_micros().saturating_sub(age_us),
            context,
        )
        .await;
        let now = count.map_or(String::new(), |count| {
            format!(", which is now up to {count} of them")
        });
        let age = crate::support::units::format_duration(std::time::Duration::from_micros(age_us));
        all.push(format!("the messages that are older than {age}{now}"));
    }
    if let Some(bytes) = stricter(old.bytes, new.bytes) {
        all.push(format!(
            "the oldest messages of each partition that holds more than {}",
            size(bytes)
        ));
    }
    if TopicSettings::of(after).compaction && !TopicSettings::of(before).compaction {
        all.push("each message whose key has a newer message".to_owned());
    }
    all
}

async fn older_than(
    core: &Core,
    topic: &str,
    timestamp_us: u64,
    context: &CallContext,
) -> Result<u64, Failure> {
    let logs = core
        .call(
            v1::GetOffsetsRequest {
                topic: topic.to_owned(),
                ..Default::default()
            },
            context,
        )
        .await?;
    let starts = btree::map(
        logs.partitions
            .iter()
            .map(|log| (log.partition, log.start_offset)),
    );
    let request = v1::OffsetForTimeRequest {
        topic: topic.to_owned(),
        partitions: starts.keys().copied().collect(),
        timestamp_us,
    };
    let found = core.call(request, context).await?.offsets;
    Ok(found
        .iter()
        .map(|one| {
            one.offset
                .saturating_sub(starts.get(&one.partition).copied().unwrap_or(0))
        })
        .sum())
}

pub(super) async fn delete_topic(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    act(core, v1::DeleteTopicRequest { name }, None, context)
        .await
        .map(|_| json!({}))
}

pub(super) async fn delete_group(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    act(core, v1::DeleteGroupRequest { group: name }, None, context)
        .await
        .map(|_| json!({}))
}

/// A grant or a Kafka ACL, as [`super::access`] lists it.
#[derive(Deserialize)]
pub(super) struct Right {
    who: String,
    deny: bool,
    right: String,
    resource: String,
    name: String,
    prefix: bool,
    host: String,
    kafka: bool,
}

fn named<T>(parse: fn(&str) -> Option<T>, prefix: &str, words: &str) -> Result<T, Failure> {
    let name = format!(
        "{prefix}_{}",
        words.to_ascii_uppercase().replace([' ', '-'], "_")
    );
    parse(&name).ok_or_else(|| invalid(format!("\"{words:.40}\" is no right or kind of resource")))
}

impl Right {
    fn grant(self) -> Result<v1::Acl, Failure> {
        if self.deny || self.host != "*" {
            return Err(invalid("a grant cannot deny, or name a host".to_owned()));
        }
        Ok(v1::Acl {
            right: named(AclRight::from_str_name, "ACL_RIGHT", &self.right)?.into(),
            resource: named(AclResource::from_str_name, "ACL_RESOURCE", &self.resource)?.into(),
            user: self.who,
            name: self.name,
            prefix: self.prefix,
        })
    }

    fn binding(self) -> Result<v1::Binding, Failure> {
        Ok(v1::Binding {
            operation: named(
                BindingOperation::from_str_name,
                "BINDING_OPERATION",
                &self.right,
            )?
            .into(),
            resource: named(
                BindingResource::from_str_name,
                "BINDING_RESOURCE",
                &self.resource,
            )?
            .into(),
            principal: self.who,
            host: self.host,
            deny: self.deny,
            name: self.name,
            prefix: self.prefix,
        })
    }
}

pub(super) async fn grant(
    core: &Core,
    right: Right,
    context: &CallContext,
) -> Result<Value, Failure> {
    act(
        core,
        v1::CreateAclsRequest {
            acls: vec![right.grant()?],
        },
        None,
        context,
    )
    .await
    .map(|_| json!({}))
}

pub(super) async fn revoke(
    core: &Core,
    right: Right,
    context: &CallContext,
) -> Result<Value, Failure> {
    let count = match right.kafka {
        true => act(
            core,
            v1::DeleteBindingsRequest {
                bindings: vec![right.binding()?],
            },
            None,
            context,
        )
        .await?
        .deleted
        .len(),
        false => act(
            core,
            v1::DeleteAclsRequest {
                acls: vec![right.grant()?],
            },
            None,
            context,
        )
        .await?
        .deleted
        .len(),
    };
    Ok(json!({ "revoked": count > 0 }))
}

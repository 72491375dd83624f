//! The actions that change a topic's settings, delete a topic or a group, or change rights.

use super::{Named, actions::act, invalid};
use crate::{failure::Failure, request::CallContext};
use imprint_node_core::Core;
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
    #[serde(default)]
    accept_deletion: bool,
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
        accept_deletion,
    } = change;
    let response = match dry_run {
        true => {
            core.call(v1::PreviewTopicUpdateRequest { name, set, unset }, context)
                .await?
        }
        false => {
            act(
                core,
                v1::UpdateTopicRequest {
                    name,
                    set,
                    unset,
                    accept_deletion,
                    move_keys: false,
                },
                None,
                context,
            )
            .await?
        }
    };
    Ok(json!({ "deletes": response.deletes, "deletes_stored": response.deletes_stored }))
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

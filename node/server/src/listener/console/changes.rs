//! The changes that the console's forms ask to review.

use super::{decimal, invalid};
use crate::{controller::settings::TRANSACTIONS, failure::Failure};
use imprint_proto::v1::{
    self, AclResource, AclRight, BindingOperation, BindingResource, change::Kind, position::At,
};
use serde::Deserialize;
use std::collections::HashMap;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    CreateTopic {
        name: String,
        partitions: u32,
        /// 0: the default.
        replication: u32,
        settings: HashMap<String, String>,
    },
    UpdateTopic {
        name: String,
        set: HashMap<String, String>,
        unset: Vec<String>,
    },
    UpdateClusterConfig {
        set: HashMap<String, String>,
        unset: Vec<String>,
    },
    DeleteTopic(String),
    ResetGroup(Reset),
    DeleteGroup(String),
    Grant(Right),
    Revoke(Right),
}

impl Change {
    pub(super) fn into_kind(self) -> Result<Kind, Failure> {
        Ok(match self {
            Self::CreateTopic {
                name,
                partitions,
                replication,
                mut settings,
            } => {
                let transactions = settings.entry(TRANSACTIONS.name.to_owned());
                transactions.or_insert_with(|| true.to_string());
                Kind::CreateTopic(v1::CreateTopicRequest {
                    name,
                    partitions,
                    replication,
                    settings,
                })
            }
            Self::UpdateTopic { name, set, unset } => Kind::UpdateTopic(v1::UpdateTopicRequest {
                name,
                set,
                unset,
                ..Default::default()
            }),
            Self::UpdateClusterConfig { set, unset } => {
                Kind::UpdateClusterConfig(v1::UpdateClusterConfigRequest {
                    set,
                    unset,
                    ..Default::default()
                })
            }
            Self::DeleteTopic(name) => Kind::DeleteTopic(v1::DeleteTopicRequest { name }),
            Self::ResetGroup(reset) => reset.into_kind(),
            Self::DeleteGroup(group) => Kind::DeleteGroup(v1::DeleteGroupRequest { group }),
            Self::Grant(right) => Kind::CreateAcls(v1::CreateAclsRequest {
                acls: vec![right.grant()?],
            }),
            Self::Revoke(right) if right.kafka => {
                let bindings = vec![right.binding()?];
                Kind::DeleteBindings(v1::DeleteBindingsRequest { bindings })
            }
            Self::Revoke(right) => Kind::DeleteAcls(v1::DeleteAclsRequest {
                acls: vec![right.grant()?],
            }),
        })
    }
}

#[derive(Deserialize)]
pub(super) struct Reset {
    group: String,
    topic: String,
    /// Null for all.
    partition: Option<u32>,
    to: Target,
    #[serde(default)]
    queue: bool,
    #[serde(default)]
    by_record_time: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Target {
    Start,
    End,
    Offset(#[serde(deserialize_with = "decimal")] u64),
    TimeUs(u64),
    Shift(i64),
}

impl Reset {
    fn into_kind(self) -> Kind {
        let (at, shift) = match self.to {
            Target::Start => (Some(At::First(true)), None),
            Target::End => (Some(At::Last(0)), None),
            Target::Offset(offset) => (Some(At::Offset(offset)), None),
            Target::TimeUs(time) => (Some(At::TimestampUs(time)), None),
            Target::Shift(by) => (None, Some(by)),
        };
        let (to, by_record_time) = (Some(v1::Position { at }), self.by_record_time);
        let (group, topic, dry_run) = (self.group, self.topic, false);
        if self.queue {
            let partitions = Vec::from_iter(self.partition);
            return Kind::ResetQueue(v1::ResetQueueRequest {
                group,
                topic,
                partitions,
                to,
                dry_run,
                by_record_time,
                shift,
            });
        }
        let partitions = Vec::from_iter(self.partition.map(|partition| v1::TopicPartition {
            topic: topic.clone(),
            partition,
            topic_id: 0,
        }));
        Kind::SeekGroup(v1::SeekGroupRequest {
            group,
            partitions,
            topic,
            to,
            dry_run,
            by_record_time,
            shift,
        })
    }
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

//! The configs of topics, brokers and consumer groups. [`crate::controller::configs`] defines and stores those that can be set.

mod alter;
mod broker;
mod cluster;
mod describe;
mod group;
mod logger;

pub(crate) use alter::{alter_configs, incremental_alter_configs};
pub(crate) use describe::{describe_configs, list_config_resources};

use crate::{
    access::{Resource, Right},
    controller::{
        TopicRecord,
        configs::{Definition, Values},
        is_internal,
    },
    failure::Failure,
    listener::kafka::Call,
};
use kafka_protocol::{
    messages::describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsSynonym},
    protocol::StrBytes,
};
use std::{collections::BTreeMap, sync::Arc};

// Resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const GROUP: i8 = 32;

/// By config, the value to set, which is not checked yet, or `None` to delete it.
pub(super) type Edits = BTreeMap<&'static str, Option<String>>;

/// A resource that the caller has a right on.
#[derive(Clone, Copy)]
enum Target<'a> {
    Topic(&'a str),
    /// The empty name stands for the defaults of all brokers.
    Broker(&'a str),
    Logger(&'a str),
    Group(&'a str),
}

impl<'a> Target<'a> {
    fn authorized(call: &Call, right: Right, kind: i8, name: &'a str) -> Result<Self, Failure> {
        let (target, resource) = match kind {
            TOPIC => (Self::Topic(name), Resource::Topic(name)),
            BROKER => (Self::Broker(name), Resource::Cluster),
            BROKER_LOGGER => (Self::Logger(name), Resource::Cluster),
            GROUP => (Self::Group(name), Resource::Group(name)),
            _ => {
                let problem = format!(
                    "{kind} is not supported; allowed: topic ({TOPIC}), broker ({BROKER}), broker logger ({BROKER_LOGGER}) or group ({GROUP})"
                );
                return Err(Failure::invalid("resource_type", problem));
            }
        };
        call.require(right, resource)?;
        if kind == GROUP {
            group::check_name(name)?;
        }
        Ok(target)
    }
}

/// For a [`Target::Topic`]. Only a node that has `refreshed` its state knows that a topic does not exist.
fn find_topic(
    call: &Call,
    name: &str,
    refreshed: &Result<(), Failure>,
) -> Result<Arc<TopicRecord>, Failure> {
    let topic = call.core.controller().topics.get(name).cloned();
    topic.filter(|_| !is_internal(name)).ok_or_else(|| {
        let unknown = refreshed.clone().err();
        unknown.unwrap_or_else(|| Failure::topic_not_found(name))
    })
}

/// Kafka's `ConfigSource`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Source {
    Topic = 1,
    Broker = 2,
    AllBrokers = 3,
    Static = 4,
    Default = 5,
    Logger = 6,
    Group = 8,
}

/// Kafka's `ConfigType`.
#[derive(Clone, Copy, PartialEq)]
enum Type {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// A config as Kafka clients see it.
pub(super) struct Config {
    pub name: &'static str,
    pub documentation: StrBytes,
    kind: Type,
    read_only: bool,
    /// By falling precedence: name, value and source.
    synonyms: Vec<(&'static str, Option<StrBytes>, Source)>,
}

impl Config {
    /// It has no value yet.
    pub fn of(definition: &Definition) -> Self {
        let kind = match definition.values {
            Values::Boolean => Type::Boolean,
            Values::Int(..) | Values::GzipLevel => Type::Int,
            Values::Long(_) | Values::Delay => Type::Long,
            Values::Ratio => Type::Double,
            Values::Choice(_)
            | Values::Version
            | Values::Start
            | Values::Topic
            | Values::Pauses
            | Values::Topics => Type::String,
            Values::List(_) | Values::Replicas => Type::List,
        };
        Self {
            name: definition.name,
            documentation: definition.documentation.into(),
            kind,
            read_only: false,
            synonyms: Vec::new(),
        }
    }

    /// Adds a value that holds unless an earlier one does.
    pub fn add(&mut self, name: &'static str, value: Option<String>, source: Source) {
        // Segments can be larger than Kafka's.
        if self.kind == Type::Int
            && value
                .as_ref()
                .is_some_and(|text| text.parse::<i32>().is_err())
        {
            self.kind = Type::Long;
        }
        self.synonyms.push((name, value.map(Into::into), source));
    }

    pub fn is_listed(&self) -> bool {
        !self.synonyms.is_empty()
    }

    pub fn in_force(&self) -> (Option<StrBytes>, Source) {
        match self.synonyms.first() {
            Some((_, value, source)) => (value.clone(), *source),
            None => (None, Source::Default),
        }
    }

    fn into_entry(self) -> DescribeConfigsResourceResult {
        let (value, source) = self.in_force();
        let synonyms = self.synonyms.into_iter().map(|(name, value, source)| {
            DescribeConfigsSynonym::default()
                .with_name(name.into())
                .with_value(value)
                .with_source(source as i8)
        });
        DescribeConfigsResourceResult::default()
            .with_name(self.name.into())
            .with_value(value)
            .with_read_only(self.read_only)
            .with_config_source(source as i8)
            .with_config_type(self.kind as i8)
            .with_documentation(Some(self.documentation))
            .with_synonyms(synonyms.collect())
    }
}

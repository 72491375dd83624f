//! The cluster's file as people write it. One reader takes YAML and JSON, which is a form of YAML.
//!
//! Names and values are read as text, so `no`, `007` and `3.0` stay as they are written.

use crate::cli::exit::{CliError, file_error};
use crate::cli::{units, user};
use imprint_client::v1::{
    self, AclResource, AclRight, BindingOperation, BindingResource, FileSection,
};
use imprint_node_base::access::{
    bindings::{CLUSTER_NAME, WILDCARD, operation_name, permission_name, resource_name},
    rights::{kind_name, right_name},
    users::DEFAULT_USER,
};
use imprint_node_base::config::format_size;
use imprint_node_base::support::{btree, escape, text_file};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

const MAX_FILE_BYTES: u64 = 16 << 20;
/// In `quotas`, as Kafka's tools show it.
const DEFAULT_NAME: &str = "<default>";

type Config = BTreeMap<String, String>;

/// A section without a value counts as absent, so nothing in it is pruned.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<Config>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenants: Option<Vec<Tenant>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topics: Option<Vec<Topic>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    queues: Option<Vec<Queue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<User>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rights: Option<Vec<Right>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bindings: Option<Vec<Binding>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quotas: Option<Vec<Quota>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Tenant {
    prefix: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_partitions: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    min_replication: Option<u32>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    default_settings: Config,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    allowed_settings: Config,
}

/// With the fields of Strimzi's topics.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(in crate::cli) struct Topic {
    name: String,
    partitions: Option<u32>,
    replicas: Option<u32>,
    config: Option<Config>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Queue {
    name: String,
    #[serde(default)]
    config: Config,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct User {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_env: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<String>,
}

/// It also takes an item of `imprint acl list -o json`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Right {
    user: String,
    right: String,
    resource: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<bool>,
}

/// It also takes an item of `imprint acl bindings -o json`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Binding {
    principal: String,
    permission: String,
    operation: String,
    resource: String,
    #[serde(default)]
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<bool>,
    #[serde(default = "any_host")]
    host: String,
}

fn any_host() -> String {
    WILDCARD.to_owned()
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Quota {
    user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    write: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    read: Option<String>,
}

pub(in crate::cli) fn mistake_in(path: &Path, problem: &str) -> CliError {
    CliError::Usage(format!("{}: {problem}", path.display()))
}

/// Reads a file, or stdin for `-`.
pub(in crate::cli) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, CliError> {
    let source: Box<dyn Read> = match path.as_os_str() == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(std::fs::File::open(path).map_err(|error| file_error(path, error))?),
    };
    let text =
        text_file::read(source, MAX_FILE_BYTES).map_err(|error| match error.raw_os_error() {
            Some(_) => CliError::file(path, error),
            None => mistake_in(path, &error.to_string()),
        })?;
    parse(&text).map_err(|problem| mistake_in(path, &problem))
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let options = serde_saphyr::options! {
        with_snippet: false,
        reject_unsupported_tags: true,
        // Many topics may share one anchor. The other limits bound what aliases expand to.
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false, max_merge_keys: 50_000 },
    };
    match serde_saphyr::from_str_with_options::<Option<T>>(text, options) {
        Ok(parsed) => parsed.ok_or_else(|| "the file is empty".to_owned()),
        Err(error) => {
            let problem = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
            Err(escape::line(&problem))
        }
    }
}

impl File {
    /// The file has `sections`, also those that are empty.
    pub fn of(wire: v1::ClusterFile, sections: &[FileSection]) -> Self {
        let has = |section| sections.is_empty() || sections.contains(&section);
        Self {
            settings: has(FileSection::Settings).then(|| btree::map(wire.settings)),
            tenants: has(FileSection::Tenants).then(|| each(wire.tenants, Tenant::of)),
            topics: has(FileSection::Topics).then(|| each(wire.topics, Topic::of)),
            queues: has(FileSection::Queues).then(|| each(wire.queues, Queue::of)),
            users: has(FileSection::Users).then(|| each(wire.users, User::of)),
            rights: has(FileSection::Rights).then(|| each(wire.rights, Right::of)),
            bindings: has(FileSection::Bindings).then(|| each(wire.bindings, Binding::of)),
            quotas: has(FileSection::Quotas).then(|| each(wire.quotas, Quota::of)),
        }
    }

    pub fn sections(&self) -> Vec<FileSection> {
        let all = [
            (FileSection::Settings, self.settings.is_some()),
            (FileSection::Tenants, self.tenants.is_some()),
            (FileSection::Topics, self.topics.is_some()),
            (FileSection::Queues, self.queues.is_some()),
            (FileSection::Users, self.users.is_some()),
            (FileSection::Rights, self.rights.is_some()),
            (FileSection::Bindings, self.bindings.is_some()),
            (FileSection::Quotas, self.quotas.is_some()),
        ];
        let present = all.into_iter().filter(|(_, is_present)| *is_present);
        present.map(|(section, _)| section).collect()
    }

    pub fn to_wire(&self) -> Result<v1::ClusterFile, String> {
        if self.sections().is_empty() {
            return Err("the file is empty: it has no section, such as `topics`".to_owned());
        }
        Ok(v1::ClusterFile {
            settings: self.settings.clone().into_iter().flatten().collect(),
            tenants: checked("tenants", self.tenants.as_deref(), Tenant::to_wire)?,
            topics: self.topics.iter().flatten().map(Topic::to_wire).collect(),
            queues: self.queues.iter().flatten().map(Queue::to_wire).collect(),
            users: checked("users", self.users.as_deref(), User::to_wire)?,
            rights: checked("rights", self.rights.as_deref(), Right::to_wire)?,
            bindings: checked("bindings", self.bindings.as_deref(), Binding::to_wire)?,
            quotas: checked("quotas", self.quotas.as_deref(), Quota::to_wire)?,
        })
    }
}

fn each<W, T>(all: Vec<W>, of: fn(W) -> T) -> Vec<T> {
    all.into_iter().map(of).collect()
}

fn checked<T, W>(
    section: &str,
    all: Option<&[T]>,
    to_wire: fn(&T) -> Result<W, String>,
) -> Result<Vec<W>, String> {
    let mut wire = Vec::new();
    for (index, one) in all.unwrap_or_default().iter().enumerate() {
        let located = |problem| format!("{section}, entry {}: {problem}", index + 1);
        wire.push(to_wire(one).map_err(located)?);
    }
    Ok(wire)
}

/// A size, or a rate.
fn number(
    field: &str,
    text: Option<&str>,
    parse: fn(&str) -> Result<u64, String>,
) -> Result<Option<u64>, String> {
    let parsed = text.map(|text| parse(text).map_err(|why| format!("{field}: {text:?}: {why}")));
    parsed.transpose()
}

/// The number of an enum's value, by the end of its name in the contract.
fn code<E: Into<i32>>(
    field: &str,
    text: &str,
    prefix: &str,
    from_name: fn(&str) -> Option<E>,
    expected: &str,
) -> Result<i32, String> {
    let name = format!("{prefix}{}", text.to_ascii_uppercase().replace('-', "_"));
    let known: Option<i32> = from_name(&name).map(Into::into);
    known
        .filter(|code| *code != 0)
        .ok_or_else(|| format!("{field}: {text:?} is unknown; expected {expected}"))
}

/// A name that ends in `*` is a prefix, unless the entry's `prefix` says whether it is one.
fn read_pattern(name: &str, prefix: Option<bool>) -> (String, bool) {
    match (prefix, name.strip_suffix('*')) {
        (None, Some(start)) => (start.to_owned(), true),
        _ => (name.to_owned(), prefix.unwrap_or(false)),
    }
}

fn write_pattern(name: &str, prefix: bool) -> (String, Option<bool>) {
    match prefix {
        true => (format!("{name}*"), None),
        false => (name.to_owned(), name.ends_with('*').then_some(false)),
    }
}

impl Tenant {
    fn of(wire: v1::Tenant) -> Self {
        Self {
            prefix: wire.prefix,
            max_bytes: wire.max_bytes.map(format_size),
            max_partitions: wire.max_partitions,
            min_replication: Some(wire.min_replication).filter(|least| *least > 0),
            default_settings: btree::map(wire.default_settings),
            allowed_settings: btree::map(wire.allowed_settings),
        }
    }

    fn to_wire(&self) -> Result<v1::Tenant, String> {
        Ok(v1::Tenant {
            prefix: self.prefix.clone(),
            max_bytes: number("max_bytes", self.max_bytes.as_deref(), units::bytes)?,
            max_partitions: self.max_partitions,
            min_replication: self.min_replication.unwrap_or(0),
            default_settings: self.default_settings.clone().into_iter().collect(),
            allowed_settings: self.allowed_settings.clone().into_iter().collect(),
        })
    }
}

impl Topic {
    fn of(wire: v1::FileTopic) -> Self {
        Self {
            name: wire.name,
            partitions: wire.partitions,
            replicas: Some(wire.replicas),
            config: Some(btree::map(wire.config)),
        }
    }

    pub fn to_wire(&self) -> v1::FileTopic {
        v1::FileTopic {
            name: self.name.clone(),
            partitions: self.partitions,
            replicas: self.replicas.unwrap_or(0),
            config: self.config.clone().into_iter().flatten().collect(),
        }
    }
}

impl Queue {
    fn of(wire: v1::FileQueue) -> Self {
        Self {
            name: wire.name,
            config: btree::map(wire.config),
        }
    }

    fn to_wire(&self) -> v1::FileQueue {
        v1::FileQueue {
            name: self.name.clone(),
            config: self.config.clone().into_iter().collect(),
        }
    }
}

impl User {
    fn of(wire: v1::FileUser) -> Self {
        Self {
            name: wire.name,
            password_env: None,
            password_file: None,
        }
    }

    fn to_wire(&self) -> Result<v1::FileUser, String> {
        if self.password_env.is_some() && self.password_file.is_some() {
            return Err("password_env conflicts with password_file".to_owned());
        }
        Ok(v1::FileUser {
            name: self.name.clone(),
            offers_password: self.password_env.is_some() || self.password_file.is_some(),
        })
    }
}

impl Right {
    fn of(wire: v1::Acl) -> Self {
        let (name, prefix) = write_pattern(&wire.name, wire.prefix);
        Self {
            right: right_name(wire.right()).to_owned(),
            resource: kind_name(wire.resource()).to_owned(),
            user: wire.user,
            name,
            prefix,
        }
    }

    fn to_wire(&self) -> Result<v1::Acl, String> {
        let (name, prefix) = read_pattern(&self.name, self.prefix);
        Ok(v1::Acl {
            user: self.user.clone(),
            right: code(
                "right",
                &self.right,
                "ACL_RIGHT_",
                AclRight::from_str_name,
                "describe, read, write, create, admin or backup",
            )?,
            resource: code(
                "resource",
                &self.resource,
                "ACL_RESOURCE_",
                AclResource::from_str_name,
                "topic, group, transactional-id, cluster or cluster-only",
            )?,
            name,
            prefix,
        })
    }
}

impl Binding {
    fn of(wire: v1::Binding) -> Self {
        let (name, prefix) = write_pattern(&wire.name, wire.prefix);
        let word = |name: &str| name.to_ascii_lowercase().replace('_', "-");
        Self {
            permission: word(permission_name(&wire)),
            operation: word(operation_name(wire.operation)),
            resource: word(resource_name(wire.resource())),
            prefix: prefix.filter(|_| name != WILDCARD),
            name,
            principal: wire.principal,
            host: wire.host,
        }
    }

    fn to_wire(&self) -> Result<v1::Binding, String> {
        let resource = code(
            "resource",
            &self.resource,
            "BINDING_RESOURCE_",
            BindingResource::from_str_name,
            "topic, group, transactional-id or cluster",
        )?;
        let (name, prefix) = match self.name.as_str() {
            "" if resource == BindingResource::Cluster as i32 => (CLUSTER_NAME.to_owned(), false),
            WILDCARD => (WILDCARD.to_owned(), self.prefix.unwrap_or(false)),
            name => read_pattern(name, self.prefix),
        };
        Ok(v1::Binding {
            principal: self.principal.clone(),
            host: self.host.clone(),
            deny: match self.permission.to_ascii_lowercase().as_str() {
                "allow" => false,
                "deny" => true,
                other => return Err(format!("permission: {other:?} is neither allow nor deny")),
            },
            operation: code(
                "operation",
                &self.operation,
                "BINDING_OPERATION_",
                BindingOperation::from_str_name,
                "one of Kafka's, such as read, write, alter-configs or all",
            )?,
            resource,
            name,
            prefix,
        })
    }
}

impl Quota {
    fn of(wire: v1::FileQuota) -> Self {
        Self {
            write: wire.write_bytes_per_second.map(format_size),
            read: wire.read_bytes_per_second.map(format_size),
            user: match wire.user == DEFAULT_USER {
                true => DEFAULT_NAME.to_owned(),
                false => wire.user,
            },
        }
    }

    fn to_wire(&self) -> Result<v1::FileQuota, String> {
        let name = match self.user.as_str() {
            "" => return Err(format!("user: is empty; the default is {DEFAULT_NAME}")),
            DEFAULT_NAME => DEFAULT_USER,
            name => name,
        };
        Ok(v1::FileQuota {
            user: name.to_owned(),
            write_bytes_per_second: number("write", self.write.as_deref(), user::quota)?,
            read_bytes_per_second: number("read", self.read.as_deref(), user::quota)?,
        })
    }
}

#[cfg(test)]
mod tests;

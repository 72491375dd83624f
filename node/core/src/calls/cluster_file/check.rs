//! Finds the mistakes that a file has on any cluster, and spells its values canonically.

use super::{config_value, section_name, sizes};
use crate::{
    configs::GroupConfigs,
    coordinator::any_group,
    users::{acl_record, checked_settings},
};
use imprint_node_base::{
    access::{
        bindings::{self, Binding, MAX_PRINCIPAL_BYTES},
        rights::{self, AclRecord},
        users::{check_name, check_user},
    },
    failure::Failure,
    support::btree,
};
use imprint_node_state::controller::{
    configs::{DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, directs},
    kafka_access::QuotaChange,
    settings::{self, MAX_BATCH_BYTES, Refusal, Settings},
    tenants::TenantSpec,
};
use imprint_proto::v1;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// In one section. It bounds the work and the size of a comparison.
const MAX_ENTRIES: usize = 50_000;

/// A checked file.
pub(super) struct Wanted {
    pub settings: Settings,
    pub tenants: BTreeMap<String, v1::Tenant>,
    pub topics: BTreeMap<String, WantedTopic>,
    pub queues: BTreeMap<String, Settings>,
    /// Whether the caller offers a password.
    pub users: BTreeMap<String, bool>,
    pub rights: BTreeSet<(String, AclRecord)>,
    pub bindings: BTreeSet<Binding>,
    pub quotas: BTreeMap<String, QuotaChange>,
    pub warnings: Vec<String>,
}

pub(super) struct WantedTopic {
    pub partitions: Option<u32>,
    pub replication: Option<u32>,
    pub settings: Settings,
}

/// The checks that need no cluster.
pub fn check_file(file: &v1::ClusterFile) -> Result<(), Failure> {
    let largest = settings::range_of(MAX_BATCH_BYTES.name).map_or(0, |range| range.max);
    Wanted::check(file, largest).map(drop)
}

impl Wanted {
    pub fn check(file: &v1::ClusterFile, max_batch_bytes: u64) -> Result<Self, Failure> {
        for (section, size) in sizes(file) {
            if size > MAX_ENTRIES {
                let problem = format!("{size} entries, the limit is {MAX_ENTRIES}");
                return Err(Failure::invalid(&section_name(section), problem));
            }
        }
        let mut warnings = Vec::new();
        let topics = entries(
            &file.topics,
            |one| label("topic", &one.name),
            |one| {
                let checked = topic(one, max_batch_bytes, &mut warnings);
                checked.map_err(|refusal| Failure::invalid(&refusal.field, refusal.problem))
            },
        )?;
        let grants = entries(
            &file.rights,
            |one| format!("right ({:.600})", rights::describe(one)),
            |one| acl_record(one).map(|record| (record, ())),
        )?;
        let bound = entries(
            &file.bindings,
            |one| format!("binding ({:.1200})", bindings::describe(one)),
            |one| Binding::try_from(one).map(|binding| (binding, ())),
        )?;
        Ok(Self {
            settings: cluster_settings(&file.settings)?,
            tenants: entries(&file.tenants, |one| label("tenant", &one.prefix), tenant)?,
            topics,
            queues: entries(&file.queues, |one| label("queue", &one.name), queue)?,
            users: entries(&file.users, |one| label("user", &one.name), user)?,
            rights: btree::set(grants.into_keys()),
            bindings: btree::set(bound.into_keys()),
            quotas: entries(&file.quotas, |one| label("quota of", &one.user), quota)?,
            warnings: Vec::from_iter(btree::set(warnings)),
        })
    }
}

fn label(what: &str, name: &str) -> String {
    format!("{what} {:?}", &name[..name.floor_char_boundary(300)])
}

/// Checks each entry of a section. An error names the entry.
fn entries<T, K: Ord, V>(
    all: &[T],
    label: impl Fn(&T) -> String,
    mut check: impl FnMut(&T) -> Result<(K, V), Failure>,
) -> Result<BTreeMap<K, V>, Failure> {
    let mut checked = BTreeMap::new();
    for one in all {
        let (key, value) =
            check(one).map_err(|failure| Failure::invalid(&label(one), failure.message))?;
        if checked.insert(key, value).is_some() {
            let message = format!("{} is listed twice", label(one));
            return Err(Failure::invalid_verbatim("file", message));
        }
    }
    Ok(checked)
}

fn cluster_settings(given: &HashMap<String, String>) -> Result<Settings, Failure> {
    if given.is_empty() {
        return Ok(Settings::new());
    }
    let request = v1::UpdateClusterConfigRequest {
        set: given.clone(),
        ..Default::default()
    };
    let checked = checked_settings(&request).map_err(|failure| match failure.field.as_deref() {
        Some((field, problem)) => Failure::invalid(&field.replacen("set", "settings", 1), problem),
        None => failure.clone(),
    })?;
    let changes = checked.changes.into_iter();
    Ok(btree::map(
        changes.filter_map(|(path, value)| Some((path, value?))),
    ))
}

fn tenant(one: &v1::Tenant) -> Result<(String, v1::Tenant), Failure> {
    let spec = TenantSpec::try_from(one.clone())?;
    Ok((one.prefix.clone(), spec.to_wire()))
}

fn topic(
    one: &v1::FileTopic,
    max_batch_bytes: u64,
    warnings: &mut Vec<String>,
) -> Result<(String, WantedTopic), Refusal> {
    settings::check_name(&one.name)?;
    one.partitions.map_or(Ok(()), settings::check_partitions)?;
    let mut config = Settings::new();
    for entry in btree::map(one.config.clone()) {
        let (name, value) = config_value::setting(entry, max_batch_bytes, warnings);
        if config.insert(name.clone(), value).is_some() {
            return Err(Refusal {
                field: "config".to_owned(),
                problem: format!("{name} is set twice"),
            });
        }
    }
    let wanted = WantedTopic {
        partitions: one.partitions,
        replication: Some(one.replicas).filter(|replicas| *replicas > 0),
        settings: settings::canonical_or_unset("config", &config)?,
    };
    settings::check_units("config", &config)?;
    Ok((one.name.clone(), wanted))
}

fn queue(one: &v1::FileQueue) -> Result<(String, Settings), Failure> {
    any_group(&one.name)?;
    let mut config = Settings::new();
    for (name, text) in btree::map(&one.config) {
        let known = GroupConfigs::known(name)?;
        let whole = || known.check(&config_value::whole_number(text)?).ok();
        let value = known.check(text).or_else(|problem| whole().ok_or(problem));
        let invalid = |problem: String| Failure::invalid(&format!("config.{name}"), problem);
        config.insert(name.clone(), value.map_err(invalid)?);
    }
    // As with `imprint group configure`. Kafka's default would drop the keys and values of dead letters.
    if directs(config.get(DEAD_LETTER_TOPIC.name).map(String::as_str)) {
        let copies = config.entry(DEAD_LETTER_COPIES.name.to_owned());
        copies.or_insert_with(|| true.to_string());
    }
    Ok((one.name.clone(), config))
}

fn user(one: &v1::FileUser) -> Result<(String, bool), Failure> {
    match one.offers_password {
        true => check_name("name", &one.name)?,
        false => check_user("name", &one.name)?,
    }
    Ok((one.name.clone(), one.offers_password))
}

pub(super) fn quota(one: &v1::FileQuota) -> Result<(String, QuotaChange), Failure> {
    if one.user.len() > MAX_PRINCIPAL_BYTES {
        let bytes = one.user.len();
        let problem = format!("{bytes} bytes, the limit is {MAX_PRINCIPAL_BYTES}");
        return Err(Failure::invalid("user", problem));
    }
    let change = QuotaChange {
        user: one.user.clone(),
        write: one.write_bytes_per_second,
        read: one.read_bytes_per_second,
    };
    Ok((one.user.clone(), change))
}

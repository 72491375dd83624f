//! A tenant's definition: how it is read and written, and which topics keep to it.

use super::allowed;
use crate::{
    controller::{
        TopicRecord,
        settings::{self, ROWS, Refusal, Settings, TRANSACTIONS},
    },
    failure::Failure,
    support::{btree, suggest::suggest, units::format_size},
};
use imprint_proto::{
    envelope,
    v1::{self, TenantState},
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// As for `topics.min_replication`.
const MAX_REPLICATION: u32 = 1023;
/// Of a setting's name and its text together.
const MAX_ENTRY_BYTES: usize = 256;

const DEFAULTS: &str = "default_settings";
const ALLOWED: &str = "allowed_settings";

envelope! {
    /// `imprint.v1.Tenant`, checked and canonical.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TenantSpec: version 0, compat 0 {
        prefix: String,
        max_bytes: Option<u64>,
        max_partitions: Option<u32>,
        min_replication: u32,
        defaults: BTreeMap<String, String>,
        /// By setting, ranges with both ends included. An empty end is open, and a single value is both ends.
        allowed: BTreeMap<String, BTreeSet<(String, String)>>,
    }
}

/// A prefix is written like a topic's name.
pub fn check_prefix(prefix: &str) -> Result<(), Failure> {
    settings::check_name(prefix).map_err(|refusal| Failure::invalid("prefix", refusal.problem))
}

impl TryFrom<v1::Tenant> for TenantSpec {
    type Error = Failure;

    fn try_from(tenant: v1::Tenant) -> Result<Self, Failure> {
        check_prefix(&tenant.prefix)?;
        if tenant.max_bytes == Some(0) {
            let problem = "0 would refuse every write; for no limit, leave it out or write none";
            return Err(Failure::invalid("max_bytes", problem));
        }
        let min_replication = tenant.min_replication;
        if min_replication > MAX_REPLICATION {
            let problem =
                format!("{min_replication} is out of range; allowed: 0 to {MAX_REPLICATION}");
            return Err(Failure::invalid("min_replication", problem));
        }
        let given = entries(DEFAULTS, tenant.default_settings)?;
        settings::check_units(DEFAULTS, &given).map_err(invalid)?;
        let mut spec = Self {
            prefix: tenant.prefix,
            max_bytes: tenant.max_bytes,
            max_partitions: tenant.max_partitions,
            min_replication,
            defaults: settings::canonical(DEFAULTS, &given).map_err(invalid)?,
            allowed: BTreeMap::new(),
        };
        for (name, text) in entries(ALLOWED, tenant.allowed_settings)? {
            let field = format!("{ALLOWED}.{name}");
            let row = settings::known(&field, &name).map_err(invalid)?;
            let values = allowed::parse(row, &text).map_err(|why| Failure::invalid(&field, why))?;
            if spec.allowed.insert(row.name.to_owned(), values).is_some() {
                let problem = format!("{} is set twice", row.name);
                return Err(Failure::invalid(&field, problem));
            }
        }
        spec.check_defaults()?;
        Ok(spec)
    }
}

impl TenantSpec {
    pub fn to_wire(&self) -> v1::Tenant {
        let defaults = self.defaults.iter().map(|(name, value)| {
            let shown = settings::show(name, value);
            (name.clone(), settings::spelled(name, &shown))
        });
        let rules = self.allowed.iter();
        let rules = rules.map(|(name, values)| (name.clone(), allowed::show(name, values)));
        v1::Tenant {
            prefix: self.prefix.clone(),
            max_bytes: self.max_bytes,
            max_partitions: self.max_partitions,
            min_replication: self.min_replication,
            default_settings: defaults.collect(),
            allowed_settings: rules.collect(),
        }
    }

    /// The tenant's state if it stores so much.
    pub fn state_at(&self, bytes: u64) -> TenantState {
        match self.max_bytes {
            Some(most) if bytes >= most => TenantState::Full,
            Some(most) if bytes >= most - most / 5 => TenantState::NearlyFull,
            _ => TenantState::Ok,
        }
    }

    /// The sentence for a tenant that is full or nearly full with so much.
    pub fn space_warning(&self, bytes: u64) -> Option<String> {
        let (prefix, most) = (&self.prefix, format_size(self.max_bytes?));
        let fact = match self.state_at(bytes) {
            TenantState::Full => format!("is full at its max_bytes of {most}, and takes no writes"),
            TenantState::NearlyFull => format!("stores at least 80% of its max_bytes of {most}"),
            TenantState::Ok | TenantState::Unspecified => return None,
        };
        Some(format!(
            "tenant {prefix:?} {fact}: trim or delete its topics, or raise the limit; `{}` shows their sizes",
            suggest("tenant describe").arg(prefix)
        ))
    }

    /// A sentence for each rule that an existing topic breaks.
    pub fn violations(&self, topic: &TopicRecord) -> Vec<String> {
        let replicas = self.lacking(topic.replication as usize).into_iter();
        let rules = replicas.chain(self.forbidden(None, &topic.settings));
        Vec::from_iter(rules.map(|rule| format!("topic {:?} has {rule}", topic.name)))
    }

    /// Each setting of `after` that is not allowed, in words that follow "the topic has". `before` is `None` for a new topic.
    pub fn forbidden(&self, before: Option<&Settings>, after: &Settings) -> Vec<String> {
        let broken = ROWS.iter().filter_map(|row| {
            let (name, value) = (row.name, row.of(after));
            let values = self.allowed.get(name)?;
            let is_permitted = allowed::permits(values, before.map(|it| row.of(it)), value);
            (!is_permitted).then(|| {
                format!(
                    "{name}={}, and tenant {:?} allows only {}",
                    settings::show(name, value),
                    self.prefix,
                    allowed::show(name, values)
                )
            })
        });
        broken.collect()
    }

    /// As [`Self::forbidden`], if so many replicas are too few.
    pub(super) fn lacking(&self, replicas: usize) -> Option<String> {
        let (prefix, least) = (&self.prefix, self.min_replication as usize);
        (replicas < least).then(|| {
            format!("replication factor {replicas}, and tenant {prefix:?} needs at least {least}")
        })
    }

    fn check_defaults(&self) -> Result<(), Failure> {
        let name = TRANSACTIONS.name;
        for (field, is_named) in [
            (DEFAULTS, self.defaults.contains_key(name)),
            (ALLOWED, self.allowed.contains_key(name)),
        ] {
            if is_named {
                let problem = "a tenant cannot decide it, since most clients set it by themselves";
                return Err(Failure::invalid(&format!("{field}.{name}"), problem));
            }
        }
        for (name, value) in &self.defaults {
            if let Some(values) = self.allowed.get(name)
                && !allowed::permits(values, None, value)
            {
                let problem = format!(
                    "{} is not among the allowed values, {}",
                    settings::show(name, value),
                    allowed::show(name, values)
                );
                return Err(Failure::invalid(&format!("{DEFAULTS}.{name}"), problem));
            }
        }
        Ok(())
    }
}

/// Sorts a request's map, and bounds its texts.
fn entries(field: &str, given: HashMap<String, String>) -> Result<Settings, Failure> {
    let lengths = given.iter().map(|(name, text)| name.len() + text.len());
    let longest = lengths.max().unwrap_or(0);
    if longest > MAX_ENTRY_BYTES {
        let problem = format!("an entry is {longest} bytes long; allowed: {MAX_ENTRY_BYTES}");
        return Err(Failure::invalid(field, problem));
    }
    Ok(btree::map(given))
}

fn invalid(refusal: Refusal) -> Failure {
    Failure::invalid(&refusal.field, refusal.problem)
}

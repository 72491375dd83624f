//! The configs of a broker: the few that can be set, the defaults of topics, and node settings under Kafka's names.

use super::{Config, Source, Type, cluster};
use crate::{
    config::keys,
    consumer_groups::GROUPS_PARTITIONS,
    controller::configs::{BROKER, Changes, Definition, GROUP, TOPIC},
    failure::Failure,
    listener::kafka::admin::settings::Translation,
    transactions,
};
use imprint_node_core::{
    Core,
    configs::GroupConfigs,
    coordinator::{MAX_METADATA_BYTES, SESSION_MS},
};

pub(super) fn known(name: &str) -> Result<&'static Definition, Failure> {
    Definition::find(BROKER, name).ok_or_else(|| {
        if cluster::has(name) {
            let problem = format!("Cannot update these configs dynamically: [{name}]; it is the cluster's, so name no broker (--entity-default)");
            return Failure::invalid_verbatim("resources", problem);
        }
        let allowed = Vec::from_iter(BROKER.iter().map(|config| config.name)).join(", ");
        let shared = Vec::from_iter(cluster::all().map(|(name, _)| name)).join(", ");
        Failure::invalid_verbatim(
            "resources",
            format!("Cannot update these configs dynamically: [{name}]; allowed: {allowed}; with --entity-default also: {shared}"),
        )
    })
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    match name.is_empty() || name.parse::<u64>().is_ok() {
        true => Ok(()),
        false => Err(Failure::invalid(
            "resource_name",
            format!("{name:?} is not a broker id"),
        )),
    }
}

/// Configs can be deleted from a broker that has left the cluster, but not set.
pub(super) fn check(core: &Core, changes: &Changes) -> Result<(), Failure> {
    for (name, configs) in changes {
        if configs.values().any(Option::is_some) && !core.controller().has_broker(name) {
            return Err(Failure::invalid(
                "resource_name",
                format!("there is no broker {name}"),
            ));
        }
    }
    Ok(())
}

pub(super) fn check_own(core: &Core, name: &str) -> Result<(), Failure> {
    let own = core.node_id().0.to_string();
    if name != own {
        let problem = format!("Unexpected broker id, expected {own} but received {name}");
        return Err(Failure::invalid_verbatim("resource_name", problem));
    }
    Ok(())
}

pub(super) fn describe(core: &Core, name: &str) -> Result<Vec<Config>, Failure> {
    if name.is_empty() {
        let mut all = dynamic(core, &[("", Source::AllBrokers)]);
        all.extend(cluster::changed(core, false));
        return Ok(all);
    }
    check_own(core, name)?;
    let mut all = dynamic(core, &[(name, Source::Broker), ("", Source::AllBrokers)]);
    all.extend(cluster::changed(core, true));
    let replication = core.controller().nodes.len().min(3) as u32;
    let translation = Translation::new(core);
    all.extend(defaults(TOPIC, |one| {
        translation.default_of(one, replication)
    }));
    let node = &core.node.settings;
    all.extend(defaults(GROUP, |one| {
        Some(GroupConfigs::default_of(node, one))
    }));
    all.extend(identity(core));
    all.extend(facts(core, replication));
    all.sort_by_key(|config| config.name);
    all.dedup_by(|default, set| {
        let is_same = default.name == set.name;
        // The default of one of the cluster's settings is shown with the value in force.
        if is_same && !cluster::has(set.name) {
            set.synonyms.append(&mut default.synonyms);
        }
        is_same
    });
    for config in &mut all {
        config.read_only &= !cluster::has(config.name);
    }
    Ok(all)
}

/// Those that are set for one of these names.
fn dynamic(core: &Core, sources: &[(&str, Source)]) -> Vec<Config> {
    let state = core.controller();
    let described = BROKER.iter().map(|definition| {
        let mut config = Config::of(definition);
        for (name, source) in sources {
            let set = state.sections.configs.brokers.get(*name);
            if let Some(value) = set.and_then(|set| set.get(definition.name)) {
                config.add(definition.name, Some(value.clone()), *source);
            }
        }
        config
    });
    described.filter(Config::is_listed).collect()
}

/// The broker configs that show the defaults of topics or groups.
fn defaults(table: &[Definition], value: impl Fn(&Definition) -> Option<String>) -> Vec<Config> {
    let described = table.iter().filter_map(|definition| {
        let mut config = Config {
            name: definition.synonym?,
            read_only: Definition::find(BROKER, definition.synonym?).is_none(),
            ..Config::of(definition)
        };
        config.add(config.name, value(definition), Source::Default);
        Some(config)
    });
    described.collect()
}

fn read_only(name: &'static str, kind: Type, documentation: &'static str) -> Config {
    Config {
        name,
        documentation: documentation.into(),
        kind,
        read_only: true,
        synonyms: Vec::new(),
    }
}

fn identity(core: &Core) -> [Config; 3] {
    let id = Some(core.node_id().0.to_string());
    let rack = core.controller().rack(core.node_id()).map(str::to_owned);
    [
        (
            read_only("broker.id", Type::Int, "The node setting node_id."),
            id.clone(),
        ),
        (
            read_only("broker.rack", Type::String, "The node setting rack."),
            rack,
        ),
        (
            read_only("node.id", Type::Int, "The node setting node_id."),
            id,
        ),
    ]
    .map(|(mut config, value)| {
        let source = if value.is_some() {
            Source::Static
        } else {
            Source::Default
        };
        config.add(config.name, value, source);
        config
    })
}

#[rustfmt::skip]
fn facts(core: &Core, replication: u32) -> Vec<Config> {
    use Type::{Boolean, Int, Long};
    const FIXED: &str = "Fixed in Imprint.";
    const REPLICAS: &str = "Three, or one per node in a smaller cluster.";
    let fact = |name, kind, value: &dyn ToString, documentation| {
        let mut config = read_only(name, kind, documentation);
        config.add(name, Some(value.to_string()), Source::Default);
        config
    };
    let node = &core.node.settings;
    let default_replication = Some(node.get(keys::KAFKA_DEFAULT_REPLICATION)).filter(|factor| *factor > 0);
    vec![
        fact("auto.create.topics.enable", Boolean, &node.get(keys::KAFKA_AUTO_CREATE_TOPICS), "The setting kafka.auto_create_topics."),
        fact("connections.max.idle.ms", Long, &node.get(keys::KAFKA_IDLE_TIMEOUT).as_millis(), "The node setting kafka.idle_timeout."),
        fact("default.replication.factor", Int, &default_replication.unwrap_or(replication.into()), "The setting kafka.default_replication."),
        fact("delete.topic.enable", Boolean, &true, FIXED),
        fact("errors.deadletterqueue.auto.create.topics.enable", Boolean, &false, FIXED),
        fact("errors.deadletterqueue.topic.name.prefix", Type::String, &"", FIXED),
        fact("group.consumer.max.session.timeout.ms", Int, &node.get(keys::KAFKA_CONSUMER_MAX_SESSION_TIMEOUT).as_millis(), "The setting kafka.consumer_max_session_timeout."),
        fact("group.consumer.min.session.timeout.ms", Int, &node.get(keys::KAFKA_CONSUMER_MIN_SESSION_TIMEOUT).as_millis(), "The setting kafka.consumer_min_session_timeout."),
        fact("group.initial.rebalance.delay.ms", Int, &node.get(keys::KAFKA_INITIAL_REBALANCE_DELAY).as_millis(), "The setting kafka.initial_rebalance_delay."),
        fact("group.max.session.timeout.ms", Int, &node.get(keys::KAFKA_MAX_SESSION_TIMEOUT).as_millis(), "The setting kafka.max_session_timeout."),
        fact("group.max.size", Int, &node.get(keys::GROUPS_MAX_MEMBERS), "The setting groups.max_members."),
        fact("group.min.session.timeout.ms", Int, SESSION_MS.start(), FIXED),
        fact("group.share.max.size", Int, &node.get(keys::QUEUES_MAX_MEMBERS), "The setting queues.max_members."),
        fact("inter.broker.protocol.version", Type::String, &"4.0-IV3", "For tools that choose their requests by Kafka's version."),
        fact("log.retention.check.interval.ms", Long, &node.get(keys::STORAGE_RETENTION_CHECK).as_millis(), "The node setting storage.retention_check."),
        fact("log.retention.hours", Int, &node.get(keys::TOPICS_DEFAULT_RETENTION).map_or(-1, |time| time.as_secs().div_ceil(3600) as i64), "The setting topics.default_retention, rounded up."),
        fact("num.partitions", Int, &node.get(keys::KAFKA_DEFAULT_PARTITIONS), "The setting kafka.default_partitions."),
        fact("offset.metadata.max.bytes", Int, &MAX_METADATA_BYTES, FIXED),
        fact("offsets.retention.minutes", Int, &node.get(keys::GROUPS_FORGET_AFTER).map_or(i32::MAX as u64, |after| after.as_secs() / 60), "The setting groups.forget_after; the highest value if that is not set."),
        fact("offsets.topic.num.partitions", Int, &GROUPS_PARTITIONS, FIXED),
        fact("offsets.topic.replication.factor", Int, &replication, REPLICAS),
        fact("remote.log.storage.system.enable", Boolean, &core.controller().sections.tiering.url.is_some(), "Whether `imprint cluster tiering` has set a bucket."),
        fact("socket.request.max.bytes", Int, &node.get(keys::KAFKA_MAX_REQUEST_BYTES), "The node setting kafka.max_request_bytes."),
        fact("transaction.max.timeout.ms", Int, &node.get(keys::TRANSACTIONS_MAX_TIMEOUT).as_millis(), "The setting transactions.max_timeout."),
        fact("transaction.state.log.min.isr", Int, &(replication / 2 + 1), "A majority of the replicas."),
        fact("transaction.state.log.num.partitions", Int, &transactions::PARTITIONS, FIXED),
        fact("transaction.state.log.replication.factor", Int, &replication, REPLICAS),
        fact("transactional.id.expiration.ms", Int, &node.get(keys::TRANSACTIONS_FORGET_AFTER).as_millis(), "The setting transactions.forget_after."),
    ]
}

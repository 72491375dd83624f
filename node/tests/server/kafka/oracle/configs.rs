//! Every topic config that Kafka lists, with the same values on both systems, and MirrorMaker's sync from one to the other.

use super::{
    apache::Brokers,
    requests::{self, APPEND, DELETE, SET, SUBTRACT},
    side::Side,
    system::System,
};
use std::collections::BTreeMap;

#[rustfmt::skip]
const VALUES: [&str; 27] = [
    "", "x", "-131073", "-3", "-2", "-1", "0", "1", "3", " +9 ", "10", "18", "23", "0.25", "1.5", "1048576", "2147483647", "2147483648",
    "9223372036854775807", "TRUE", "false", "zstd", "LogAppendTime", "delete, compact,delete", "*", "0:1, 1:2", "0:1,*",
];

/// Kafka refuses these. Imprint's earlier releases applied them.
const STILL_ACCEPTED: [&str; 3] = ["segment.bytes=2147483648", "segment.ms=-1", "segment.ms=0"];

/// By name: value, source and type.
type Configs = BTreeMap<String, (String, i8, i8)>;

async fn describe(side: &mut Side<'_>, topic: &str) -> Configs {
    side.barrier().await;
    let mut described = side.ask(4, &requests::describe_configs(topic, None)).await;
    let configs = described
        .results
        .remove(0)
        .configs
        .into_iter()
        .map(|config| {
            let value = config.value.expect("a value").to_string();
            (
                config.name.to_string(),
                (value, config.config_source, config.config_type),
            )
        });
    configs.collect()
}

/// The configs that are set on the topic.
async fn own(side: &mut Side<'_>, topic: &str) -> Configs {
    let mut configs = describe(side, topic).await;
    configs.retain(|_, (_, source, _)| *source == 1);
    configs
}

async fn alter(side: &mut Side<'_>, topic: &str, changes: &[(&str, i8, Option<&str>)]) -> i16 {
    side.ask(1, &requests::alter_configs(topic, changes))
        .await
        .responses[0]
        .error_code
}

/// Applies the changes one by one to a topic without configs. Returns the codes, and what the last change left if it succeeded.
async fn outcome(
    side: &mut Side<'_>,
    topic: &str,
    changes: &[(&str, i8, Option<&str>)],
) -> (Vec<i16>, Configs) {
    let mut codes = Vec::new();
    for change in changes {
        codes.push(alter(side, topic, &[*change]).await);
    }
    let left = match codes.last() {
        Some(0) => own(side, topic).await,
        _ => Configs::new(),
    };
    for (name, ..) in changes {
        assert_eq!(
            alter(side, topic, &[(name, DELETE, None)]).await,
            0,
            "{name}"
        );
    }
    (codes, left)
}

fn cases<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Vec<(&'a str, i8, Option<&'a str>)>> {
    let single = names.flat_map(|name| VALUES.map(|value| vec![(name, SET, Some(value))]));
    let mut cases: Vec<_> = single.collect();
    let (min, max) = ("min.compaction.lag.ms", "max.compaction.lag.ms");
    let (policy, replicas) = ("cleanup.policy", "leader.replication.throttled.replicas");
    cases.extend([
        vec![(min, SET, Some("5")), (max, SET, Some("4"))],
        vec![(max, SET, Some("5")), (min, SET, Some("5"))],
        vec![
            ("retention.ms", SET, Some("5")),
            ("local.retention.ms", SET, Some("6")),
        ],
        vec![
            (policy, APPEND, Some("compact")),
            (policy, APPEND, Some("delete")),
        ],
        vec![(policy, SUBTRACT, Some("delete"))],
        vec![(policy, APPEND, Some("x"))],
        vec![
            (replicas, APPEND, Some("0:1,0:2")),
            (replicas, SUBTRACT, Some("0:1,0:3")),
        ],
        vec![(replicas, SET, Some("*")), (replicas, APPEND, Some("0:1"))],
        vec![(min, APPEND, Some("1"))],
        vec![(min, SET, None)],
        vec![("no.such.config", DELETE, None)],
    ]);
    cases
}

/// As MirrorMaker does: sets what the source topic has of its own, and deletes every other name.
async fn sync(source: &mut Side<'_>, target: &mut Side<'_>, topic: &str) {
    let configs = describe(source, topic).await;
    let changes = configs
        .iter()
        .map(|(name, (value, source, _))| match source {
            1 => (name.as_str(), SET, Some(value.as_str())),
            _ => (name.as_str(), DELETE, None),
        });
    assert_eq!(alter(target, topic, &Vec::from_iter(changes)).await, 0);
    assert_eq!(own(target, topic).await, own(source, topic).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Apache Kafka"]
async fn long_every_topic_config_is_checked_as_in_kafka_and_mirror_maker_can_sync_it() {
    let brokers = Brokers::start();
    let (imprint, _node) = System::imprint(1).await;
    let kafka = System::kafka(&brokers).await;
    let (kafka, imprint) = (
        &mut Side::new(&kafka, "seed", 0, 0),
        &mut Side::new(&imprint, "seed", 0, 0),
    );
    let topic = &kafka.create_topic("t", 1, 1, &[]).await;
    imprint.create_topic("t", 1, 1, &[]).await;

    let defaults = describe(kafka, topic).await;
    let types = |configs: &Configs| {
        Vec::from_iter(
            configs
                .iter()
                .map(|(name, (.., kind))| (name.clone(), *kind)),
        )
    };
    assert_eq!(types(&describe(imprint, topic).await), types(&defaults));
    let mut differences = Vec::new();
    for case in cases(defaults.keys().map(String::as_str)) {
        let (expected, actual) =
            tokio::join!(outcome(kafka, topic, &case), outcome(imprint, topic, &case));
        let (name, _, value) = case[0];
        let is_listed =
            STILL_ACCEPTED.contains(&format!("{name}={}", value.unwrap_or_default()).as_str());
        if (expected != actual) != is_listed {
            differences.push(format!("{case:?}: {expected:?} vs {actual:?}"));
        }
    }
    assert!(differences.is_empty(), "KAFKA vs IMPRINT: {differences:#?}");

    // With no config of its own, with all of them, and with none again.
    sync(kafka, imprint, topic).await;
    for operation in [SET, DELETE] {
        let all = defaults
            .iter()
            .map(|(name, (value, ..))| (name.as_str(), operation, Some(value.as_str())));
        assert_eq!(alter(kafka, topic, &Vec::from_iter(all)).await, 0);
        sync(kafka, imprint, topic).await;
    }
}

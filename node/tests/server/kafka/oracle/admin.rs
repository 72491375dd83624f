//! Topics and their configs, with valid and invalid requests.

use super::{
    requests::{self, APPEND, DELETE, SET, SUBTRACT, TOPIC_RESOURCE, text},
    side::Side,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest,
    alter_configs_request::{AlterConfigsResource, AlterableConfig},
};

const STEPS: usize = 24;

/// The configs that Imprint applies, with values that tools and frameworks set.
const APPLIED: [(&str, &[&str]); 7] = [
    ("cleanup.policy", &["delete", "compact", "compact,delete"]),
    ("max.message.bytes", &["100000", "1048588", "2097152"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("retention.bytes", &["-1", "1073741824"]),
    ("retention.ms", &["-1", "3600000", "604800000"]),
    ("segment.bytes", &["52428800", "1073741824"]),
    ("segment.ms", &["600000", "604800000"]),
];

/// These are only validated, so that a difference leaves both systems in the same state.
const UNUSUAL: [(&str, &str); 20] = [
    ("cleanup.policy", "neither"),
    ("cleanup.policy", "delete, compact"),
    ("cleanup.policy", ""),
    ("compression.type", "zstd"),
    ("compression.type", "zip"),
    ("local.retention.ms", "-2"),
    ("max.message.bytes", "-1"),
    ("max.message.bytes", "10485760"),
    ("max.message.bytes", "2147483647"),
    ("message.format.version", "3.0"),
    ("message.timestamp.type", "Never"),
    ("min.insync.replicas", "2"),
    ("min.insync.replicas", "none"),
    ("no.such.config", "1"),
    ("retention.bytes", "-2"),
    ("retention.ms", "0"),
    ("retention.ms", "9223372036854775807"),
    ("retention.ms", "soon"),
    ("segment.bytes", "100"),
    ("segment.ms", "0"),
];

pub async fn run(side: &mut Side<'_>) {
    side.topics = vec![side.name("a"), side.name("b")];
    for _ in 0..STEPS {
        let topic = side.pick(&side.topics);
        match side.within(0..16) {
            0..3 => create(side, &topic).await,
            3..5 => create_wrongly(side).await,
            5 => _ = side.step("", 1..=5, &requests::delete_topic(&topic)).await,
            6..8 => {
                let request = requests::create_partitions(&topic, side.within(0..5));
                side.step("", 0..=3, &request.with_validate_only(side.one_in(4)))
                    .await;
            }
            8..11 => alter(side, &topic).await,
            11 => replace_configs(side, &topic).await,
            _ => {
                validate_unusual(side, &topic).await;
                continue;
            }
        }
        side.barrier().await;
        describe(side, &topic).await;
    }
}

fn some_configs(side: &Side) -> Vec<(&'static str, &'static str)> {
    let chosen = APPLIED.iter().filter(|_| side.one_in(4));
    chosen
        .map(|(name, values)| (*name, side.pick(values)))
        .collect()
}

async fn create(side: &mut Side<'_>, topic: &str) {
    let new = requests::new_topic(
        topic,
        side.pick(&[-1, 1, 2]),
        side.pick(&[-1, 1]),
        &some_configs(side),
    );
    let request = CreateTopicsRequest::default()
        .with_topics(vec![new])
        .with_validate_only(side.one_in(5));
    side.step("valid", 4..=6, &request).await;
}

async fn create_wrongly(side: &mut Side<'_>) {
    let name = side.name("c");
    let named = |name: &str| vec![requests::new_topic(name, 1, 1, &[])];
    let (case, topics) = match side.within(0..7) {
        0 => (
            "bad-name",
            named(side.pick(&["", ".", "..", "a b", "a/b", "@groups", "é"])),
        ),
        1 => (
            "long-name",
            named(&format!("{name:x<0$}", side.within(249..251usize))),
        ),
        2 => (
            "odd-name",
            named(&format!("{}{name}", side.pick(&["_", "-", ".", "__", "A"]))),
        ),
        3 => (
            "no-partitions",
            vec![requests::new_topic(&name, side.pick(&[0, -2]), 1, &[])],
        ),
        4 => (
            "bad-replication",
            vec![requests::new_topic(&name, 1, side.pick(&[0, -2, 3]), &[])],
        ),
        5 => ("twice", [named(&name), named(&name)].concat()),
        _ => (
            "unknown-config",
            vec![requests::new_topic(&name, 1, 1, &[("no.such.config", "1")])],
        ),
    };
    let request = CreateTopicsRequest::default()
        .with_topics(topics)
        .with_validate_only(true);
    side.step(case, 2..=4, &request).await;
}

async fn alter(side: &mut Side<'_>, topic: &str) {
    let (name, values) = side.pick(&APPLIED);
    let set = (name, SET, Some(side.pick(values)));
    let (case, changes) = match side.within(0..12) {
        0..2 => ("delete", vec![(name, DELETE, None)]),
        2 => (
            "append",
            vec![(
                "cleanup.policy",
                APPEND,
                Some(side.pick(&["compact", "delete"])),
            )],
        ),
        3 => (
            "subtract",
            vec![("cleanup.policy", SUBTRACT, Some("compact"))],
        ),
        4 => (
            "append-to-number",
            vec![("retention.ms", APPEND, Some("1"))],
        ),
        5 => ("twice", vec![set, set]),
        6 => ("null", vec![(name, SET, None)]),
        _ => ("set", vec![set]),
    };
    let validates = side.one_in(6);
    let request = requests::alter_configs(topic, &changes).with_validate_only(validates);
    side.step(case, 0..=1, &request).await;
}

async fn validate_unusual(side: &mut Side<'_>, topic: &str) {
    let (name, value) = side.pick(&UNUSUAL);
    let exists = side
        .ask(12, &requests::metadata(Some(&[topic])))
        .await
        .topics[0]
        .error_code
        == 0;
    let case = format!("{name}={value}");
    if exists {
        let request = requests::alter_configs(topic, &[(name, SET, Some(value))]);
        side.step(&case, 0..=1, &request.with_validate_only(true))
            .await;
    } else {
        let new = requests::new_topic(topic, 1, 1, &[(name, value)]);
        let request = CreateTopicsRequest::default().with_topics(vec![new]);
        side.step(&case, 2..=4, &request.with_validate_only(true))
            .await;
    }
}

async fn replace_configs(side: &mut Side<'_>, topic: &str) {
    let configs = some_configs(side).into_iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configs(configs.collect());
    side.step(
        "",
        0..=2,
        &AlterConfigsRequest::default().with_resources(vec![resource]),
    )
    .await;
}

async fn describe(side: &mut Side<'_>, topic: &str) {
    let applied = APPLIED.map(|(name, _)| name);
    let (case, keys) = if side.one_in(10) {
        ("all", None)
    } else {
        ("applied", Some(&applied[..]))
    };
    side.step(case, 1..=4, &requests::describe_configs(topic, keys))
        .await;
    let (version, mut request) = (
        side.within(0..=12),
        requests::metadata(Some(&[topic, "a b"])),
    );
    if version >= 4 {
        request.allow_auto_topic_creation = side.one_in(2);
    }
    if version >= 8 {
        request.include_topic_authorized_operations = side.one_in(4);
    }
    side.step("", version..=version, &request).await;
}

//! A topic's partitioner. `--partitioner crc32` stands for kcat, and `murmur2` for Kafka's Java client.

use super::*;
use imprint_client::Partitioner;

fn lines(value: &str) -> String {
    String::from_iter((0..60).map(|key| format!("key{key}:{value}\n")))
}

/// How many different pairs of key and partition a topic has.
fn places(live: &Live, topic: &str) -> usize {
    let mut places = live.sorted(&format!(r"consume {topic} -e -f %k@%p\n"));
    places.dedup();
    places.len()
}

fn partitioner(live: &Live, topic: &str) -> Value {
    live.json(&format!("topic describe {topic}"))["settings"]["partitioner"].clone()
}

fn warnings(live: &Live) -> String {
    live.json("cluster health")["warnings"].to_string()
}

#[test]
fn tombstones_follow_the_stored_keys_whichever_hash_placed_them() {
    let live = Live::start(1);
    for (hash, _) in Partitioner::NAMED {
        for start in ["auto", "auto_xxh3"] {
            let topic = format!("{hash}-{start}");
            let settings = format!("--set cleanup.policy=compact --set partitioner={start}");
            live.ok(&format!("topic create {topic} -p 6 {settings}"));
            let produce = format!("produce {topic} -K :");
            live.pipe(&format!("{produce} --partitioner {hash}"), &lines("v"));
            let output = live.run(&format!("{produce} -Z"), &lines(""));
            assert!(status(&output) == 0 && !stderr(&output).contains("warning"));
            assert_eq!(places(&live, &topic), 60, "{topic}");
            assert_eq!(partitioner(&live, &topic), *hash);
        }
    }
    assert_eq!(warnings(&live), "[]");
}

#[test]
fn a_new_topic_takes_murmur2_and_health_names_keys_that_arrive_by_another() {
    let live = Live::start(1);
    live.ok("topic create java kcat older -p 6 --set cleanup.policy=compact");
    live.ok("topic alter older --unset partitioner");
    live.pipe("produce java -k keyless -p 0", "");
    assert_eq!(partitioner(&live, "java"), "auto");
    for (topic, hash) in [("java", "murmur2"), ("kcat", "crc32"), ("older", "xxh3")] {
        live.pipe(&format!("produce {topic} -K :"), &lines("v"));
        let delete = format!("produce {topic} -K : -Z --partitioner {hash}");
        live.pipe(&delete, &lines(""));
    }
    assert_eq!((places(&live, "java"), places(&live, "older")), (60, 60));
    let said = warnings(&live);
    let named = "topic kcat (murmur2 and crc32): keys arrive by two partitioners";
    assert!(said.contains(named), "{said}");
    live.ok("topic delete kcat -y");
    assert_eq!(warnings(&live), "[]");
}

#[test]
fn a_few_keys_of_another_hash_stop_tombstones_and_a_change_of_partitioner() {
    let live = Live::start(1);
    live.ok("topic create t -p 6 --set cleanup.policy=compact");
    live.pipe("produce t -K :", &lines("v"));
    let few = String::from_iter((0..8).map(|key| format!("other{key}:v\n")));
    live.pipe("produce t -K : --partitioner crc32", &few);
    let tombstone = live.run("produce t -K : -Z", "other1:\n");
    assert_reports(&tombstone, 1, "use --partitioner crc32");
    assert!(warnings(&live).contains("topic t (murmur2 and crc32)"));
    live.ok("topic alter t --set partitioner=crc32 --move-keys");
    let back = live.run("topic alter t --set partitioner=murmur2", "");
    assert_reports(&back, 1, "--move-keys");
}

#[test]
fn a_compacted_topic_whose_keys_fit_no_hash_takes_a_key_only_if_told_how() {
    let live = Live::start(1);
    live.ok("topic create t -p 3 --set cleanup.policy=compact");
    live.pipe("produce t -K : -p 2", &lines("v"));
    for flags in ["", " --transactional-id x"] {
        let refused = live.run(&format!("produce t -K : -Z{flags}"), &lines(""));
        let said = stderr(&refused);
        assert_ne!(status(&refused), 0, "{said}");
        assert!(said.contains("no known hash placed the keys"), "{said}");
    }
    assert_eq!(live.sorted(r"consume t -e -f %k\n").len(), 60);
    live.pipe("produce t -K : -Z --partitioner murmur2", "key1:\n");
    live.ok("topic alter t --set partitioner=crc32 --move-keys");
    live.pipe("produce t -K :", "key1:v\n");
    let tombstone = live.run("produce t -K : -Z", "key2:\n");
    assert_reports(&tombstone, 1, "accept that with --partitioner crc32");
}

#[test]
fn a_running_producer_follows_the_keys_that_came_before_its_first() {
    let live = Live::start(1);
    live.ok("topic create t -p 6");
    let _runtime = live.runtime.enter();
    let client = imprint_client::Client::connect(&[&live.server], Default::default()).unwrap();
    let producer = client.producer("t", Default::default());
    let producer = live.runtime.block_on(producer).unwrap();
    live.pipe("produce t -K : --partitioner crc32", &lines("v"));
    live.runtime.block_on(async {
        for key in (0..60).map(|key| format!("key{key}")) {
            let tombstone = imprint_client::NewMessage::tombstone(key.as_bytes());
            drop(producer.send(tombstone).await.unwrap());
        }
        producer.close().await.unwrap();
    });
    assert_eq!(places(&live, "t"), 60);
}

#[test]
fn the_dead_letters_of_queues_and_groups_go_where_their_topic_has_their_keys() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.ok("topic create dead -p 6");
    live.pipe("produce dead -K : --partitioner crc32", &lines("v"));
    let jobs = String::from_iter((0..8).map(|key| format!("key{key}:broken\n")));
    live.pipe("produce t -K :", &jobs);
    live.ok("group configure q --dead-letter dead");
    live.shell("imprint consume t --queue q -e --exec 'exit 65'");
    live.ok("consume t -g g -e --max-deliveries 1 --dead-letter dead --exec false");
    live.ok("consume dead -n 76");
    assert_eq!(places(&live, "dead"), 60);
}

/// Writes `key-N` for each of these numbers to the partition, of three, that `place` chooses.
fn write_by_hand(
    live: &Live,
    topic: &str,
    numbers: std::ops::Range<u32>,
    place: impl Fn(&[u8]) -> u32,
) {
    for partition in 0..3 {
        let keys = numbers.clone().map(|number| format!("key-{number}"));
        let lines = String::from_iter(
            keys.filter(|key| place(key.as_bytes()) == partition)
                .map(|key| key + ":value\n"),
        );
        live.pipe(&format!("produce {topic} -K : -p {partition}"), &lines);
    }
}

/// As Sarama's `hashPartitioner`.
fn sarama(key: &[u8]) -> u32 {
    let hash = key.iter().fold(2_166_136_261_u32, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(16_777_619)
    });
    (hash.cast_signed() % 3).unsigned_abs()
}

fn keyed(numbers: std::ops::Range<u32>, value: &str) -> String {
    numbers
        .map(|number| format!("key-{number}:{value}\n"))
        .collect()
}

#[test]
fn a_test_message_does_not_part_later_keys_from_those_of_another_client() {
    let live = Live::start(1);
    live.ok("topic create t -p 3");
    live.pipe("produce t -K :", "test:message\n");
    live.pipe("produce t -K : --partitioner crc32", &keyed(0..60, "first"));
    assert_reports(
        &live.run("produce t -K :", &keyed(0..60, "second")),
        1,
        "--partitioner crc32",
    );
    assert_eq!(live.sorted("consume t -e").len(), 61);
}

#[test]
fn keys_that_sarama_or_no_known_hash_has_placed_are_noticed() {
    let live = Live::start(1);
    live.ok("topic create own mixed strange -p 3 --set cleanup_policy=compact");
    write_by_hand(&live, "own", 0..60, sarama);
    live.pipe("produce own -K : --tombstones", &keyed(0..60, ""));
    assert_eq!(partitioner(&live, "own"), "fnv1a");

    let by_last_byte = |key: &[u8]| u32::from(key[key.len() - 1]) % 3;
    for (topic, place, second) in [
        ("mixed", sarama as fn(&[u8]) -> u32, "fnv1a"),
        ("strange", by_last_byte, "other"),
    ] {
        live.pipe(&format!("produce {topic} -K :"), &keyed(0..60, "value"));
        write_by_hand(&live, topic, 0..60, place);
        assert!(
            warnings(&live).contains(&format!("{topic} (murmur2 and {second})")),
            "{}",
            warnings(&live)
        );
        assert_reports(
            &live.run(
                &format!("produce {topic} -K : --tombstones"),
                &keyed(0..60, ""),
            ),
            1,
            "supersedes nothing",
        );
    }
}

#[test]
fn health_says_that_order_is_lost_only_of_a_key_in_two_partitions() {
    let live = Live::start(1);
    live.ok("topic create t -p 3");
    live.pipe("produce t -K :", &keyed(0..60, "value"));
    live.pipe(
        "produce t -K : --partitioner crc32",
        &keyed(60..120, "value"),
    );
    let said = warnings(&live);
    assert!(
        said.contains("two partitioners") && !said.contains("order is lost"),
        "{said}"
    );
    live.pipe("produce t -K : --partitioner crc32", &keyed(0..20, "value"));
    assert!(warnings(&live).contains("order is lost"));
}

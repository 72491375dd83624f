//! The outcomes in the audit log.

use super::serve::{Served, loopback, until_logged};
use super::*;
use imprint_corpus::eventually;
use imprint_node_server::dev;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetDeleteRequest, RequestHeader, TopicName,
};
use kafka_protocol::protocol::{Encodable, Request};
use std::net::TcpStream;

/// Commits an offset of `t/0` for the group `g`, without being a member. Returns whether that succeeded.
fn commit(kafka: &mut TcpStream, offset: i64) -> bool {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName("t".into()))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_topics(vec![topic]);
    succeeds(kafka, 2, &request)
}

/// Deletes the offset of `t/0` of the group `g`. Returns whether that succeeded.
fn delete_offset(kafka: &mut TcpStream) -> bool {
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(TopicName("t".into()))
        .with_partitions(vec![Default::default()]);
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_topics(vec![topic]);
    succeeds(kafka, 0, &request)
}

/// For a request whose response ends with its partition's error code.
fn succeeds<R: Request>(kafka: &mut TcpStream, version: i16, request: &R) -> bool {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version);
    let mut bytes = Vec::new();
    header.encode(&mut bytes, 1).unwrap();
    request.encode(&mut bytes, version).unwrap();
    let mut length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    kafka.write_all(&[&length[..], &bytes].concat()).unwrap();
    kafka.read_exact(&mut length).unwrap();
    bytes.resize(u32::from_be_bytes(length) as usize, 0);
    kafka.read_exact(&mut bytes).unwrap();
    bytes.ends_with(&[0, 0])
}

#[test]
fn failed_partitions_and_resets_by_kafka_tools_are_audited() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let kafka = loopback(dev::ports(1, true).unwrap()[0].client);
    let mut serve = imprint(&["serve", "--set", &format!("kafka.listeners={kafka}")]);
    let node = Served::start(serve.stderr(log.reopen().unwrap()));
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, "a\n").unwrap();
    for line in [
        "topic create t -p 2",
        &format!("produce t -p 0 --file {}", input.path().display()),
        "group seek g t --to 1 -y",
        "group reset q t --to 9 -y",
        "topic trim t --before 1 -y",
    ] {
        node.run(line);
    }
    let [mut consumer, mut tool] = [(); 2].map(|()| TcpStream::connect(&kafka).unwrap());
    eventually!(blocking, "a commit", commit(&mut consumer, 71));
    assert!(commit(&mut consumer, 72) && commit(&mut tool, 73));
    until_logged(log.path(), "(\"t\", 0, 73)");
    let mut member = imprint(&["consume", "t", "--group", "g"]);
    member.args(["--server", &loopback(node.ports.client)]);
    let mut member = member.stdout(Stdio::null()).spawn().unwrap();
    eventually!(blocking, "a refusal", !delete_offset(&mut tool));
    member.kill().unwrap();
    member.wait().unwrap();
    until_logged(log.path(), "PARTITION_OWNED");

    let log = std::fs::read_to_string(&log).unwrap();
    for (action, outcome) in [
        ("SeekGroup {", "PARTLY_FAILED"),
        ("ResetQueue {", "OFFSET_OUT_OF_RANGE"),
        ("TrimTopic {", "PARTLY_FAILED"),
        (
            "OffsetCommit { group: \"g\", offsets: [(\"t\", 0, 71)]",
            "OK",
        ),
        ("(\"t\", 0, 73)", "OK"),
        ("DeleteOffsets {", "PARTITION_OWNED"),
    ] {
        let last = log.lines().rfind(|line| line.contains(action));
        assert!(
            last.is_some_and(|line| line.contains(&format!("outcome={outcome:?}"))),
            "{action}: {log}"
        );
    }
    assert!(!log.contains("(\"t\", 0, 72)"), "{log}");
}

#[test]
fn a_line_has_what_changed_and_what_was_accepted_or_refused() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let kafka = loopback(dev::ports(1, true).unwrap()[0].client);
    let mut serve = imprint(&["serve", "--set", &format!("kafka.listeners={kafka}")]);
    let node = Served::start(serve.stderr(log.reopen().unwrap()));
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, "a\nb\nc\n").unwrap();
    for line in [
        "topic create t --set retention_ms=1d",
        "topic create dead",
        &format!("produce t --file {}", input.path().display()),
        "group seek g t --to 1 -y",
        "group seek g t --to 3 -y",
        "group seek gone t --to 2 -y",
        "group delete gone -y",
        "group configure q --dead-letter dead",
        "topic delete dead -y",
        "topic alter t --set retention_ms=2d",
        "user create ann",
    ] {
        let mut command = imprint(&Vec::from_iter(line.split(' ')));
        let command = command.env("IMPRINT_NEW_PASSWORD", "correct horse");
        command
            .env("IMPRINT_SERVER", loopback(node.ports.client))
            .output()
            .unwrap();
    }
    let mut kafka = TcpStream::connect(&kafka).unwrap();
    eventually!(blocking, "the offset is committed", commit(&mut kafka, 2));
    for fields in [
        r#"action="SeekGroup" subject="group g" before=["t/0=1"] after=["t/0=3"] accepted="skips-messages""#,
        r#"action="DeleteGroup" subject="group gone" before=["t/0=2"]"#,
        r#"accepted="deletes-topic" refused="loses-dead-letters""#,
        r#"action="UpdateTopic" subject="topic t" before=["retention_ms=86400000"] after=["retention_ms=172800000"]"#,
        r#"action="CreateUser" subject="user ann" after=["password of ann=set", "user=ann"]"#,
        r#"action="OffsetCommit" subject="group g" before=["t/0=3"] after=["t/0=2"] accepted="repeats-messages""#,
    ] {
        until_logged(log.path(), fields);
    }
    assert!(!std::fs::read_to_string(&log).unwrap().contains("horse"));
}

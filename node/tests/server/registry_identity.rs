//! Which id a request gets from the schema registry, and the details that Confluent's clients rely on.

use crate::{
    kafka::Broker,
    registry::{LISTEN, call, code, expect, record},
};
use serde_json::{Value, json};

const NONE: Value = Value::Null;

fn message(body: &str) -> Value {
    json!({ "schemaType": "PROTOBUF", "schema": format!("syntax = \"proto3\"; message M {{ {body} }}") })
}

fn with(mut body: Value, field: &str, value: impl Into<Value>) -> Value {
    body[field] = value.into();
    body
}

fn id(id: u32) -> Value {
    json!({ "id": id })
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_count_messages_differently_get_different_ids() {
    let broker = Broker::start_with(3, &[LISTEN]).await;
    let folded = message("map<bool, bool> tags = 1; message Credit {}");
    let spelled_out = message(
        "repeated TagsEntry tags = 1; message TagsEntry { option map_entry = true; bool key = 1; bool value = 2; } message Credit {}",
    );
    let (register, normalize) = (
        "POST /subjects/s/versions",
        "POST /subjects/s/versions?normalize=true",
    );
    expect(
        &broker,
        [
            (register, spelled_out.clone(), id(1)),
            ("POST /subjects/s", folded.clone(), code(40403)),
            (
                "POST /subjects/s?normalize=true",
                spelled_out.clone(),
                code(40403),
            ),
            (normalize, spelled_out.clone(), id(2)),
            (register, folded.clone(), id(2)),
            (register, spelled_out, id(1)),
        ],
    )
    .await;
    for number in [1, 2] {
        let served = call(
            &broker,
            &format!("GET /schemas/ids/{number}?format=serialized"),
            NONE,
        )
        .await;
        let descriptor = with(folded.clone(), "schema", served["schema"].clone());
        expect(
            &broker,
            [register, normalize].map(|line| (line, descriptor.clone(), id(number))),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_schemas_stay_apart_and_a_request_finds_the_closest() {
    let broker = Broker::start_with(1, &[LISTEN]).await;
    let (a, b, oneof) = ("bool a = 1;", "bool b = 2;", "oneof o { bool c = 3; }");
    let stored = |parts: [&str; 3], id| with(message(&parts.concat()), "id", id);
    let spaced = |parts: [&str; 3]| message(&parts.join(" "));
    let (register, normalize) = (
        "POST /subjects/s/versions",
        "POST /subjects/s/versions?normalize=true",
    );
    expect(
        &broker,
        [
            (
                "PUT /mode",
                json!({ "mode": "IMPORT" }),
                json!({ "mode": "IMPORT" }),
            ),
            (register, stored([oneof, a, b], 1), id(1)),
            (register, stored([a, b, oneof], 2), id(2)),
            (register, spaced([oneof, a, b]), id(1)),
            (normalize, spaced([oneof, a, b]), id(1)),
            (register, spaced([a, oneof, b]), id(2)),
            ("POST /subjects/s", spaced([b, a, oneof]), code(40403)),
            (normalize, spaced([b, a, oneof]), id(2)),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn references_versions_and_modes_follow_confluents_rules() {
    let broker = Broker::start_with(1, &[LISTEN]).await;
    let money = json!({ "type": "fixed", "name": "Money", "size": 8 });
    let order = |kind: &Value| record("Order", json!([{ "name": "total", "type": kind }]));
    let referring = with(
        order(&"Money".into()),
        "references",
        json!([{ "name": "Money", "subject": "money", "version": 1 }]),
    );
    let (register, import) = ("POST /subjects/s/versions", json!({ "mode": "IMPORT" }));
    expect(
        &broker,
        [
            (
                "POST /subjects/money/versions",
                json!({ "schema": money.to_string() }),
                id(1),
            ),
            (register, with(referring.clone(), "version", 2), code(42201)),
            (register, with(referring.clone(), "version", 1), id(2)),
            ("POST /subjects/s", order(&money), id(2)),
            (register, order(&money), id(2)),
            ("GET /schemas/ids/2?format=resolved", NONE, order(&money)),
            (
                "GET /schemas/ids/1",
                NONE,
                json!({ "id": 1, "subject": null, "maxId": null }),
            ),
            (
                "GET /schemas/ids/1?subject=money&fetchMaxId=true",
                NONE,
                json!({ "subject": "money", "version": 1, "maxId": 2 }),
            ),
            ("PUT /mode", import.clone(), code(42205)),
            ("PUT /mode/s?force=true", import.clone(), import),
            (
                "DELETE /mode/:.:?recursive=true",
                NONE,
                json!({ "mode": "READWRITE" }),
            ),
            ("GET /mode/s", NONE, code(40409)),
            ("DELETE /subjects/s", NONE, json!([1])),
            (
                "GET /subjects/money/versions/1/referencedby?deleted=true",
                NONE,
                json!([2]),
            ),
            ("DELETE /subjects/money", NONE, json!([1])),
            (register, referring, code(42201)),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_concurrent_incompatible_schemas_each_subject_takes_one() {
    let broker = Broker::start_with(1, &[LISTEN]).await;
    let register = async |at: u32| {
        let line = format!("POST /subjects/s{}/versions", at % 4);
        call(&broker, &line, record(&format!("R{at}"), json!([]))).await
    };
    let all = futures_util::future::join_all((0..20).map(register)).await;
    let count = |field: &str, value: u32| all.iter().filter(|one| one[field] == value).count();
    assert_eq!(
        (count("version", 1), count("error_code", 40901)),
        (4, 16),
        "{all:?}"
    );
}

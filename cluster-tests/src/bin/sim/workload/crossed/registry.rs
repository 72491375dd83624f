//! Registers schemas that are all different.

use imprint_client::{ClientError, v1};

use crate::workload::Actor;

pub(super) async fn register_all(actor: &Actor) {
    while actor.next_turn(1..300).await {
        _ = register(actor).await;
    }
}

async fn register(actor: &Actor) -> Result<(), ClientError> {
    let (number, give_ups) = (actor.rng.within(0..u64::MAX), actor.ledger().give_ups);
    let text = format!(r#"{{"type":"int","note":"{number}"}}"#);
    let request = v1::RegisterSchemaRequest {
        subject: number.to_string(),
        schema: Some(v1::Schema {
            text: text.clone(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let id = actor
        .client
        .schemas()
        .register(request)
        .await?
        .version
        .unwrap_or_default()
        .id;
    let mut ledger = actor.ledger();
    ledger.add_schema(id, &text);
    if ledger.give_ups == give_ups {
        ledger.kept_schemas.push(id);
    }
    Ok(())
}

/// The registry takes a new schema, and has all that were not announced as lost.
pub(super) async fn audit(actor: &Actor) {
    actor
        .until_served("a new schema", async || register(actor).await)
        .await;
    let kept = actor.ledger().kept_schemas.clone();
    for id in kept {
        let get = async || {
            actor
                .client
                .schemas()
                .get(v1::GetSchemaRequest {
                    id,
                    ..Default::default()
                })
                .await
        };
        let found = actor.until_served(&format!("schema {id}"), get).await;
        actor
            .ledger()
            .add_schema(id, &found.schema.unwrap_or_default().text);
    }
}

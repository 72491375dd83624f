//! SCRAM credentials and quotas of a user that belongs to the seed.

use super::{requests::text, side::Side};
use kafka_protocol::messages::{
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
    describe_client_quotas_request::ComponentData,
    describe_user_scram_credentials_request::UserName,
    *,
};

const RATES: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];

pub async fn run(side: &mut Side<'_>) {
    let user = side.name("u");
    for _ in 0..3 {
        let mut credentials = AlterUserScramCredentialsRequest::default();
        for _ in 0..side.pick(&[1, 1, 1, 2]) {
            let mechanism = side.pick(&[1, 1, 1, 2, 2, 2, 0]);
            match side.one_in(3) {
                true => credentials.deletions.push(deletion(&user, mechanism)),
                false => credentials.upsertions.push(upsertion(
                    &user,
                    mechanism,
                    side.pick(&[4096, 8192, 16_384, 4095, 16_385]),
                )),
            }
        }
        side.step("", 0..=0, &credentials).await;

        let (case, key) = match side.within(0..8) {
            0 => ("unknown", "unknown_rate"),
            1 => ("not-enforced", "controller_mutation_rate"),
            _ => ("", side.pick(&RATES)),
        };
        let value = side.pick(&[Some(1000.0), Some(5e9), None, Some(0.0), Some(1.5)]);
        // Imprint stores none of Kafka's other quotas.
        let quota =
            set_quota(&user, key, value).with_validate_only(!case.is_empty() || side.one_in(5));
        side.step(case, 0..=1, &quota).await;

        side.barrier().await;
        side.barrier().await;
        let names = vec![UserName::default().with_name(text(&user)); side.pick(&[1, 1, 1, 2])];
        let request = DescribeUserScramCredentialsRequest::default().with_users(Some(names));
        let mut described = side.ask(0, &request).await;
        for result in &mut described.results {
            result.credential_infos.sort_by_key(|info| info.mechanism);
        }
        side.record("", 0, &request, &described);

        let mut request = quotas_of(&user);
        request.components[0].match_type = side.pick(&[0, 0, 0, 1, 3]);
        request.components[0].entity_type = side
            .pick(&["user", "user", "user", "client-id", "other"])
            .into();
        let mut described = side.ask(1, &request).await;
        for entry in described.entries.iter_mut().flatten() {
            entry.values.sort_by(|a, b| a.key.cmp(&b.key));
        }
        side.record("", 1, &request, &described);
    }
}

/// Each call once, without effect, for its rights.
pub async fn try_as_user(side: &mut Side<'_>, case: &str) {
    let user = side.name("absent");
    let name = UserName::default().with_name(text(&user));
    side.step(
        case,
        0..=0,
        &DescribeUserScramCredentialsRequest::default().with_users(Some(vec![name])),
    )
    .await;
    side.step(
        case,
        0..=0,
        &AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion(&user, 1)]),
    )
    .await;
    side.step(case, 0..=1, &quotas_of(&user)).await;
    side.step(
        case,
        0..=1,
        &set_quota(&user, RATES[0], Some(1.0)).with_validate_only(true),
    )
    .await;
}

fn deletion(user: &str, mechanism: i8) -> ScramCredentialDeletion {
    ScramCredentialDeletion::default()
        .with_name(text(user))
        .with_mechanism(mechanism)
}

fn upsertion(user: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(mechanism)
        .with_iterations(iterations)
        .with_salt("salt".into())
        .with_salted_password(vec![7; if mechanism == 1 { 32 } else { 64 }].into())
}

/// `None` removes it.
fn set_quota(user: &str, key: &str, value: Option<f64>) -> AlterClientQuotasRequest {
    let entity = EntityData::default()
        .with_entity_type("user".into())
        .with_entity_name(Some(text(user)));
    let op = OpData::default()
        .with_key(text(key))
        .with_value(value.unwrap_or_default())
        .with_remove(value.is_none());
    let entry = EntryData::default()
        .with_entity(vec![entity])
        .with_ops(vec![op]);
    AlterClientQuotasRequest::default().with_entries(vec![entry])
}

fn quotas_of(user: &str) -> DescribeClientQuotasRequest {
    let component = ComponentData::default()
        .with_entity_type("user".into())
        .with_match(Some(text(user)));
    DescribeClientQuotasRequest::default().with_components(vec![component])
}

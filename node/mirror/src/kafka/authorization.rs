//! Names the broker settings that give access besides the ACL bindings, since copied bindings do not carry them.

use super::{KafkaSource, check, failed};
use crate::source::SourceError;
use futures_util::future::join_all;
use kafka_protocol::messages::{
    DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

const BROKER_RESOURCE: i8 = 4;
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_NOTES: usize = 20;
const MAX_VALUE_CHARS: usize = 200;

const RENAMES: &str =
    "the ACLs may name users otherwise than their logins do here, so check their principals";
/// Each setting, the values with which it gives no access, and what follows from any other.
const SETTINGS: [(&str, &[&str], &str); 7] = [
    (
        "allow.everyone.if.no.acl.found",
        &["false"],
        "if it is true, everyone may use a resource that has no ACL; here nobody may, so grant those rights",
    ),
    (
        "super.users",
        &[""],
        "those users need no ACL there, so grant their rights here",
    ),
    ("ssl.principal.mapping.rules", &["DEFAULT"], RENAMES),
    (
        "sasl.kerberos.principal.to.local.rules",
        &["DEFAULT"],
        RENAMES,
    ),
    ("sasl.oauthbearer.sub.claim.name", &["sub"], RENAMES),
    (
        "principal.builder.class",
        &["org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"],
        RENAMES,
    ),
    (
        AUTHORIZER,
        &[
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "kafka.security.authorizer.AclAuthorizer",
            "kafka.security.auth.SimpleAclAuthorizer",
        ],
        "it may allow more than the ACLs say, so grant those rights here",
    ),
];
const AUTHORIZER: &str = "authorizer.class.name";

/// Asks every broker, since each has its own file of settings.
pub(super) async fn notes(source: &KafkaSource) -> Vec<String> {
    let cluster = match source.cluster(None).await {
        Ok(cluster) => cluster,
        Err(error) => return vec![unreadable(&error)],
    };
    let ask = async |(id, address): (&i32, &String)| {
        let answer = timeout(BROKER_TIMEOUT, notes_of(source, *id, address)).await;
        let answer = answer.unwrap_or_else(|_| Err(failed("it has not answered in time")));
        answer.map_err(|error| failed(format_args!("broker {id}: {error}")))
    };
    let answers = join_all(cluster.brokers.iter().map(ask)).await;
    let failure = answers.iter().find_map(|answer| answer.as_ref().err());
    let failure = failure.map(unreadable);
    let notes = BTreeSet::from_iter(answers.into_iter().flatten().flatten());
    failure.into_iter().chain(notes).take(MAX_NOTES).collect()
}

fn unreadable(error: &SourceError) -> String {
    format!(
        "the source's allow.everyone.if.no.acl.found, super.users and principal mappings can't be read ({error}); \
         that needs DescribeConfigs on the cluster, or look them up there: what they allow is not copied"
    )
}

async fn notes_of(
    source: &KafkaSource,
    id: i32,
    address: &str,
) -> Result<Vec<String>, SourceError> {
    let broker = DescribeConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(id.to_string().into())
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![broker]);
    let response = source.pool(address).call(|_| request.clone()).await?;
    let result = response.results.first();
    let result = result.ok_or_else(|| failed("its answer is empty"))?;
    check(result.error_code, result.error_message.as_ref())?;
    let configs = &result.configs;
    if !configs.iter().any(|config| &*config.name == AUTHORIZER) {
        return Err(failed("it hides its settings"));
    }
    let notes = configs.iter().filter_map(|config| {
        // A setting that the broker itself does not define counts as sensitive, and is listed only if it is set.
        let value = config.value.as_deref();
        let value = value.or((!config.is_sensitive).then_some(""));
        note(&config.name, value)
    });
    Ok(notes.collect())
}

/// `value` is `None` if Kafka hides it. A listener's own setting has a prefix.
fn note(name: &str, value: Option<&str>) -> Option<String> {
    let (_, harmless, effect) = SETTINGS.iter().find(|(known, ..)| {
        name == *known || (name.starts_with("listener.name.") && name.ends_with(known))
    })?;
    Some(match value.map(str::trim) {
        Some("") if name == AUTHORIZER => {
            "the source has no authorizer, so everyone may do everything there; with auth.required, grant each right here".to_owned()
        }
        Some(value) if value.is_empty() || harmless.contains(&value) => return None,
        Some(value) => format!("the source has {name:.MAX_VALUE_CHARS$}={value:.MAX_VALUE_CHARS$}: {effect}"),
        None => format!("the source sets {name:.MAX_VALUE_CHARS$}, and hides its value: {effect}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_may_give_access_are_named() {
        let (everyone, rules) = (SETTINGS[0].0, "ssl.principal.mapping.rules");
        let of_listener = format!("listener.name.ssl.{rules}");
        for (name, value, says) in [
            (everyone, None, Some("hides its value")),
            (everyone, Some("true"), Some("found=true")),
            (everyone, Some("false"), None),
            (rules, Some("DEFAULT"), None),
            (&of_listener, Some("RULE:^.*$/a/"), Some("=RULE:^.*$/a/")),
            ("principal.builder.class", Some(""), None),
            (AUTHORIZER, Some(""), Some("no authorizer")),
            (AUTHORIZER, Some("com.example.Opa"), Some("allow more")),
            ("ssl.key.password", None, None),
        ] {
            let note = note(name, value);
            assert_eq!(note.is_some(), says.is_some(), "{name}: {note:?}");
            assert!(note.unwrap_or_default().contains(says.unwrap_or_default()));
        }
    }
}

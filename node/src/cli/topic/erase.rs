//! `imprint topic erase` and `imprint topic erasures`.

use crate::cli::confirm::Confirmation;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, ExitStatus, several};
use crate::cli::output::{self, or_dash, say, table};
use crate::cli::plan;
use crate::cli::progress::Progress;
use crate::cli::schema::Registry;
use crate::cli::time::format_micros;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::{ArgGroup, Args};
use imprint_client::Code;
use imprint_client::v1::{self, ErasureState, Figure, change::Kind};
use imprint_node_base::support::{btree, figure, suggest::suggest};
use imprint_node_state::schema_codecs::{Codec, Part, request_for_latest};
use serde_json::{Value, json};
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(250);
/// The sets of default fields double with each field.
const MAX_SHORTENED: usize = 1 << 10;

/// `imprint topic erase`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").args(["key", "key_base64"]).required(true)))]
pub struct EraseArgs {
    /// Names
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// The key, as text, or as `consume --decode` shows it if it has a schema
    #[arg(long, short = 'k', value_name = "KEY", allow_hyphen_values = true)]
    key: Option<String>,
    /// The key's bytes as they are stored
    #[arg(long, value_name = "BASE64")]
    key_base64: Option<String>,
    /// The subject that has the key's schemas [default: NAME-key, if it exists]
    #[arg(long, value_name = "SUBJECT", requires = "key")]
    key_subject: Option<String>,
    /// With a Protobuf schema: the key's message type [default: the first]
    #[arg(long, value_name = "NAME", requires = "key")]
    key_message: Option<String>,
    /// Wait until every node and the bucket have confirmed it
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// `imprint topic erasures`.
#[derive(Debug, Args)]
pub struct ErasuresArgs {
    /// Name
    name: String,
    /// Show only this erasure, with the copies that it cannot reach
    #[arg(long, value_name = "N")]
    id: Option<u64>,
    /// Wait until it is done
    #[arg(long, requires = "id")]
    wait: bool,
}

/// Each field within `value`, as the JSON pointer to its object and its name.
fn fields_of(value: &Value, pointer: &str) -> Vec<(String, String)> {
    let within = |step: &str, inner| {
        fields_of(
            inner,
            &format!("{pointer}/{}", step.replace('~', "~0").replace('/', "~1")),
        )
    };
    match value {
        Value::Object(all) => {
            let own = all.keys().map(|name| (pointer.to_owned(), name.clone()));
            own.chain(all.iter().flat_map(|(name, inner)| within(name, inner)))
                .collect()
        }
        Value::Array(all) => (0u32..)
            .zip(all)
            .flat_map(|(index, inner)| within(&index.to_string(), inner))
            .collect(),
        _ => Vec::new(),
    }
}

/// The key without each set of the fields that have their default, which an older schema may lack.
fn without_defaults(key: &str, is_same_key: impl Fn(&str) -> bool) -> Vec<String> {
    let Ok(whole) = serde_json::from_str::<Value>(key) else {
        return Vec::new();
    };
    let without = |value: &Value, (object, name): &(String, String)| {
        let mut fewer = value.clone();
        fewer.pointer_mut(object)?.as_object_mut()?.remove(name)?;
        Some(fewer)
    };
    let mut defaults = fields_of(&whole, "");
    defaults.retain(|field| {
        without(&whole, field).is_some_and(|fewer| is_same_key(&fewer.to_string()))
    });
    let mut all = vec![whole];
    for field in &defaults {
        // Beyond the limit, only the shortest one gets shorter.
        let from = if all.len() < MAX_SHORTENED {
            0
        } else {
            all.len() - 1
        };
        all.extend(Vec::from_iter(
            all[from..].iter().filter_map(|value| without(value, field)),
        ));
    }
    all.iter().skip(1).map(Value::to_string).collect()
}

/// The key in each version of the topic's key subject, with the schema's id before it and without, as when a header has that.
async fn encoded(
    context: &Context,
    args: &EraseArgs,
    topic: &str,
    key: &str,
) -> Result<Vec<Bytes>, CliError> {
    let subject = args
        .key_subject
        .clone()
        .unwrap_or_else(|| format!("{topic}-key"));
    let request = v1::ListSubjectsRequest {
        subject: Some(subject.clone()),
        ..Default::default()
    };
    let subjects = match context.client.schemas().list(request).await {
        // The cluster refuses text where all keys have a schema.
        Err(error)
            if args.key_subject.is_none()
                && matches!(error.code(), Code::PermissionDenied | Code::NotFound) =>
        {
            Vec::new()
        }
        listed => listed?.subjects,
    };
    let registry = Registry::Own(context.client.clone());
    let (mut forms, mut refusal) = (
        Vec::new(),
        args.key_subject
            .as_ref()
            .map(|_| "it has no schema".to_owned()),
    );
    let mut codecs = Vec::new();
    for version in subjects.iter().flat_map(|one| &one.versions) {
        let request = v1::GetSchemaRequest {
            version: version.version,
            deleted: true,
            ..request_for_latest(&subject)
        };
        codecs.push(Box::pin(registry.codec(request)).await?);
    }
    let encode = |codec: &Codec, json: &str| {
        codec.encode(Part::Key, args.key_message.as_deref(), json.as_bytes())
    };
    let mut texts = vec![Value::from(key).to_string(), key.to_owned()];
    texts.extend(without_defaults(key, |json| {
        codecs.iter().any(|codec| {
            encode(codec, json)
                .is_ok_and(|bytes| encode(codec, key).is_ok_and(|whole| whole == bytes))
        })
    }));
    for codec in &codecs {
        for json in &texts {
            match encode(codec, json) {
                Ok(framed) => {
                    forms.extend(
                        codec
                            .body_of(&framed)
                            .filter(|body| !body.is_empty())
                            .map(Bytes::copy_from_slice),
                    );
                    forms.push(framed.into());
                }
                Err(failure) => refusal = Some(failure.message),
            }
        }
    }
    forms.sort();
    forms.dedup();
    match refusal.filter(|_| forms.is_empty()) {
        Some(why) => Err(CliError::Usage(format!(
            "subject {subject:?} cannot encode the key: {why}; --key-base64 takes its bytes"
        ))),
        None => Ok(forms),
    }
}

async fn request(
    context: &Context,
    args: &EraseArgs,
    topic: &str,
) -> Result<v1::EraseKeyRequest, CliError> {
    let mut request = v1::EraseKeyRequest {
        topic: topic.to_owned(),
        ..Default::default()
    };
    let key = match (&args.key, &args.key_base64) {
        (Some(text), _) => {
            if !text.is_empty() {
                request.forms = encoded(context, args, topic, text).await?;
                request.is_text = request.forms.is_empty();
            }
            text.clone().into_bytes()
        }
        (None, base64) => STANDARD
            .decode(base64.as_deref().unwrap_or_default())
            .map_err(|error| CliError::Usage(format!("--key-base64: {error}")))?,
    };
    request.forms.extend(key.is_empty().then(Bytes::new));
    Ok(v1::EraseKeyRequest {
        key: key.into(),
        ..request
    })
}

pub(super) async fn erase(context: &Context, args: EraseArgs) -> Result<(), CliError> {
    let (mut requests, names) = (Vec::new(), &args.names);
    for name in names {
        requests.push(request(context, &args, name).await?);
    }
    let changes = || requests.iter().cloned().map(Kind::EraseKey);
    if args.confirmation.dry_run {
        return plan::dry_run(
            context,
            names.iter().cloned().zip(changes()).collect(),
            false,
        )
        .await;
    }
    let mut results = Vec::new();
    if args.confirmation.yes {
        for request in &requests {
            let begun = context.admin().erase(request.clone()).await;
            results.push(
                begun
                    .inspect(|it| super::warn(&it.warnings))
                    .map(|it| it.erasure),
            );
        }
    } else {
        context.need_terminal(&format!(
            "Erase all messages of this key from {}?",
            names.join(", ")
        ))?;
        let confirmed =
            plan::ask_about_each(context, changes().collect(), "Erase the key from").await?;
        results.extend(confirmed.into_iter().map(|one| one.map(|it| it.erasure)));
    }
    let (mut erasures, mut failures) = (Vec::new(), Vec::new());
    for (name, result) in names.iter().zip(results) {
        match result.map(Option::unwrap_or_default) {
            Ok(erasure) => {
                if erasure.found.and_then(Figure::if_exact) == Some(0) {
                    say(&format!("warning: topic {name} has no message of this key"));
                }
                let follow = suggest("topic erasures").arg(name);
                let follow = follow.flag("--id", erasure.id).switch("--wait");
                say(&format!(
                    "the erasure goes on by itself; `{follow}` waits for it"
                ));
                erasures.push(erasure);
            }
            Err(error) => failures.push((name.clone(), error.into())),
        }
    }
    for erasure in erasures.iter_mut().filter(|_| args.wait) {
        *erasure = wait(context, erasure.clone()).await?;
    }
    if !erasures.is_empty() {
        show(context, &erasures, names.len() > 1)?;
    }
    several(names.len(), failures, context.no_color)
}

pub(super) async fn list(context: &Context, args: ErasuresArgs) -> Result<(), CliError> {
    if let Some(id) = args.id {
        let mut erasure = find(context, &args.name, id).await?;
        if args.wait {
            erasure = wait(context, erasure).await?;
        }
        return show(context, &[erasure], false);
    }
    let erasures = context.admin().erasures(&args.name).await?;
    let value: Value = erasures.iter().map(erasure_value).collect();
    output::document(context.format, &value, || table_of(&erasures))
}

async fn find(context: &Context, topic: &str, id: u64) -> Result<v1::Erasure, CliError> {
    let found = context.admin().erasure(topic, id).await?;
    found.ok_or_else(|| CliError::Stream {
        message: format!("the cluster knows no erasure {id} in topic {topic}"),
        status: ExitStatus::NotFound,
    })
}

/// Has no time limit, and outlasts an outage of the cluster, as the erasure does.
async fn wait(context: &Context, mut erasure: v1::Erasure) -> Result<v1::Erasure, CliError> {
    let mut progress = Progress::default();
    while erasure.state() == ErasureState::Running {
        tokio::time::sleep(POLL_EVERY).await;
        let found = find(context, &erasure.topic, erasure.id).await;
        match found {
            Ok(newer) => erasure = newer,
            Err(CliError::Call(error)) if error.is_transient() => {
                erasure.detail = error.message().to_owned();
            }
            Err(error) => return Err(error),
        }
        if erasure.state() == ErasureState::Running {
            progress.note(&format!("waiting: {}", erasure.detail));
        }
    }
    Ok(erasure)
}

/// Fails unless all are running or done.
fn show(context: &Context, erasures: &[v1::Erasure], is_list: bool) -> Result<(), CliError> {
    let value = match erasures {
        [only] if !is_list => erasure_value(only),
        all => all.iter().map(erasure_value).collect(),
    };
    output::document(context.format, &value, || {
        let copies = erasures.iter().flat_map(|one| &one.unreached);
        let copies = btree::set(copies.map(|copy| format!("  {}\n", copy.description)));
        format!(
            "{}\nNot reached:\n{}",
            table_of(erasures),
            String::from_iter(copies)
        )
    })?;
    let goes_on =
        |one: &&v1::Erasure| matches!(one.state(), ErasureState::Running | ErasureState::Done);
    match erasures.iter().find(|one| !goes_on(one)) {
        Some(one) => Err(CliError::Unusable(format!(
            "erasure {} is not confirmed: {}",
            one.id, one.detail
        ))),
        None => Ok(()),
    }
}

/// Its detail, or else how it relates to other erasures.
fn detail_of(erasure: &v1::Erasure) -> String {
    let letters = btree::map(&erasure.dead_letters).into_iter();
    let letters = Vec::from_iter(letters.map(|(topic, id)| format!("{topic} (erasure {id})")));
    match erasure.repeats {
        _ if !erasure.detail.is_empty() => erasure.detail.clone(),
        _ if !erasure.origin.is_empty() => format!("dead letters from {}", erasure.origin),
        _ if !letters.is_empty() => format!("with dead letters in {}", letters.join(", ")),
        0 => String::new(),
        count => format!("repeats {count} erasure(s)"),
    }
}

fn state_of(erasure: &v1::Erasure) -> &'static str {
    match erasure.state() {
        ErasureState::Running => "running",
        ErasureState::Done => "done",
        ErasureState::Stopped => "stopped",
        ErasureState::Unspecified => "unknown",
    }
}

fn table_of(erasures: &[v1::Erasure]) -> String {
    table! {
        for erasure in erasures,
        "ID" => erasure.id,
        "TOPIC" => erasure.topic,
        "STATE" => state_of(erasure),
        "BEGUN" => format_micros(erasure.begun_us),
        "DONE" => or_dash(erasure.done_us.map(format_micros)),
        "FOUND" => or_dash(erasure.found.filter(|it| it.value.is_some())),
        "TOMBSTONES" => erasure.tombstones,
        "DETAIL" => detail_of(erasure),
    }
}

fn erasure_value(erasure: &v1::Erasure) -> Value {
    let copies = erasure.unreached.iter();
    let copies = copies.map(|copy| json!({ "kind": copy.kind, "description": copy.description }));
    json!({
        "id": erasure.id,
        "topic": erasure.topic,
        "topic_id": erasure.topic_id,
        "state": state_of(erasure),
        "detail": (!erasure.detail.is_empty()).then_some(&erasure.detail),
        "begun_us": erasure.begun_us,
        "done_us": erasure.done_us,
        "tombstones": erasure.tombstones,
        "found": erasure.found.map(figure::to_json),
        "dead_letters": btree::map(&erasure.dead_letters),
        "origin": (!erasure.origin.is_empty()).then_some(&erasure.origin),
        "repeats": erasure.repeats,
        "unreached": copies.collect::<Value>(),
    })
}

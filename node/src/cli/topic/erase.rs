//! `imprint topic erase` and `imprint topic erasures`.

use crate::cli::confirm::Confirmation;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, ExitStatus};
use crate::cli::output::{self, or_dash, say, table};
use crate::cli::plan;
use crate::cli::progress::Progress;
use crate::cli::time::format_micros;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgGroup, Args};
use imprint_client::v1::{self, ErasureState, change::Kind};
use imprint_node_base::support::suggest::suggest;
use serde_json::{Value, json};
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(250);

/// `imprint topic erase`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").args(["key", "key_base64"]).required(true)))]
pub struct EraseArgs {
    /// Name
    name: String,
    /// The key, as text
    #[arg(long, short = 'k', value_name = "KEY", allow_hyphen_values = true)]
    key: Option<String>,
    /// A binary key, as `consume -o json` shows it in `key_base64`
    #[arg(long, value_name = "BASE64")]
    key_base64: Option<String>,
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

pub(super) async fn erase(context: &Context, args: EraseArgs) -> Result<(), CliError> {
    let key = match args.key_base64 {
        Some(encoded) => STANDARD
            .decode(encoded)
            .map_err(|error| CliError::Usage(format!("--key-base64: {error}")))?,
        None => args.key.unwrap_or_default().into_bytes(),
    };
    if key.is_empty() {
        return Err(CliError::Usage("the key is empty".to_owned()));
    }
    let name = args.name;
    let change = Kind::EraseKey(v1::EraseKeyRequest {
        topic: name.clone(),
        key: key.clone().into(),
        topic_id: 0,
    });
    if args.confirmation.dry_run {
        return plan::dry_run(context, vec![(name, change)], false).await;
    }
    let erasure = if args.confirmation.yes {
        let begun = context.admin().erase_key(&name, &key).await?;
        super::warn(&begun.warnings);
        begun.erasure
    } else {
        context.need_terminal(&format!("Erase all values of this key from topic {name}?"))?;

        plan::ask(context, change).await?.erasure
    };
    let mut erasure = erasure.unwrap_or_default();
    if erasure.tombstones == 0 {
        say(&format!(
            "warning: topic {name} has no value of this key, so no tombstone was written"
        ));
    }
    let follow = suggest("topic erasures").arg(&name);
    let follow = follow.flag("--id", erasure.id).switch("--wait");
    say(&format!(
        "the erasure goes on by itself; `{follow}` waits for it"
    ));
    if args.wait {
        erasure = wait(context, erasure).await?;
    }
    show(context, &erasure)
}

pub(super) async fn list(context: &Context, args: ErasuresArgs) -> Result<(), CliError> {
    if let Some(id) = args.id {
        let mut erasure = find(context, &args.name, id).await?;
        if args.wait {
            erasure = wait(context, erasure).await?;
        }
        return show(context, &erasure);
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

/// Fails unless the erasure is running or done.
fn show(context: &Context, erasure: &v1::Erasure) -> Result<(), CliError> {
    output::document(context.format, &erasure_value(erasure), || {
        let copies = erasure.unreached.iter();
        let copies = copies.map(|copy| format!("  {}\n", copy.description));
        let table = table_of(std::slice::from_ref(erasure));
        format!("{table}\nNot reached:\n{}", String::from_iter(copies))
    })?;
    match erasure.state() {
        ErasureState::Running | ErasureState::Done => Ok(()),
        ErasureState::Stopped | ErasureState::Unspecified => Err(CliError::Unusable(format!(
            "erasure {} is not confirmed: {}",
            erasure.id, erasure.detail
        ))),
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
        "STATE" => state_of(erasure),
        "BEGUN" => format_micros(erasure.begun_us),
        "DONE" => or_dash(erasure.done_us.map(format_micros)),
        "TOMBSTONES" => erasure.tombstones,
        "DETAIL" => erasure.detail,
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
        "unreached": copies.collect::<Value>(),
    })
}

//! `imprint export`, and what `imprint apply` and `imprint topic apply` share. The server finds the differences.

pub(super) mod apply;
pub(super) mod format;

use super::args::Format;
use super::confirm::Ignored;
use super::context::Context;
use super::exit::CliError;
use super::{output, topic};
use clap::Args;
use format::{File, mistake_in};
use imprint_client::v1::{self, FileDifference, FileEffect, FileSection};
use imprint_client::{ClientError, Code};
use imprint_node_base::finding::Code::ResetsSettings;
use imprint_node_base::support::escape;
use imprint_node_core::calls::cluster_file::check_file;
use prost::Message;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// What a node takes in one request.
const MAX_REQUEST_BYTES: usize = 4 << 20;
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// `imprint export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Only these sections: settings, tenants, topics, queues, users, rights, bindings or quotas [default: all]
    #[arg(long, value_name = "SECTION,...", value_delimiter = ',', value_parser = section)]
    only: Vec<FileSection>,
}

fn section(text: &str) -> Result<FileSection, String> {
    let name = format!("FILE_SECTION_{}", text.trim().to_ascii_uppercase());
    let known = FileSection::from_str_name(&name).filter(|it| *it != FileSection::Unspecified);
    known.ok_or_else(|| {
        "expected settings, tenants, topics, queues, users, rights, bindings or quotas".to_owned()
    })
}

pub async fn export(context: &Context, args: ExportArgs) -> Result<(), CliError> {
    let sections = args.only.iter().map(|section| *section as i32).collect();
    let request = v1::ExportClusterRequest { sections };
    let wire = context.admin().export_cluster(request).await;
    let file = File::of(wire.map_err(explained)?, &args.only);
    // Not through a JSON value, which would sort each entry's fields.
    let text = match context.format {
        Format::Json => serde_json::to_string_pretty(&file).map_err(io::Error::other)? + "\n",
        Format::Table | Format::Yaml => serde_saphyr::to_string(&file).map_err(io::Error::other)?,
    };
    let mut stdout = io::stdout().lock();
    output::write_data(&mut stdout, text.as_bytes())?;
    Ok(stdout.flush()?)
}

fn explained(error: ClientError) -> CliError {
    match error.code() {
        Code::Unimplemented => CliError::Unusable(format!(
            "{} is too old for this command: upgrade it first, or wait for its upgrade with --timeout. Nothing was changed",
            error.server()
        )),
        _ => error.into(),
    }
}

/// The differences between the cluster and the file at `path`. A mistake in the file is reported without a cluster too.
pub(super) async fn compare(
    context: &Context,
    path: &Path,
    request: v1::CompareClusterRequest,
) -> Result<Vec<FileDifference>, CliError> {
    let checked = request.file.as_ref().map_or(Ok(()), check_file);
    checked.map_err(|failure| mistake_in(path, &escape::line(&failure.message)))?;
    let bytes = request.encoded_len();
    if bytes > MAX_REQUEST_BYTES {
        let problem = format!(
            "its entries take {bytes} bytes, and the limit is {MAX_REQUEST_BYTES}: split it into several files"
        );
        return Err(mistake_in(path, &problem));
    }
    let admin = context.admin();
    let compared = once_upgraded(context, || admin.compare_cluster(request.clone())).await;
    let compared = compared.map_err(explained)?;
    topic::warn(&compared.warnings);
    Ok(compared.differences)
}

/// Returns the step's warnings.
pub(super) async fn take_step(
    context: &Context,
    step: &v1::FileStep,
) -> Result<Vec<String>, ClientError> {
    let admin = context.admin();
    once_upgraded(context, || admin.apply_step(step.clone())).await
}

/// Repeats a call that the node does not know, for as long as `--timeout` says. The chart's jobs can run during a rolling upgrade.
async fn once_upgraded<T, F: Future<Output = Result<T, ClientError>>>(
    context: &Context,
    call: impl Fn() -> F,
) -> Result<T, ClientError> {
    let deadline = Instant::now() + context.timeout.unwrap_or_default();
    let mut is_said = false;
    loop {
        let error = match call().await {
            Err(error) if error.code() == Code::Unimplemented => error,
            result => return result,
        };
        if Instant::now() + ASK_AGAIN_AFTER >= deadline {
            return Err(error);
        }
        if !std::mem::replace(&mut is_said, true) {
            let server = error.server();
            output::say(&format!(
                "waiting for the upgrade of {server}, until --timeout"
            ));
        }
        sleep(ASK_AGAIN_AFTER).await;
    }
}

/// The flags that these steps still need. `--yes` accepts what pruning is named for, and any other risk needs its code.
pub(super) fn lacking_flags(
    differences: &[&FileDifference],
    yes: bool,
    ignored: &Ignored,
) -> Option<String> {
    // A node that gives a risk no code leaves it to a person.
    if differences
        .iter()
        .any(|one| one.risks.len() > one.findings.len())
    {
        return Some("an answer on a terminal, or an upgrade of the nodes,".to_owned());
    }
    let risks = differences.iter().flat_map(|one| &one.findings);
    let (resets, risks): (Vec<_>, Vec<_>) = risks.partition(|one| ResetsSettings.is_of(one));
    let prunes = ignored.lacking(resets).is_some()
        || differences
            .iter()
            .any(|one| one.effect() == FileEffect::Remove);
    let for_pruning = (prunes && !yes).then(|| "--yes".to_owned());
    Some(output::joined(
        for_pruning.into_iter().chain(ignored.lacking(risks)),
        " ",
    ))
    .filter(|flags| !flags.is_empty())
}

/// Why a difference has no step.
pub(super) fn problem_of(difference: &FileDifference) -> CliError {
    match difference.reason.as_str() {
        "" => not_applied(&difference.problem),
        reason => CliError::refused(reason, &difference.problem),
    }
}

pub(super) fn not_applied(why: &str) -> CliError {
    CliError::Unusable(format!("not applied: {why}"))
}

//! `imprint verify`: are the replicas byte for byte the same?

use super::args::VerifyArgs;
use super::context::Context;
use super::exit::CliError;
use super::history;
use super::output::{self, table};
use super::progress::Progress;
use imprint_client::{ClientError, v1};
use imprint_node_state::{controller::is_internal, retention::format::size};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::iter::repeat;
use std::time::Duration;
use tokio::time::Instant;

/// Without a terminal, the progress is a line this often.
const NOTE_EVERY: Duration = Duration::from_secs(60);

/// Compares, shows, and fails if anything differs, or if not all could be compared.
pub async fn run(context: &Context, args: VerifyArgs) -> Result<(), CliError> {
    let topic = args.topic.unwrap_or_default();
    let (began, mut report) = (Instant::now(), reporter());
    let mut partitions = Vec::new();
    let admin = context.admin();
    let verified = admin
        .verify_with_progress(&topic, context.timeout, |compared, now| {
            partitions.extend_from_slice(&now.partitions);
            report(compared, now);
        })
        .await;
    drop(report);
    // What was compared before an error may have taken hours, and is shown.
    let mut failure = None;
    match verified {
        Ok(all) => partitions = all,
        Err(error) if partitions.is_empty() => return Err(error.into()),
        Err(error) => failure = Some(error),
    }
    let mut remotes = Vec::new();
    for partition in partitions.iter_mut().filter(|_| args.remote) {
        let is_late = context.timeout.is_some_and(|all| began.elapsed() >= all);
        let mut remote = None;
        if !is_late && failure.is_none() {
            match verify_objects(context, partition).await {
                Ok(read) => remote = Some(read),
                // The topic was deleted meanwhile.
                Err(error) if error.code() == tonic::Code::NotFound => {}
                Err(error) => failure = Some(error),
            }
        }
        if remote.is_none() && partition.equal {
            (partition.equal, partition.incomplete) = (false, true);
            "its objects were not read".clone_into(&mut partition.problem);
        }
        remotes.push(remote.unwrap_or_default());
    }
    let mut value: Value = partitions.iter().map(partition_value).collect();
    for (at, remote) in remotes.iter().enumerate() {
        value[at]["remote"] =
            json!({"objects": remote.objects, "bytes": remote.bytes, "problems": remote.problems});
    }
    output::document(context.format, &value, || {
        described(&partitions) + &remote_section(&partitions, &remotes)
    })?;
    let count = |verdict| partitions.iter().filter(|p| equality(p) == verdict).count();
    let all = partitions.len();
    if let Some(error) = failure.filter(|_| count("NO") == 0) {
        return Err(error.into());
    }
    match (count("NO"), count("unknown")) {
        (0, 0) => Ok(()),
        (0, unknown) => Err(CliError::Incomplete(format!(
            "{unknown} of {all} partition(s) could not be compared in full; nothing was found to differ"
        ))),
        (faults, _) => Err(CliError::Fault(format!(
            "{faults} of {all} partition(s) differ or are damaged"
        ))),
    }
}

/// Shows the progress on stderr, until it is dropped.
fn reporter() -> impl FnMut(u64, &v1::VerificationProgress) {
    let (mut bar, mut noted_at) = (Progress::default(), Instant::now());
    move |compared, now| {
        if now.done {
            return;
        }
        let all = compared + now.partitions_left;
        let (read, to_read) = (size(now.bytes_read), size(now.bytes_to_read));
        let message = format!("{compared}/{all} partitions; next: {read} of {to_read}");
        let begun = 1000 * now.partitions_reading * (now.bytes_read >> 10)
            / (now.bytes_to_read >> 10).max(1);
        bar.show(1000 * compared + begun, 1000 * all, &message);
        if !std::io::stderr().is_terminal() && noted_at.elapsed() >= NOTE_EVERY {
            output::say(&format!("compared {message}"));
            noted_at = Instant::now();
        }
    }
}

/// Reads a partition's objects, and adds the first bad one to its verdict.
async fn verify_objects(
    context: &Context,
    partition: &mut v1::PartitionVerification,
) -> Result<v1::VerifyObjectsResponse, ClientError> {
    if is_internal(&partition.topic) {
        return Ok(v1::VerifyObjectsResponse::default());
    }
    let remote = context
        .admin()
        .verify_objects(&partition.topic, partition.partition)
        .await?;
    if let Some(first) = remote
        .problems
        .first()
        .filter(|_| equality(partition) != "NO")
    {
        (partition.equal, partition.incomplete) = (false, false);
        partition.problem.clone_from(first);
    }
    Ok(remote)
}

/// A blank line and a table of the partitions that have objects, with a row for each problem.
fn remote_section(
    partitions: &[v1::PartitionVerification],
    remotes: &[v1::VerifyObjectsResponse],
) -> String {
    let tiered = partitions
        .iter()
        .zip(remotes)
        .filter(|(_, remote)| remote.objects > 0);
    let rows = Vec::from_iter(tiered.flat_map(|(partition, remote)| {
        let problems = remote.problems.iter().map(String::as_str);
        let problems = problems.chain(remote.problems.is_empty().then_some(""));
        problems.map(move |problem| (partition, remote, problem))
    }));
    if rows.is_empty() {
        return String::new();
    }
    let table = table! {
        for (partition, remote, problem) in rows,
        "TOPIC" => partition.topic,
        "PARTITION" => partition.partition,
        "OBJECTS" => remote.objects,
        "REMOTE BYTES" => remote.bytes,
        "PROBLEM" => problem,
    };
    format!("\n{table}")
}

fn equality(partition: &v1::PartitionVerification) -> &'static str {
    match (partition.equal, partition.incomplete) {
        (true, _) => "yes",
        (false, true) => "unknown",
        (false, false) => "NO",
    }
}

fn described(partitions: &[v1::PartitionVerification]) -> String {
    let rows = partitions
        .iter()
        .flat_map(|partition| repeat(partition).zip(&partition.replicas));
    let histories = rows.clone().filter_map(|(partition, replica)| {
        let name = format!("{}/{}", partition.topic, partition.partition);
        Some((name, replica.node_id, replica.history.as_ref()?))
    });
    let histories = history::section(histories);
    let digests = table! {
        for (partition, replica) in rows,
        "TOPIC" => partition.topic,
        "PARTITION" => partition.partition,
        "EQUAL" => equality(partition),
        "UP TO" => partition.compared_to_offset,
        "NODE" => replica.node_id,
        "BYTES" => replica.bytes,
        "DIGEST" => replica.digest,
        "PROBLEM" => problem(partition, replica),
    };
    digests + &histories
}

/// What is wrong with one replica stands in its row only.
fn problem<'a>(
    partition: &'a v1::PartitionVerification,
    replica: &'a v1::ReplicaDigest,
) -> &'a str {
    match partition.replicas.iter().any(|one| !one.error.is_empty()) {
        true => &replica.error,
        false => &partition.problem,
    }
}

fn partition_value(partition: &v1::PartitionVerification) -> Value {
    json!({
        "topic": partition.topic,
        "partition": partition.partition,
        "partition_id": partition.partition_id,
        "compared_to_offset": partition.compared_to_offset,
        "equal": partition.equal,
        "incomplete": partition.incomplete,
        "problem": (!partition.problem.is_empty()).then_some(&partition.problem),
        "replicas": partition.replicas.iter().map(replica_value).collect::<Value>(),
    })
}

fn replica_value(replica: &v1::ReplicaDigest) -> Value {
    let segments: Value = replica
        .segments
        .iter()
        .map(|segment| {
            json!({
                "base_offset": segment.base_offset,
                "end_offset": segment.end_offset,
                "bytes": segment.bytes,
                "digest": segment.digest,
                "sealed": segment.sealed,
            })
        })
        .collect();
    json!({
        "node_id": replica.node_id,
        "digest": replica.digest,
        "bytes": replica.bytes,
        "start_offset": replica.start_offset,
        "error": (!replica.error.is_empty()).then_some(&replica.error),
        "segments": segments,
        "history": replica.history.as_ref().map(history::value),
    })
}

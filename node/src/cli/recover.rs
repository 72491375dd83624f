//! `imprint cluster recover`.

use super::confirm::confirm;
use super::context::Context;
use super::exit::CliError;
use super::log;
use super::output::{self, Table};
use clap::Args;
use imprint_node_server::node::recover::{Orphan, Outcome, Recovery, Remains};
use imprint_node_state::formation::hex;
use imprint_raft::disk::{InlineOffload, Io, RealDisk};
use imprint_raft::offline::check::{Item, Verdict};
use imprint_raft::seams::{SystemClock, SystemEntropy};
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Data directory of the surviving node, which must be stopped
    dir: PathBuf,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Show what would be kept and what may be lost
    #[arg(long)]
    dry_run: bool,
    /// Don't read the closed segments and history files, whose damage then shows only later
    #[arg(long)]
    quick: bool,
}

pub async fn run(context: &Context, args: RecoverArgs) -> Result<(), CliError> {
    let path = args.dir.display().to_string();
    if !args.dir.exists() {
        return Err(CliError::NoSuchFile { path });
    }
    let failed = |error| CliError::file(&args.dir, error);
    let io = Io::new(
        Arc::new(RealDisk),
        Arc::new(InlineOffload),
        Arc::new(SystemClock),
    );
    let recovery = Recovery::inspect(io, &args.dir).await.map_err(failed)?;
    for warning in &recovery.transactions.warnings {
        output::say(&format!("warning: {warning}"));
    }
    let damage = damage(&recovery, &args)?;
    if args.dry_run {
        return output::document(context.format, &value(&recovery, &damage, None), || {
            losses(&recovery, &damage)
        });
    }
    losses(&recovery, &damage).lines().for_each(output::say);
    let node = recovery.identity.node_id;
    confirm(
        &format!(
            "Make node {node} a new cluster of one? The other data directories can never rejoin."
        ),
        args.yes,
    )?;
    let cluster = hex(&recovery.apply(&SystemEntropy).await.map_err(failed)?);
    output::document(
        context.format,
        &value(&recovery, &damage, Some(&cluster)),
        || {
            format!(
                "node {node} is the only member of cluster {cluster}, and every topic has one replica\n\
             start it, add nodes with `imprint member add`, then run `imprint cluster restore-replication`\n"
            )
        },
    )
}

/// A damaged file, and the name of its partition.
type Damage = (String, Item);

/// No other replica will be left to repair it, and a partition with damage can't be copied to new ones.
fn damage(recovery: &Recovery, args: &RecoverArgs) -> Result<Vec<Damage>, CliError> {
    if args.quick {
        return Ok(Vec::new());
    }
    let kept = recovery.partitions.iter().filter(|it| it.offsets.is_some());
    let kept = BTreeMap::from_iter(kept.map(|kept| (kept.group().0, kept)));
    let name_of = |item: &Item| match item.group? {
        0 => Some("the controller".to_owned()),
        group => {
            let kept = kept.get(&group)?;
            let is_named = kept
                .missing_files
                .iter()
                .any(|(_, name)| item.path.ends_with(name));
            (!is_named).then(|| format!("{}/{}", kept.topic.name, kept.index))
        }
    };
    let report = log::check_locked(&args.dir)?;
    let damaged = report.of(Verdict::Damaged);
    Ok(Vec::from_iter(
        damaged.filter_map(|item| Some((name_of(item)?, item.clone()))),
    ))
}

fn damaged_offsets(item: &Item) -> Option<(u64, u64)> {
    item.range
        .and_then(|range| range.from_offset.zip(range.to_offset))
}

fn damage_text(damage: &[Damage]) -> String {
    let mut text = String::new();
    for (partition, item) in damage {
        let offsets = damaged_offsets(item).map(|(from, to)| format!(" at offsets {from}..{to}"));
        text += &format!(
            "{partition} is damaged{}: {}: {}\n",
            offsets.unwrap_or_default(),
            item.path.display(),
            item.found
        );
    }
    if !damage.is_empty() {
        text += "A damaged partition can't get its replicas back. Before you erase another node's directory, repair this one from it with \
                 `imprint log repair DIR --from OTHER_DIR`; without a copy, see `imprint log repair --help` on giving up.\n";
    }
    text
}

fn rewinds(recovery: &Recovery) -> String {
    if recovery.rewinds.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["CONSUMER GROUP", "PARTITION", "COMMITTED", "GOES BACK TO"]);
    for (position, cut) in &recovery.rewinds {
        table.row([
            format!("{:?}", position.group),
            format!("{}/{}", position.topic.name, position.partition),
            position.next_offset.to_string(),
            cut.to_string(),
        ]);
    }
    format!("\n{}\n", table.render())
}

fn loss(partition: &Remains) -> String {
    let Some(kept) = &partition.offsets else {
        return "everything: it restarts empty at offset 0".to_owned();
    };
    let missing = partition.missing_files.iter();
    let mut lost: Vec<_> = missing
        .map(|(offsets, _)| format!("offsets {offsets:?}"))
        .collect();
    lost.dedup();
    if !partition.is_complete {
        lost.push(format!("messages from offset {}", kept.end));
    }
    match lost.is_empty() {
        true => "nothing".to_owned(),
        false => lost.join(", "),
    }
}

fn missing_files(recovery: &Recovery) -> String {
    let mut text = String::new();
    for one in &recovery.partitions {
        for (_, name) in &one.missing_files {
            let (topic, index) = (&one.topic.name, one.index);
            text += &format!(
                "{topic}/{index} lacks history/{name}: copy it from another replica's directory, if one survives\n"
            );
        }
    }
    text
}

fn reason(orphan: &Orphan) -> &'static str {
    match orphan.outcome {
        Outcome::Committed | Outcome::Aborted => "as it was decided",
        Outcome::Unknown => "no decision survives",
        Outcome::Ambiguous => "a surviving commit may be a later transaction's",
    }
}

fn outcome(orphan: &Orphan) -> &'static str {
    match orphan.outcome {
        Outcome::Committed => "committed",
        _ => "aborted",
    }
}

fn transactions(recovery: &Recovery) -> String {
    let orphans = &recovery.transactions.orphans;
    if orphans.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["OPEN TRANSACTION", "PARTITION", "FROM OFFSET", "WILL BE"]);
    for orphan in orphans {
        let (kept, first) = (
            &recovery.partitions[orphan.partition],
            orphan.first_offset(),
        );
        table.row([
            match &orphan.transactional_id {
                Some(id) => format!("{id:?}"),
                None => format!("of producer {}", orphan.producer_id),
            },
            format!("{}/{}", kept.topic.name, kept.index),
            output::or_dash(first),
            format!("{}: {}", outcome(orphan), reason(orphan)),
        ]);
    }
    format!("\n{}\n", table.render())
}

fn losses(recovery: &Recovery, damage: &[Damage]) -> String {
    let mut table = Table::new(&["PARTITION", "OFFSETS KEPT", "MAY BE LOST"]);
    for one in &recovery.partitions {
        let kept = one
            .offsets
            .as_ref()
            .map_or("none".to_owned(), |kept| format!("{kept:?}"));
        table.row([format!("{}/{}", one.topic.name, one.index), kept, loss(one)]);
    }
    table.render()
        + &missing_files(recovery)
        + &damage_text(damage)
        + &transactions(recovery)
        + &rewinds(recovery)
        + "Changes to topics, users and committed offsets that this node had not received are lost too.\n\
           Messages that it stored but that were never acknowledged become visible.\n"
}

fn value(recovery: &Recovery, damage: &[Damage], new_cluster: Option<&str>) -> Value {
    let node = recovery.identity.node_id.0;
    let removed = recovery
        .state
        .member_addresses()
        .into_keys()
        .filter(|id| *id != node);
    let partitions = recovery.partitions.iter().map(|one| {
        json!({
            "topic": one.topic.name,
            "partition": one.index,
            "start_offset": one.offsets.as_ref().map(|kept| kept.start),
            "end_offset": one.offsets.as_ref().map(|kept| kept.end),
            "may_be_lost": loss(one),
            "missing_files": Vec::from_iter(one.missing_files.iter().map(|(_, name)| name)),
        })
    });
    let transactions = recovery.transactions.orphans.iter().map(|orphan| {
        let kept = &recovery.partitions[orphan.partition];
        json!({
            "transactional_id": orphan.transactional_id,
            "producer_id": orphan.producer_id,
            "topic": kept.topic.name,
            "partition": kept.index,
            "first_offset": orphan.first_offset(),
            "outcome": outcome(orphan),
            "reason": reason(orphan),
        })
    });
    let rewinds = recovery.rewinds.iter().map(|(position, cut)| {
        json!({
            "group": position.group,
            "topic": position.topic.name,
            "partition": position.partition,
            "committed_offset": position.next_offset,
            "next_offset": cut,
        })
    });
    let damage = damage.iter().map(|(partition, item)| {
        let (from, to) = damaged_offsets(item).unzip();
        json!({
            "partition": partition,
            "path": item.path.display().to_string(),
            "from_offset": from,
            "to_offset": to,
            "found": item.found,
        })
    });
    json!({
        "groups_moved_back": Vec::from_iter(rewinds),
        "damage": Vec::from_iter(damage),
        "node_id": node,
        "transactions": Vec::from_iter(transactions),
        "old_cluster_id": recovery.identity.cluster_id.map(|id| hex(&id)),
        "cluster_id": new_cluster,
        "removed_nodes": Vec::from_iter(removed),
        "partitions": Vec::from_iter(partitions),
    })
}

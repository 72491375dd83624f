//! `imprint log repair --give-up`, the last resort: shows what it would lose, and asks.

use super::super::args::GlobalArgs;
use super::super::confirm::confirm_twice;
use super::super::exit::CliError;
use super::super::output::{self, say};
use super::args::RepairArgs;
use super::directory::{self, Directory};
use super::repair::{failed, io};
use imprint_node_server::node::recover::{Effect, GiveUp};
use imprint_node_state::controller::{
    GROUPS_TOPIC, QUEUES_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC,
};
use imprint_raft::disk::RealDisk;
use imprint_raft::offline::check::Report;
use imprint_raft::offline::repair::{Gap, Gaps, GiveUpError, Loss, LostMarker, MarkerOutcome};
use serde_json::{Value, json};
use std::ops::Range;

const ALL_WERE_ASKED: &str =
    "Have you started all other replicas and found that none has these messages?";

/// Asks twice.
pub fn run(
    global: &GlobalArgs,
    args: &RepairArgs,
    dir: &Directory,
    report: &Report,
    group: u64,
) -> Result<(), CliError> {
    let plan = GiveUp::plan(&RealDisk, &dir.place, report, group).map_err(refused)?;
    let name = match &plan.topic {
        Some((topic, index)) => format!("Raft group {group} ({}/{index})", topic.name),
        None => "Raft group 0 (the controller)".to_owned(),
    };
    let done = match &plan.effect {
        Effect::Gaps(gaps) => {
            confirm_gaps(global, args, gaps, &name)?;
            "the damaged batches are replaced by a gap; their bytes are in quarantine/"
        }
        Effect::Truncation { loss, why_no_gap } => {
            let topic = plan.topic.as_ref().map(|(topic, _)| topic.name.as_str());
            let mut text = loss_text(loss, &name, why_no_gap) + consequences(topic) + "\n";
            if topic.is_none() && loss.membership.is_some() {
                text += "The controller's voters have changed since, and later nodes will be refused. Keep all nodes stopped, and then run `imprint cluster recover` on this one.\n";
            }
            confirm_truncation(global, args, loss, text)?;
            "log truncated; the removed bytes are in quarantine/"
        }
    };
    if args.dry_run {
        return Ok(());
    }
    plan.apply(&io(), &dir.place).map_err(refused)?;
    say(done);
    directory::verdict(&dir.place, &dir.check(false)?)
}

/// Fails unless the operator has named exactly the `lost` offsets.
fn check_named(args: &RepairArgs, group: u64, lost: &[Range<u64>]) -> Result<(), CliError> {
    if args.lose_offsets == lost {
        return Ok(());
    }
    let lost = listed(lost);
    Err(CliError::Usage(format!(
        "giving up the damage in Raft group {group} loses offsets {lost}; confirm with --lose-offsets {lost}"
    )))
}

fn listed(ranges: &[Range<u64>]) -> String {
    Vec::from_iter(ranges.iter().map(|range| format!("{range:?}"))).join(",")
}

/// Shows the gaps, and asks unless it is a dry run.
fn confirm_gaps(
    global: &GlobalArgs,
    args: &RepairArgs,
    gaps: &Gaps,
    name: &str,
) -> Result<(), CliError> {
    let lost = Vec::from_iter(gaps.gaps.iter().map(|gap| gap.offsets.clone()));
    let mut markers = gaps.gaps.iter().flat_map(|gap| &gap.markers);
    let others = match markers.any(|marker| marker.outcome == MarkerOutcome::Unknown) {
        true => "all others stay, but some would count as aborted",
        false => "all others stay",
    };
    output::document(global.output, &gaps_value(gaps), || {
        format!(
            "{name}: offsets {} would be lost; {others}\n{}",
            listed(&lost),
            gaps_text(gaps)
        )
    })?;
    if args.dry_run {
        return Ok(());
    }
    check_named(args, gaps.group, &lost)?;
    let count: u64 = lost.iter().map(|range| range.end - range.start).sum();
    confirm_twice(
        &format!("Discard {count} messages of {name}, including acknowledged ones?"),
        &format!("They can't be filled in from a copy afterwards. {ALL_WERE_ASKED}"),
        args.yes,
    )
}

fn outcome(outcome: MarkerOutcome) -> (&'static str, &'static str) {
    match outcome {
        MarkerOutcome::Committed => ("committed", "it stays committed"),
        MarkerOutcome::Aborted => ("aborted", "it stays aborted"),
        MarkerOutcome::Unknown => (
            "unknown",
            "nothing has recorded its outcome, so it is aborted",
        ),
    }
}

fn gaps_value(gaps: &Gaps) -> Value {
    let gap_value = |gap: &Gap| {
        let transactions = gap.markers.iter().map(|marker| {
            json!({
                "producer_id": marker.producer_id,
                "first_offset": marker.offsets.start,
                "to_offset": marker.offsets.end,
                "outcome": outcome(marker.outcome).0,
            })
        });
        json!({
            "segment": gap.segment.file_name(),
            "from_offset": gap.offsets.start,
            "to_offset": gap.offsets.end,
            "batches": gap.batches(),
            "batches_are_counted": gap.is_counted,
            "transactions": Vec::from_iter(transactions),
        })
    };
    let first = &gaps.gaps[0];
    json!({
        "group": gaps.group,
        "lost_from_offset": first.offsets.start,
        "lost_to_offset": gaps.gaps.last().unwrap_or(first).offsets.end,
        "lost_from_index": first.first_index,
        "cut_segment": null,
        "cut_at_byte": null,
        "segments_given_up": [],
        "gaps": Vec::from_iter(gaps.gaps.iter().map(gap_value)),
        "later_ranges": gaps.later_ranges,
    })
}

fn marker_line(marker: &LostMarker) -> String {
    let (producer, offsets, outcome) = (
        marker.producer_id,
        &marker.offsets,
        outcome(marker.outcome).1,
    );
    let hidden = match marker.outcome {
        MarkerOutcome::Unknown => format!(
            ". `read_committed` consumers lose all of this producer's messages in offsets {offsets:?}"
        ),
        _ => String::new(),
    };
    format!(
        "    the marker of producer {producer}'s transaction from offset {} may be among them: {outcome}{hidden}\n",
        offsets.start
    )
}

fn gaps_text(gaps: &Gaps) -> String {
    let mut text = String::new();
    for gap in &gaps.gaps {
        let (offsets, batches, segment) = (&gap.offsets, gap.batches(), gap.segment.file_name());
        let about = if gap.is_counted { "" } else { "about " };
        let unneeded = if offsets.end <= gaps.needed_from {
            ", which nobody reads any more"
        } else {
            ""
        };
        text += &format!("  {offsets:?}: {about}{batches} batch(es) in {segment}{unneeded}\n");
        text.extend(gap.markers.iter().map(marker_line));
        if gap.changes_closed_length {
            text += "    the segment's length changes, so a replica that is added before it expires may end its segments elsewhere\n";
        }
    }
    text += "Restart the idempotent and transactional Kafka producers afterwards: one whose latest batch is lost can fail with OUT_OF_ORDER_SEQUENCE_NUMBER.\n";
    if gaps.has_peers {
        text += "Give up on one replica only: the one whose dry run loses the fewest offsets, and has no \"about\". The others fetch the gap from it.\n";
    }
    if gaps.later_ranges > 0 {
        text += &format!(
            "{} later range(s) are damaged too. Start the nodes again: another replica may have those.\n",
            gaps.later_ranges
        );
    }
    text
}

/// Shows the loss, and asks unless it is a dry run.
fn confirm_truncation(
    global: &GlobalArgs,
    args: &RepairArgs,
    loss: &Loss,
    text: String,
) -> Result<(), CliError> {
    output::document(global.output, &loss_value(loss), || text)?;
    if args.dry_run {
        return Ok(());
    }
    let (group, lost) = (loss.group, loss.from_offset..loss.to_offset);
    check_named(args, group, std::slice::from_ref(&lost))?;
    confirm_twice(
        &format!(
            "Discard {} messages of Raft group {group}, including acknowledged ones?",
            lost.end - lost.start
        ),
        &format!("The other replicas are then truncated too. {ALL_WERE_ASKED}"),
        args.yes,
    )
}

fn refused(error: GiveUpError) -> CliError {
    match error {
        GiveUpError::OtherOffsets { .. }
        | GiveUpError::NotDamaged(_)
        | GiveUpError::NeedsVersion9(_)
        | GiveUpError::JoinedLater
        | GiveUpError::AtFront { .. } => CliError::Usage(error.to_string()),
        GiveUpError::UnknownTopic(_) => CliError::Unusable(error.to_string()),
        GiveUpError::Unknown(_) => CliError::NoSuchFile {
            path: error.to_string(),
        },
        other => failed(other),
    }
}

fn loss_value(loss: &Loss) -> Value {
    json!({
        "group": loss.group,
        "lost_from_offset": loss.from_offset,
        "lost_to_offset": loss.to_offset,
        "lost_from_index": loss.from_index,
        "cut_segment": loss.cut.map(|(name, _)| name.file_name()),
        "cut_at_byte": loss.cut.map(|(_, pos)| pos),
        "segments_given_up": loss.segments.iter().map(|name| name.file_name()).collect::<Vec<_>>(),
    })
}

fn loss_text(loss: &Loss, name: &str, why: &str) -> String {
    let mut text = format!(
        "{name}: offsets {}..{} would be lost, Raft entries from index {}\n  The log can't have a gap: {why}\n",
        loss.from_offset, loss.to_offset, loss.from_index
    );
    if let Some((name, pos)) = loss.cut {
        text.push_str(&format!(
            "  {} is truncated at byte {pos}\n",
            name.file_name()
        ));
    }
    for name in &loss.segments {
        text.push_str(&format!("  {} goes\n", name.file_name()));
    }
    text
}

/// What a truncation of a topic's partition, or else of the controller, does besides losing entries.
fn consequences(topic: Option<&str>) -> &'static str {
    match topic {
        None => {
            "Topics, settings, users, rights and members go back to their state before the damage: a deleted user can log in again, a deleted topic returns empty, and a \
             retention that was raised is as it was. The data of later topics goes to quarantine, also of internal ones, and no id is used again. Named producers \
             are fenced, uploads are paused, and the cluster gets this release's logical version: upgrade every node first."
        }
        Some(GROUPS_TOPIC) => {
            "The consumer groups in this partition go back to their offsets before the damage, and later ones have none. All members join again."
        }
        Some(QUEUES_TOPIC) => {
            "The queues in this partition go back to their state before the damage, and deliver again what was finished since. Later ones start anew."
        }
        Some(SCHEMAS_TOPIC) => {
            "The schemas that were registered since the damage are lost, and their records fail to decode until you import them. No id is used again."
        }
        Some(TRANSACTIONS_TOPIC) => {
            "The transactional producers in this partition are fenced, and must start again. A transaction is aborted wherever it lacks its marker."
        }
        Some(_) => {
            "Consumer groups keep their committed offsets, so those beyond the new end would skip new messages: reset them \
             with `imprint group seek`."
        }
    }
}

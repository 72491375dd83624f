//! `imprint log repair --give-up`, the last resort. It leaves gaps where the log can have them, and otherwise truncates it.

use super::super::args::GlobalArgs;
use super::super::confirm::confirm_twice;
use super::super::exit::CliError;
use super::super::output::{self, say};
use super::args::RepairArgs;
use super::directory::{self, Directory};
use super::repair::{failed, io};
use imprint_node_state::controller::ControllerMachine;
use imprint_node_state::version::{PACKED_BATCHES, feature};
use imprint_raft::disk::RealDisk;
use imprint_raft::offline::check::Report;
use imprint_raft::offline::repair::{self, Gap, Gaps, GiveUpError, Loss, MarkerOutcome};
use imprint_raft::{offline, version_mark};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;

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
    let (name, keeps_state) = partition_of(&dir.place.data, group);
    let mark = version_mark::load(&RealDisk, &dir.place.data).map_err(failed)?;
    let gaps = match feature(PACKED_BATCHES).filter(|packed| mark.active < packed.since) {
        Some(packed) => Err(format!("that needs logical version {}", packed.since)),
        None if keeps_state.is_none() => Err("this node's copy of the controller does not know its topic; if Raft group 0 is damaged too, repair that first".to_owned()),
        None => Gaps::plan(&RealDisk, &dir.place, report, (group, keeps_state == Some(true)))
            .map_err(refused)?
            .map_err(|why| why.to_string()),
    };
    match gaps {
        Ok(gaps) => leave_gaps(global, args, dir, &gaps, &name)?,
        Err(why) => {
            let loss = repair::loss(&RealDisk, &dir.place, report, group).map_err(refused)?;
            let text = loss_text(&loss, &name, &why) + consequences(group, keeps_state);
            truncate(global, args, dir, &loss, text)?;
        }
    }
    match args.dry_run {
        true => Ok(()),
        false => directory::verdict(&dir.place, &dir.check(false)?),
    }
}

/// The Raft group's name for people, and whether its log is a state machine's, as far as this node's controller knows.
fn partition_of(data: &Path, group: u64) -> (String, Option<bool>) {
    let (mut machine, state) = ControllerMachine::new();
    // The topics before any damage still count.
    let _ = offline::replay(&RealDisk, data, 0, &mut machine);
    let state = state.borrow();
    let mut partitions = state.indexed_partitions();
    match partitions.find(|(.., partition)| partition.partition_id == group) {
        Some((topic, index, _)) => (
            format!("Raft group {group} ({}/{index})", topic.name),
            Some(topic.is_internal()),
        ),
        None => (format!("Raft group {group}"), (group == 0).then_some(true)),
    }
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

fn leave_gaps(
    global: &GlobalArgs,
    args: &RepairArgs,
    dir: &Directory,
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
    )?;
    gaps.leave(&io(), &dir.place).map_err(refused)?;
    say("the damaged batches are replaced by a gap; their bytes are in quarantine/");
    Ok(())
}

fn outcome(outcome: MarkerOutcome) -> (&'static str, &'static str) {
    match outcome {
        MarkerOutcome::Committed => ("committed", "it stays committed"),
        MarkerOutcome::Aborted => ("aborted", "it stays aborted"),
        MarkerOutcome::Unknown => ("unknown", "nothing tells its outcome, so it is aborted"),
        MarkerOutcome::LeftOpen => (
            "open",
            "it stays open; abort it if health reports a stuck last stable offset",
        ),
    }
}

fn gaps_value(gaps: &Gaps) -> Value {
    let gap_value = |gap: &Gap| {
        let transactions = gap.markers.iter().map(|marker| {
            json!({
                "producer_id": marker.producer_id,
                "first_offset": marker.first_offset,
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

/// `offsets` reach from the transaction's first one to the gap.
fn marker_line(producer: u64, offsets: Range<u64>, ended: MarkerOutcome) -> String {
    let (first, outcome) = (offsets.start, outcome(ended).1);
    let hidden = match ended {
        MarkerOutcome::Unknown => format!(
            ". `read_committed` consumers lose all of this producer's messages in offsets {offsets:?}: an earlier gap there may hide the ends of further transactions"
        ),
        _ => String::new(),
    };
    format!(
        "    the marker of producer {producer}'s transaction from offset {first} may be among them: {outcome}{hidden}\n"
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
        for marker in &gap.markers {
            let before_gap = marker.first_offset..offsets.start;
            text += &marker_line(marker.producer_id, before_gap, marker.outcome);
        }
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

fn truncate(
    global: &GlobalArgs,
    args: &RepairArgs,
    dir: &Directory,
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
        &format!(
            "A replica that still has them is truncated too, once one without them is leader. {ALL_WERE_ASKED}"
        ),
        args.yes,
    )?;
    repair::give_up(&io(), &dir.place, loss, lost).map_err(refused)?;
    say("log truncated; the removed bytes are in quarantine/");
    Ok(())
}

fn refused(error: GiveUpError) -> CliError {
    match error {
        GiveUpError::OtherOffsets { .. }
        | GiveUpError::NotDamaged(_)
        | GiveUpError::AtFront { .. } => CliError::Usage(error.to_string()),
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

/// What a truncation does besides losing entries.
fn consequences(group: u64, keeps_state: Option<bool>) -> &'static str {
    match (group, keeps_state) {
        (0, _) => {
            "This is the controller's log. Topics and producers created in the lost range disappear, but their data would \
             reappear in topics created later. Copy out the remaining messages and start a new cluster.\n"
        }
        (_, Some(true)) => {
            "This is an internal topic. The consumer groups, queues, transactions or schemas in this partition go back to their \
             state before the damage, and later ones disappear. Check them afterwards.\n"
        }
        _ => {
            "Consumer groups keep their committed offsets, so those beyond the new end would skip new messages: reset them \
             with `imprint group seek`.\n"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_outcome_names_all_the_intact_messages_that_it_hides() {
        let line = marker_line(22, 11..32, MarkerOutcome::Unknown);
        assert!(line.contains("lose all of this producer's messages in offsets 11..32"));
        assert!(!marker_line(22, 11..32, MarkerOutcome::Aborted).contains("lose"));
    }

    #[test]
    fn a_truncation_warns_of_what_its_kind_of_log_loses() {
        assert!(consequences(0, Some(true)).contains("reappear in topics created later"));
        assert!(consequences(26, Some(true)).contains("later ones disappear"));
        assert!(consequences(26, Some(false)).contains("group seek"));
    }
}

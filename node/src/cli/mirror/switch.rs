//! `imprint mirror verify`, `move-group`, `promote` and `failover`. The first three repeat their call until it is done.

use super::{Selection, lines, status};
use crate::cli::{
    confirm::confirm, context::Context, exit::CliError, output, progress::Progress, units,
};
use clap::Args;
use imprint_client::v1;
use imprint_node_state::support::{btree, link_view};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// The reason for waiting changes with every record, so it is printed only this often unless more than its numbers change.
const NOTE_EVERY: Duration = Duration::from_secs(5);

pub fn size(text: &str) -> Result<u64, String> {
    units::bytes(text).map(|bytes| bytes.max(1))
}

#[derive(Debug, Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    mirrors: Selection,
    /// Of what is not verified yet, compare only about this much at the end of each partition
    #[arg(long, value_name = "SIZE", value_parser = size)]
    verify_last: Option<u64>,
    /// A group that may stay behind at the source, where nothing new will arrive; * stands for any text
    #[arg(long, value_name = "GROUP")]
    abandon_group: Vec<String>,
    /// A topic of the source that has no mirror and may stay behind; * stands for any text
    #[arg(long, value_name = "TOPIC")]
    abandon_topic: Vec<String>,
    /// Go on although the source has aborted a transaction that a promotion has waited for
    #[arg(long)]
    accept_aborted: bool,
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    mirrors: Selection,
    /// Also if a mirror of the link is copying, halted, suspect, or behind the copied group offsets
    #[arg(long)]
    force: bool,
    /// Show what would be lost without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Shows what a repeated call waits for, and ends it after `--timeout` if that is given.
struct WaitReporter {
    progress: Progress,
    /// The last note without its numbers, and its time.
    noted: Option<(String, Instant)>,
    until: Option<Instant>,
}

impl WaitReporter {
    fn new(context: &Context) -> Self {
        Self {
            progress: Progress::default(),
            noted: None,
            until: context.timeout.map(|timeout| Instant::now() + timeout),
        }
    }

    fn report(
        &mut self,
        what: &str,
        verification: Option<&v1::MirrorVerification>,
    ) -> Result<(), CliError> {
        if self.until.is_some_and(|until| Instant::now() >= until) {
            let what = if what.is_empty() {
                "the verification goes on where it is when you run this again"
            } else {
                what
            };
            return Err(CliError::NotInTime(format!(
                "not done within --timeout: {what}"
            )));
        }
        let words = what.replace(char::is_numeric, "");
        let is_due =
            |(noted, at): &(String, Instant)| *noted != words || at.elapsed() >= NOTE_EVERY;
        if !what.is_empty() && self.noted.as_ref().is_none_or(is_due) {
            self.progress.note(&format!("waiting: {what}"));
            self.noted = Some((words, Instant::now()));
        }
        if let Some(verification) = verification.filter(|_| what.is_empty()) {
            self.progress.show(
                verification.offsets_done,
                verification.offsets_total,
                &format!("{} records are equal", verification.equal_records),
            );
        }
        Ok(())
    }
}

fn value(verification: &v1::MirrorVerification) -> Value {
    let differences = verification.differences.iter();
    let differences = differences.map(|one| json!({ "topic": one.topic, "partition": one.partition, "offset": one.offset, "problem": one.problem }));
    json!({
        "equal_records": verification.equal_records,
        "expired_offsets": verification.expired_offsets,
        "unverified_offsets": verification.offsets_total.saturating_sub(verification.offsets_done),
        "differences": Vec::from_iter(differences),
    })
}

fn summary(verification: &v1::MirrorVerification) -> Vec<String> {
    let differences = verification.differences.iter();
    let mut summary = Vec::from_iter(differences.map(|one| {
        format!(
            "{}/{} at offset {}: {}",
            one.topic, one.partition, one.offset, one.problem
        )
    }));
    summary.push(format!(
        "{} record(s) were compared and are equal",
        verification.equal_records
    ));
    summary.extend((verification.expired_offsets > 0).then(|| {
        format!(
            "the source no longer has {} offset(s)",
            verification.expired_offsets
        )
    }));
    summary
}

fn check_equal(verification: &v1::MirrorVerification) -> Result<(), CliError> {
    match verification.differences.len() {
        0 => Ok(()),
        count => Err(CliError::Fault(format!(
            "{count} partition(s) differ from the source; delete such a topic, and copy it again with `imprint mirror add`"
        ))),
    }
}

pub async fn verify(
    context: &Context,
    mirrors: &Selection,
    last_bytes: u64,
) -> Result<(), CliError> {
    let (request, mut waiting) = (
        v1::VerifyMirrorsRequest {
            mirrors: mirrors.to_wire(),
            last_bytes,
        },
        WaitReporter::new(context),
    );
    let verification = loop {
        match context.client.mirrors().verify(request.clone()).await? {
            verification if verification.done => break verification,
            verification => waiting.report(&verification.waiting_for, Some(&verification))?,
        }
    };
    drop(waiting);
    output::document(context.format, &value(&verification), || {
        lines(summary(&verification))
    })?;
    check_equal(&verification)?;
    match verification
        .offsets_total
        .saturating_sub(verification.offsets_done)
    {
        0 => Ok(()),
        left => Err(CliError::Incomplete(format!(
            "{left} offset(s) of the source are not copied yet; `imprint mirror status` says why"
        ))),
    }
}

pub async fn move_group(context: &Context, request: v1::MoveGroupRequest) -> Result<(), CliError> {
    let mut waiting = WaitReporter::new(context);
    let moved = loop {
        match context.client.mirrors().move_group(request.clone()).await? {
            moved if moved.done => break moved,
            moved => waiting.report(&moved.waiting_for, None)?,
        }
    };
    let (group, partitions) = (&request.group, btree::map(&moved.partitions));
    let value =
        json!({ "group": group, "partitions": partitions, "ignored_topics": moved.ignored_topics });
    output::document(context.format, &value, || {
        if partitions.is_empty() && moved.ignored_topics.is_empty() {
            return lines([format!(
                "group {group} has stopped at the source, and has no offsets to copy"
            )]);
        }
        let stored = partitions.iter().map(|(topic, count)| {
            format!("group {group} has its offsets in {count} partition(s) of {topic}")
        });
        lines(stored.chain(moved.ignored_topics.iter().map(|topic| {
            format!(
                "its offsets in {topic} were not copied: that is no mirror of the link, or promoted"
            )
        })))
    })
}

pub async fn promote(context: &Context, args: PromoteArgs) -> Result<(), CliError> {
    args.mirrors.check_given()?;
    let request = v1::PromoteMirrorsRequest {
        mirrors: args.mirrors.to_wire(),
        verify_last_bytes: args.verify_last.unwrap_or(0),
        abandon_groups: args.abandon_group,
        abandon_topics: args.abandon_topic,
        accept_aborted: args.accept_aborted,
        ignore: Vec::new(),
    };
    let mut waiting = WaitReporter::new(context);
    let promoted = loop {
        match context.client.mirrors().promote(request.clone()).await? {
            promoted if promoted.done => break promoted,
            promoted => waiting.report(&promoted.waiting_for, promoted.verification.as_ref())?,
        }
    };
    drop(waiting);
    let (verification, kept) = (
        promoted.verification.unwrap_or_default(),
        btree::map(&promoted.kept_offsets),
    );
    let value = json!({ "promoted": promoted.topics, "verification": value(&verification), "kept_offsets": kept });
    output::document(context.format, &value, || match &promoted.topics[..] {
        [] => lines(summary(&verification)),
        topics => {
            let kept = kept.iter().map(|(topic, count)| format!("{topic} keeps {count} offset(s) that the source has deleted; see `imprint topic trim`"));
            lines(
                topics
                    .iter()
                    .map(|topic| format!("promoted {topic}"))
                    .chain(kept),
            )
        }
    })?;
    check_equal(&verification)
}

pub async fn fail_over(context: &Context, args: FailoverArgs) -> Result<(), CliError> {
    args.mirrors.check_given()?;
    let ask = async |dry_run| {
        let request = v1::FailOverMirrorsRequest {
            mirrors: args.mirrors.to_wire(),
            force: args.force,
            dry_run,
        };
        context
            .client
            .mirrors()
            .fail_over(request)
            .await
            .map(|response| response.link.unwrap_or_default())
    };
    let mut link = ask(true).await?;
    if !args.dry_run {
        if !args.yes {
            status::describe_failover(&link)
                .lines()
                .for_each(output::say);
        }
        confirm(
            &format!(
                "Stop copying {} topic(s) for good? The lag is lost, and groups repeat work.",
                link.mirrors.len()
            ),
            args.yes,
        )?;
        link = ask(false).await?;
    }
    output::document(
        context.format,
        &json!({ "promoted": !args.dry_run, "link": link_view::value(&link) }),
        || {
            let verb = if args.dry_run {
                "would promote"
            } else {
                "promoted"
            };
            status::describe_failover(&link)
                + &lines(
                    link.mirrors
                        .iter()
                        .map(|mirror| format!("{verb} {}", mirror.topic)),
                )
        },
    )
}

//! `imprint mirror verify`, `promote` and `failover`. The first two repeat their call until it is done.

use super::{Selection, lines, outdated, status, verdict};
use crate::cli::{context::Context, exit::CliError, output, progress::Progress, units};
use clap::Args;
use imprint_client::v1::{self, SwitchStep, preview_switch_request::Step};
use imprint_node_base::finding::Code;
use imprint_node_base::support::btree;
use imprint_node_core::mirrors::link_view;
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
    /// A group that keeps its own positions here, although they differ from the source's; * stands for any text
    #[arg(long, value_name = "GROUP")]
    keep_group: Vec<String>,
    /// Go on in spite of a finding; `imprint explain FINDING` says what that loses
    #[arg(long, value_name = "FINDING", value_delimiter = ',', value_parser = verdict::ignorable(SwitchStep::Promote))]
    ignore: Vec<String>,
    /// Show what stands in the way or would stay behind, without comparing records or changing anything
    #[arg(long)]
    dry_run: bool,
    /// Afterwards delete the link of --link, with its promoted offsets and its warnings of late writes at the source
    #[arg(long, requires = "link", conflicts_with = "topics")]
    delete_link: bool,
    /// Schemas and users have switched with an earlier failover.
    #[arg(skip)]
    is_fail_back: bool,
}

impl PromoteArgs {
    /// For a source whose applications are gone for good.
    pub(super) fn without_clients(mirrors: Selection) -> Self {
        Self {
            mirrors,
            verify_last: None,
            abandon_group: vec!["*".to_owned()],
            abandon_topic: Vec::new(),
            accept_aborted: true,
            keep_group: Vec::new(),
            // The next step brings the schemas, and the backup has all topics.
            ignore: [Code::Schemas, Code::HiddenTopics]
                .map(|code| code.name().to_owned())
                .into(),
            dry_run: false,
            delete_link: false,
            is_fail_back: true,
        }
    }
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    mirrors: Selection,
    /// Also if a mirror of the link is copying, halted, suspect, or behind the copied group offsets
    #[arg(long)]
    force: bool,
    /// A group that keeps its own positions here, in place of getting the source's back; * stands for any text
    #[arg(long, value_name = "GROUP")]
    keep_group: Vec<String>,
    /// Go on in spite of a finding; `imprint explain FINDING` says what that loses
    #[arg(long, value_name = "FINDING", value_delimiter = ',', value_parser = verdict::ignorable(SwitchStep::Failover))]
    ignore: Vec<String>,
    /// Show what would be lost without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Shows what a repeated call waits for, and ends it after `--timeout` if that is given.
pub struct WaitReporter {
    progress: Progress,
    /// The last note without its numbers, and its time.
    noted: Option<(String, Instant)>,
    until: Option<Instant>,
}

impl WaitReporter {
    pub fn new(context: &Context) -> Self {
        Self {
            progress: Progress::default(),
            noted: None,
            until: context.timeout.map(|timeout| Instant::now() + timeout),
        }
    }

    pub fn report(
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
        "verdict": link_view::verdict_value(verification.verdict.as_ref()),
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
            "{count} partition(s) differ from the source; delete such a topic, and copy it again with `imprint mirror add`; `imprint mirror status` names the groups that this would rewind"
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
        lines(summary(&verification)) + &verdict::describe(verification.verdict.as_ref(), None)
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

pub async fn promote(context: &Context, args: PromoteArgs) -> Result<(), CliError> {
    args.mirrors.check_given()?;
    let request = v1::PromoteMirrorsRequest {
        mirrors: args.mirrors.to_wire(),
        verify_last_bytes: args.verify_last.unwrap_or(0),
        abandon_groups: args.abandon_group,
        abandon_topics: args.abandon_topic,
        accept_aborted: args.accept_aborted,
        keep_groups: args.keep_group,
        ignore: args.ignore,
    };
    if args.dry_run {
        let preview = verdict::preview(context, Step::Promote(request)).await?;
        return verdict::show_preview(context, SwitchStep::Promote, &preview);
    }
    let mut waiting = WaitReporter::new(context);
    let mut promoted = loop {
        match context.client.mirrors().promote(request.clone()).await? {
            promoted if promoted.done => break promoted,
            promoted => waiting.report(&promoted.waiting_for, promoted.verification.as_ref())?,
        }
    };
    drop(waiting);
    if let Some(verdict) = promoted.verdict.as_mut().filter(|_| args.is_fail_back) {
        verdict.findings.retain(|one| {
            ![Code::NotFollowed.name(), Code::Schemas.name()].contains(&one.code.as_str())
        });
    }
    let (verification, kept) = (
        promoted.verification.unwrap_or_default(),
        btree::map(&promoted.kept_offsets),
    );
    let value = json!({
        "promoted": promoted.topics,
        "verification": value(&verification),
        "kept_offsets": kept,
        "verdict": link_view::verdict_value(promoted.verdict.as_ref()),
    });
    output::document(context.format, &value, || match &promoted.topics[..] {
        [] => lines(summary(&verification)),
        topics => {
            let kept = kept.iter().map(|(topic, count)| format!("{topic} keeps {count} offset(s) that the source has deleted; see `imprint topic trim`"));
            lines(
                topics
                    .iter()
                    .map(|topic| format!("promoted {topic}"))
                    .chain(kept),
            ) + &verdict::describe(promoted.verdict.as_ref(), Some(SwitchStep::Promote))
        }
    })?;
    check_equal(&verification)?;
    if let Some(name) = args.mirrors.link.filter(|_| args.delete_link) {
        let request = v1::DeleteLinkRequest {
            name: name.clone(),
            abandon_lag: false,
        };
        context.client.mirrors().delete_link(request).await?;
        output::say(&format!("deleted link {name}"));
    }
    Ok(())
}

pub async fn fail_over(context: &Context, args: FailoverArgs) -> Result<(), CliError> {
    args.mirrors.check_given()?;
    let request = |dry_run, report_refusal| v1::FailOverMirrorsRequest {
        mirrors: args.mirrors.to_wire(),
        force: args.force,
        dry_run,
        keep_groups: args.keep_group.clone(),
        ignore: args.ignore.clone(),
        report_refusal,
    };
    let ask = async |request| {
        let response = context.client.mirrors().fail_over(request).await;
        response.map(|response| response.link.unwrap_or_default())
    };
    let (mut link, refusal) = match ask(request(true, false)).await {
        // A dry run lists everything, and then fails as the failover would.
        Err(error)
            if args.dry_run
                && matches!(
                    error.reason(),
                    Some("MIRROR_REFUSED" | "CONFIRMATION_REQUIRED")
                ) =>
        {
            (ask(request(true, true)).await?, Some(error))
        }
        answer => (answer?, None),
    };
    if !args.dry_run {
        let mut failover = request(false, false);
        if !args.yes {
            status::describe_failover(&link)
                .lines()
                .for_each(output::say);
            let promoted = link
                .mirrors
                .iter()
                .filter(|one| one.state() == v1::MirrorState::Promoted);
            let question = format!(
                "Stop copying {} topic(s) for good? That loses {}, and groups repeat work.",
                link.mirrors.len() - promoted.count(),
                status::lost(&link).as_deref().unwrap_or("the lag")
            );
            context.confirm(&question, false)?;
            if let Some(change) = change_since(&link, &ask(request(true, false)).await?) {
                return Err(outdated(&change));
            }
            failover.mirrors = args
                .mirrors
                .only(link.mirrors.iter().map(|one| one.topic_id).collect());
        }
        link = ask(failover).await?;
    }
    output::document(
        context.format,
        &json!({ "promoted": !args.dry_run, "link": link_view::value(&link) }),
        || {
            let with_flags = format!("with {}, would promote", missing_flags(&link));
            let verb = match (&refusal, args.dry_run) {
                (Some(_), _) => &with_flags,
                (None, true) => "would promote",
                (None, false) => "promoted",
            };
            let mirrors = link.mirrors.iter();
            let due =
                mirrors.filter(|one| !args.dry_run || one.state() != v1::MirrorState::Promoted);
            status::describe_failover(&link)
                + &lines(due.map(|one| format!("{verb} {}", one.topic)))
        },
    )?;
    let refusal = refusal.filter(|_| !only_brings_back_topics(&link));
    refusal.map_or(Ok(()), |error| Err(error.into()))
}

/// What a failover would do `now` beyond what its question has `shown`. Warnings may come with time alone, so they do not count.
fn change_since(shown: &v1::Link, now: &v1::Link) -> Option<String> {
    let mirrors = |link: &v1::Link| {
        Vec::from_iter(
            link.mirrors
                .iter()
                .map(|one| (one.topic.clone(), one.topic_id)),
        )
    };
    if mirrors(shown) != mirrors(now) {
        return Some("the selected mirrors have changed".to_owned());
    }
    let most = |mirror: &v1::Mirror| mirror.lag_records.unwrap_or(u64::MAX);
    let mut pairs = shown.mirrors.iter().zip(&now.mirrors);
    if let Some((grown, _)) = pairs.find(|(before, after)| most(after) > most(before)) {
        return Some(format!(
            "the lag of {} has grown, or become unknown",
            grown.topic
        ));
    }
    let known = shown.verdict.iter().flat_map(|verdict| &verdict.findings);
    let known = btree::set(known.map(|one| (&one.code, &one.name)));
    let counts = |one: &v1::SwitchFinding| {
        one.code == Code::PutBack.name()
            || one
                .stops
                .iter()
                .any(|stop| stop.step() == SwitchStep::Failover)
    };
    let mut findings = now.verdict.iter().flat_map(|verdict| &verdict.findings);
    let new = findings.find(|one| counts(one) && !known.contains(&(&one.code, &one.name)))?;
    Some(format!(
        "the finding {} about {:?} has appeared",
        new.code, new.name
    ))
}

/// The flags without which a failover refuses.
fn missing_flags(link: &v1::Link) -> String {
    let findings = link.verdict.iter().flat_map(|verdict| &verdict.findings);
    let stops = findings.filter_map(|one| link_view::stop_of(one, SwitchStep::Failover));
    output::joined(btree::set(stops.map(|stop| stop.flag.clone())), " ")
}

/// Whether a failover needs `--force` only for topics that the source has deleted, which is no fault of the standby.
fn only_brings_back_topics(link: &v1::Link) -> bool {
    let findings = || link.verdict.iter().flat_map(|verdict| &verdict.findings);
    let deleted = btree::set(
        findings()
            .filter(|one| one.code == Code::Deleted.name())
            .map(|one| &one.name),
    );
    let mut refusals =
        findings().filter(|one| link_view::stop_of(one, SwitchStep::Failover).is_some());
    !deleted.is_empty() && refusals.all(|one| deleted.contains(&one.name))
}

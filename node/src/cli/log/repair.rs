//! `imprint log repair`.

use super::super::args::{Format, GlobalArgs};
use super::super::exit::CliError;
use super::super::output::{self, table};
use super::args::RepairArgs;
use super::directory::{self, Directory, relative, report_value};
use imprint_node_base::version::{LATEST, mark};
use imprint_raft::causes::with_causes;
use imprint_raft::datadir::version_mark;
use imprint_raft::disk::{InlineOffload, Io, RealDisk};
use imprint_raft::offline::check::{Place, Report, Verdict};
use imprint_raft::offline::repair::{self, RepairError, Source, SourceError, Step};
use imprint_raft::seams::SystemClock;
use serde_json::{Value, json};
use std::error::Error;
use std::io;
use std::sync::Arc;

/// A step and how it went.
struct Done {
    step: Step,
    /// `None` in a dry run, unless it would fail.
    result: Option<Result<(), String>>,
}

/// Plans, says so, does it unless it is a dry run, and looks again.
pub fn run(global: &GlobalArgs, args: &RepairArgs) -> Result<(), CliError> {
    let dir = Directory::open(&args.dir, false)?;
    if dir.place.group.is_some() {
        return Err(CliError::Usage(
            "a repair needs the whole data directory, since the state log is a part of it"
                .to_owned(),
        ));
    }
    // A later release may have written what this one takes for damage. An unreadable version marker is damage to report.
    if let Ok(found) = version_mark::load(&RealDisk, &dir.place.data) {
        mark::check(found, &dir.place.data, LATEST, LATEST)
            .map_err(|error| CliError::Usage(error.to_string()))?;
    }
    let source = match &args.from {
        Some(from) => Some(Source::open(&RealDisk, from).map_err(no_source)?),
        None => None,
    };
    let report = dir.check(false)?;
    if let Some(group) = args.give_up {
        return super::give_up::run(global, args, &dir, &report, group);
    }
    if args.dry_run {
        let steps = repair::plan(&report, source.as_ref());
        let foreseen = repair::foresee(&RealDisk, &dir.place, &steps, source.as_ref());
        let done: Vec<Done> = steps
            .into_iter()
            .zip(foreseen)
            .map(|(step, foreseen)| {
                let would_fail = |e| format!("would fail: {}", with_causes(&e));
                let result = foreseen.err().map(|e| Err(would_fail(e)));
                Done { step, result }
            })
            .collect();
        show(global.output, true, &dir.place, &done, &report)?;
        return directory::verdict(&dir.place, &report);
    }
    let mut done: Vec<Done> = Vec::new();
    let mut tell = |step: &Step, result: Result<(), RepairError>| {
        let result = Some(result.map_err(|error| with_causes(&error)));
        let step = step.clone();
        done.push(Done { step, result });
    };
    let look = || dir.check(false);
    let report = repair::repair(&io(), &dir.place, source.as_ref(), report, look, &mut tell)?;
    show(global.output, false, &dir.place, &done, &report)?;
    let failures = done.iter().filter(|one| matches!(one.result, Some(Err(_))));
    match failures.count() {
        0 => directory::verdict(&dir.place, &report),
        failed => Err(CliError::Fault(format!(
            "{failed} of {} repairs failed; damaged files or logs: {}",
            done.len(),
            report.of(Verdict::Damaged).count()
        ))),
    }
}

fn no_source(error: SourceError) -> CliError {
    match error {
        SourceError::NotThere(path) => CliError::NoSuchFile {
            path: path.display().to_string(),
        },
        other => failed(other),
    }
}

pub(super) fn io() -> Io {
    Io::new(
        Arc::new(RealDisk),
        Arc::new(InlineOffload),
        Arc::new(SystemClock),
    )
}

pub(super) fn failed(error: impl Error) -> CliError {
    CliError::Io(io::Error::other(with_causes(&error)))
}

fn show(
    format: Format,
    dry_run: bool,
    place: &Place,
    done: &[Done],
    report: &Report,
) -> Result<(), CliError> {
    let value = json!({
        "dry_run": dry_run,
        "steps": done.iter().map(|one| step_value(place, one)).collect::<Value>(),
        "report": report_value(place, report),
    });
    output::document(format, &value, || table(place, done, report))
}

fn outcome(result: Option<&Result<(), String>>) -> &str {
    match result {
        None => "planned",
        Some(Ok(())) => "done",
        Some(Err(error)) => error,
    }
}

fn step_value(place: &Place, one: &Done) -> Value {
    json!({
        "what": one.step.what,
        "path": relative(place, &one.step.path),
        "group": one.step.group,
        "done": matches!(one.result, Some(Ok(()))),
        "error": one.result.as_ref().and_then(|result| result.as_ref().err()),
    })
}

fn table(place: &Place, done: &[Done], report: &Report) -> String {
    let repairs = table! {
        for one in done,
        "PATH" => relative(place, &one.step.path),
        "REPAIR" => one.step.what,
        "OUTCOME" => outcome(one.result.as_ref()),
    };
    let is_damaged = report.of(Verdict::Damaged).next().is_some();
    let mut text = match (done.is_empty(), is_damaged) {
        (true, false) => "nothing to repair\n".to_owned(),
        (true, true) => "nothing that could be repaired\n".to_owned(),
        (false, _) => repairs,
    };
    // What a plan says is not done yet.
    let when = match done.iter().any(|one| one.result.is_none()) {
        true => "damaged now",
        false => "still damaged",
    };
    for item in report.of(Verdict::Damaged) {
        text.push_str(&format!(
            "{when}: {}: {}\n",
            relative(place, &item.path),
            item.found
        ));
    }
    if is_damaged {
        text.push_str(
            "A running node repairs itself from the other replicas. --from DIR repairs from a copy of another node's directory; \
             --give-up GROUP gives up the batches that no replica has.\n",
        );
    }
    text
}

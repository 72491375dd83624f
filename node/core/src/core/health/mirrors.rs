//! The problems of links and their mirrors that this node knows of.

use super::Health;
use imprint_proto::v1::MirrorState;

/// A mirror that has caught up once is a problem from this lag on.
const MAX_LAG_MS: u64 = 60_000;
/// How long fetches may fail before that is a problem. Outlasts an election at the source.
const MAX_FAILING_MS: u64 = 30_000;

/// Names the first problem and counts the rest, since one cause often affects every topic.
pub(super) fn summarize(mut problems: impl Iterator<Item = String>) -> Option<String> {
    let first = problems.next()?;
    Some(match problems.count() {
        0 => first,
        count => format!("{first} (and {count} more)"),
    })
}

impl Health {
    pub(super) fn mirror_problems(&self) -> Vec<String> {
        let (state, report, now_us) = (
            self.node.controller(),
            self.node.mirror_report(),
            self.wall_clock.now_micros(),
        );
        let mirrors = || {
            state
                .sections
                .mirrors
                .topics
                .iter()
                .filter(|(_, mirror)| !mirror.is_promoted())
        };
        let stopped = mirrors().filter_map(|(name, mirror)| match (mirror.state(), &mirror.halt) {
            (MirrorState::Sealing, _) => Some(format!("mirror {name:?} is sealed: finish `imprint mirror promote` or `failover`, or run `imprint mirror resume`")),
            (_, halt) => Some(format!("mirror {name:?} is halted: {}", halt.as_ref()?.reason)),
        });
        let suspect = mirrors().filter(|(_, mirror)| mirror.is_suspect);
        let suspect = suspect.map(|(name, _)| {
            format!("mirror {name:?} may differ from its source: run `imprint mirror verify`")
        });
        let pending = mirrors().filter_map(|(name, _)| {
            let (key, value) = state.pending_settings(name).pop_first()?;
            Some(format!("the source of mirror {name:?} has changed {key} to {value:?}, which could delete records: see `imprint mirror accept`"))
        });
        let delayed =
            mirrors()
                .filter(|(_, mirror)| mirror.follows())
                .flat_map(|(name, mirror)| {
                    let report = &report;
                    state.topics[name].partitions.iter().enumerate().filter_map(
                        move |(index, partition)| {
                            let progress = report.partitions.get(&partition.partition_id)?;
                            let lag_ms = progress.lag_ms_or(mirror.current_us, now_us);
                            let records = progress.lag_records().map_or(String::new(), |records| {
                                format!("{records} record(s) and ")
                            });
                            let cause = match progress.problem.as_str() {
                                "" => {
                                    "it copies too slowly, or a transaction is open at the source"
                                }
                                problem => problem,
                            };
                            let is_late = progress.problem_ms >= MAX_FAILING_MS
                                || !mirror.is_copying
                                    && progress.lag_ms.is_some()
                                    && lag_ms >= MAX_LAG_MS;
                            is_late.then(|| {
                                format!(
                                    "mirror {name}/{index} is {records}{} s behind: {cause}",
                                    lag_ms / 1000
                                )
                            })
                        },
                    )
                });
        let links = report.links.iter().filter_map(|(name, notes)| {
            summarize(
                notes
                    .problems
                    .iter()
                    .map(|problem| format!("link {name:?}: {problem}")),
            )
        });
        let standbys = state.active_followings().flat_map(|(_, following)| {
            let problems = following.problems.iter();
            problems.map(|problem| format!("link {:?}: {problem}", following.link))
        });
        [
            summarize(standbys),
            summarize(stopped),
            summarize(suspect),
            summarize(pending),
            summarize(delayed),
        ]
        .into_iter()
        .flatten()
        .chain(links)
        .collect()
    }
}

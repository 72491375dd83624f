//! A partition's only replica is damaged. An operator gives up the damage, and every other batch stays readable (I51).

use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use imprint_raft::disk::{InlineOffload, Io};
use imprint_raft::offline::check::{self, Options};
use imprint_raft::offline::repair::Gaps;

use crate::check::Invariant::{IntactIsReadable, Liveness};
use crate::check::{Log, audit};
use crate::faults::batches;
use crate::history::{note, require, violated};
use crate::scenario::{PATIENCE, Scenario};
use crate::workload::repair;
use crate::world::drive::DATA_DIR;
use crate::world::{Machine, Stop, now};

impl Scenario {
    /// The partition leaves the model, which has no gaps, so this ends a run. Returns the number of gaps.
    pub(super) fn damage_only_replica(&mut self, topic: &str) -> usize {
        let mut model = self.shared.model.borrow_mut();
        let id = model.log_named(topic, 0).partition.id;
        let log = model.logs.remove(&id).expect("it was just found");
        drop(model);
        let host = *log.voters.keys().next().expect("it has a replica");
        self.world.machine(host).stop(Stop::Graceful);
        self.wait(Liveness, now() + PATIENCE, |world, _| {
            let is_running = world.machine_of(host).is_running();
            is_running.then(|| format!("{host} does not stop"))
        });
        let lost = batches::destroy_some(&log, host, &self.rng);
        let gaps = match lost.is_empty() {
            true => Vec::new(),
            false => give_up(self.world.machine_of(host), &log).unwrap_or_else(|error| {
                violated!(IntactIsReadable, "{}: no gap: {error}", log.partition)
            }),
        };
        note!("{} gives up offsets {gaps:?}", log.partition);
        require!(
            IntactIsReadable,
            BTreeSet::from_iter(gaps.iter().cloned().flatten()) == lost,
            "{} gives up offsets {gaps:?}, but the damaged ones are {lost:?}",
            log.partition
        );
        self.world.machine(host).allow_start();
        self.wait(Liveness, now() + PATIENCE, audit::unmet_readiness);
        let stuck = format!("{} is not read to its end", log.partition);
        let reader = repair::read_around(self.actor(), log, lost);
        let reader = self.world.spawn_client(reader);
        self.join(IntactIsReadable, now() + PATIENCE, &[reader], &stuck);
        gaps.len()
    }
}

/// What `imprint log repair --give-up` does. Returns the offsets that it names as lost.
fn give_up(machine: &Machine, log: &Log) -> Result<Vec<Range<u64>>, Box<dyn Error>> {
    let disk = &machine.drive.disk;
    let place = check::locate(disk, Path::new(DATA_DIR))?;
    let options = Options {
        quick: false,
        formation: &|_| Ok(String::new()),
        meta: &|_| None,
        progress: &|_| {},
    };
    let report = check::check(disk, &place, &options)?;
    let gaps = Gaps::plan(disk, &place, &report, (log.partition.id, false))??;
    let clock = machine.clock.clone();
    let io = Io::new(Arc::new(disk.clone()), Arc::new(InlineOffload), clock);
    gaps.leave(&io, &place)?;
    Ok(Vec::from_iter(gaps.gaps.into_iter().map(|gap| gap.offsets)))
}

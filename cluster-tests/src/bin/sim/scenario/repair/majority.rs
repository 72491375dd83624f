//! All nodes but one are lost for good. An operator recovers the survivor, which may lag, and adds empty nodes to it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use imprint_node_server::node::recover::Recovery;
use imprint_raft::disk::{InlineOffload, Io};

use super::Counts;
use crate::check::Invariant::{IntactIsReadable, Liveness};
use crate::check::replicas::Observer;
use crate::check::{Log, audit};
use crate::faults::{Cut, Fault};
use crate::history::{note, violated};
use crate::plan::power_loss;
use crate::scenario::{PATIENCE, Scenario};
use crate::workload::{repair, writers};
use crate::world::drive::DATA_DIR;
use crate::world::{Host, Service, Stop, now};

/// The log end offset that the survivor keeps, by former partition id.
type Ends = BTreeMap<u64, u64>;

/// What a forced recovery did to the plan's partitions.
#[derive(Default)]
pub(super) struct Cuts {
    recoveries: usize,
    shortened: usize,
    emptied: usize,
    /// The consumer group had received records that are gone.
    behind_group: usize,
}

impl Cuts {
    pub(super) fn counts(&self) -> Counts {
        vec![
            ("recoveries from a lost majority", self.recoveries),
            ("partitions that a recovery cut", self.shortened),
            ("partitions that a recovery emptied", self.emptied),
            (
                "cuts of records that a group had received",
                self.behind_group,
            ),
        ]
    }
}

impl Scenario {
    /// Ends all clients, and leaves a cluster of one. Mostly, new records have then taken the offsets that were lost.
    pub(super) fn lose_majority(&mut self) -> Cuts {
        let survivor = self.rng.pick(&self.world.nodes());
        self.stop_all_behind(survivor);
        let logs = std::mem::take(&mut self.shared.model.borrow_mut().logs);
        let held = Vec::from_iter(logs.values().map(|log| log.end_on(survivor)));
        let ends = self.recover_directory(survivor);
        self.start_alone(survivor);
        let mut cuts = Cuts {
            recoveries: 1,
            ..Cuts::default()
        };
        let mut writers = Vec::new();
        for (mut log, held) in logs.into_values().zip(held) {
            let (former_end, received) = (log.end(), log.delivered.len());
            let end = ends.get(&log.partition.id).copied().unwrap_or(0);
            log.partition.id = self.recovered_id(survivor, &log);
            let disk = self.world.machine_of(survivor).drive.disk.clone();
            log.continue_on((survivor, disk), held, end);
            cuts.shortened += usize::from((1..former_end).contains(&end));
            cuts.emptied += usize::from(end == 0);
            cuts.behind_group += usize::from(log.delivered.len() < received);
            let partition = log.partition.clone();
            self.shared
                .model
                .borrow_mut()
                .logs
                .insert(partition.id, log);
            if !self.rng.one_in(4) {
                let writer = writers::zeros::write_beyond(self.actor(), partition, former_end);
                writers.push(self.world.spawn_client(writer));
            }
        }
        let refuses = "a recovered partition accepts no write";
        self.join(Liveness, now() + PATIENCE, &writers, refuses);
        cuts
    }

    /// First the survivor misses the last writes: to all Raft groups, or to those that one peer leads.
    fn stop_all_behind(&mut self, survivor: Host) {
        self.run_for(self.rng.within(200..600));
        let cut = self.rng.pick(&[Cut::OnePeer, Cut::OnePeer, Cut::Isolate]);
        let (fault, lasts) = (Fault::Partition(cut), self.rng.within(300..1500));
        note!("fault on {survivor}, the only one to survive: {fault:?}");
        let mut model = self.shared.model.borrow_mut();
        model.errors.fault_began(fault, now() + lasts);
        let undo = fault.inject(survivor, &mut self.world, &mut model, &self.rng);
        drop(model);
        self.run_for(lasts);
        for machine in &mut self.world.machines {
            machine.stop(self.rng.pick(&[Stop::Kill, power_loss(&self.rng)]));
        }
        self.wait(Liveness, now() + PATIENCE, |world, _| {
            let running = world.machines.iter().find(|it| it.is_running())?;
            Some(format!("{} does not stop", running.host))
        });
        self.world.end_clients();
        undo(&mut self.world);
    }

    /// What `imprint cluster recover` does.
    fn recover_directory(&mut self, survivor: Host) -> Ends {
        let machine = self.world.machine_of(survivor);
        let disk = Arc::new(machine.drive.disk.clone());
        let io = Io::new(disk, Arc::new(InlineOffload), machine.clock.clone());
        let (entropy, ends) = (self.rng.fork(), Rc::<RefCell<Ends>>::default());
        let found = Rc::clone(&ends);
        let recover = async move {
            let recovery = Recovery::inspect(io, Path::new(DATA_DIR)).await?;
            found.replace(Ends::from_iter(recovery.partitions.iter().filter_map(
                |one| {
                    let id = one.topic.partitions[one.index].partition_id;
                    Some((id, one.offsets.as_ref()?.end))
                },
            )));
            recovery.apply(&entropy).await
        };
        let task = self.world.spawn_client(async move {
            if let Err(error) = recover.await {
                violated!(IntactIsReadable, "{survivor} can't be recovered: {error}");
            }
        });
        self.join(Liveness, now() + PATIENCE, &[task], "a recovery hangs");
        ends.take()
    }

    /// The other machines become spares with empty volumes.
    fn start_alone(&mut self, survivor: Host) {
        for machine in &mut self.world.machines {
            if machine.host != survivor {
                machine.drive.erase();
                machine.service = Service::Spare;
                let seeds = &mut machine.config.seeds;
                seeds.retain(|seed| seed.host == survivor.to_string());
                self.world.network.lock().power_on(machine.host);
            }
            machine.allow_start();
        }
        self.observer = Observer::default();
        self.shared.model.borrow_mut().forget_members();
        self.wait(Liveness, now() + PATIENCE, audit::unmet_readiness);
    }

    /// A partition that restarts empty has a new id.
    fn recovered_id(&self, survivor: Host, log: &Log) -> u64 {
        let node = self.world.machine_of(survivor).internals();
        let state = node.expect("it is ready").core.controller();
        let partitions = &state.topics[log.partition.topic.as_str()].partitions;
        partitions[log.partition.index as usize].partition_id
    }

    pub(super) fn regrow(&mut self) {
        let machines = self.world.machines.iter();
        let spares = machines.filter(|machine| machine.service == Service::Spare);
        let spares = Vec::from_iter(spares.map(|machine| machine.host));
        self.finish("the replication is not restored", |actor| {
            repair::regrow(actor, spares)
        });
    }
}

//! Damage to the logs of the controller and of internal topics, which a running node repairs by reopening its replica.

use bytes::Bytes;
use imprint_proto::batch::{StampedBatch, split_batches};
use imprint_raft::consensus::Group;

use crate::history::note;
use crate::world::{Host, Machine, Rng, World, drive::flip};

/// Flips a bit in each such log on `host`, or `only` in those of one topic, unless another replica of it is down or damaged too.
pub fn damage(world: &World, host: Host, only: Option<&str>, rng: &Rng) {
    let machine = world.machine_of(host);
    let Some(node) = machine.internals().filter(|_| machine.is_up()) else {
        return;
    };
    let ids = only.map_or_else(|| node.state_machines(), |topic| node.raft_groups_of(topic));
    for replica in ids.into_iter().filter_map(|id| node.groups.get(id)) {
        let replicas = world
            .started()
            .filter_map(|(_, other)| other.groups.get(replica.id()));
        let intact = replicas.filter(|other| !other.journal().is_damaged());
        if intact.count() == replica.members().len() {
            flip_and_read(machine, &replica, rng);
        }
    }
}

/// The read stands for that of a new member, which is how a node finds such damage without the scrub.
fn flip_and_read(machine: &Machine, replica: &Group, rng: &Rng) -> Option<()> {
    let (journal, disk) = (replica.journal(), &machine.drive.disk);
    let (kept, path) = (
        journal.start_offset()..replica.commit_offset(),
        journal.segments().pop()?.path,
    );
    let (mut end, mut candidates) = (0, Vec::new());
    for bytes in split_batches(Bytes::from(disk.contents(&path).ok()?)).map_while(Result::ok) {
        let place = end..end + bytes.len();
        end = place.end;
        let Ok(batch) = StampedBatch::verify(bytes, replica.id()) else {
            break;
        };
        let offsets = batch.base_offset()..batch.next_offset();
        let cached = journal.read_stamped_cached(offsets.start, offsets.end, u64::MAX);
        if kept.contains(&offsets.start) && cached.is_none() {
            candidates.push((place, offsets));
        }
    }
    let (place, offsets) = (!candidates.is_empty()).then(|| rng.pick(&candidates))?;
    let (at, bit) = (place.start + rng.index(place.len()), rng.index(8));
    disk.rewrite(&path, flip(at, bit)).ok()?;
    let read = machine.in_process(|| journal.read_stamped(offsets.start, offsets.end, u64::MAX));
    note!(
        "flip a bit on {}: byte {at} of {}; a read gives {:?}",
        machine.host,
        path.display(),
        read.err().map(|error| error.to_string())
    );
    Some(())
}

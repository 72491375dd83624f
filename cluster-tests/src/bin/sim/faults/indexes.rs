//! Damage to the indexes of segments. They are derived, so every node may have any of it at any time, and no reply may change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::history::note;
use crate::world::drive::{group_dir, group_of};
use crate::world::{Host, Machine, Rng, World};

#[derive(Debug, Clone, Copy)]
enum Harm {
    Delete,
    Truncate,
    Flip,
    Zero,
    /// Its log may have been truncated since.
    OlderCopy,
    OtherSegment,
    OtherReplica,
    OtherPartition,
}

const HARMS: [Harm; 8] = [
    Harm::Delete,
    Harm::Truncate,
    Harm::Flip,
    Harm::Zero,
    Harm::OlderCopy,
    Harm::OtherSegment,
    Harm::OtherReplica,
    Harm::OtherPartition,
];

/// Every index that any node had at the moment of a fault.
#[derive(Default)]
pub struct Copies(BTreeSet<(Host, PathBuf, Vec<u8>)>);

/// Where the indexes of a machine's segments belong, and their contents if they exist.
fn indexes(machine: &Machine) -> impl Iterator<Item = (PathBuf, Option<Vec<u8>>)> {
    let is_segment = |path: &PathBuf| {
        let is_in_log = group_of(path).is_some_and(|id| path.parent() == Some(&group_dir(id)));
        is_in_log && path.extension().is_some_and(|end| end == "seg")
    };
    let disk = &machine.drive.disk;
    disk.files().into_iter().filter(is_segment).map(|segment| {
        let path = segment.with_extension("seg.idx");
        let bytes = disk.contents(&path).ok();
        (path, bytes)
    })
}

impl Copies {
    /// Damages about half of the indexes of `host`.
    pub fn damage(&mut self, world: &World, host: Host, rng: &Rng) {
        for machine in &world.machines {
            let copy = |(path, bytes): (_, Option<_>)| Some((machine.host, path, bytes?));
            self.0.extend(indexes(machine).filter_map(copy));
        }
        let machine = world.machine_of(host);
        let state = if machine.is_up() { "up" } else { "down" };
        for (path, old) in indexes(machine).filter(|_| rng.one_in(2)) {
            let (harm, old) = (rng.pick(&HARMS), old.unwrap_or_default());
            let Some(new) = self.harmed(harm, (host, &path), &old, rng) else {
                continue;
            };
            let (shown, len) = (path.display(), old.len());
            note!("index damage on {host}, which is {state}: {harm:?}, {len} bytes of {shown}");
            let new = (!matches!(harm, Harm::Delete)).then_some(new);
            machine.drive.tamper(&path, new.as_deref());
        }
    }

    /// `None` if the harm can't be done to this file.
    fn harmed(&self, harm: Harm, file: (Host, &Path), old: &[u8], rng: &Rng) -> Option<Vec<u8>> {
        let (mut new, at) = (old.to_vec(), rng.index(old.len().max(1)));
        match harm {
            Harm::Delete => new.clear(),
            Harm::Truncate => new.truncate(at),
            Harm::Flip => *new.get_mut(at)? ^= rng.within(1..256) as u8,
            Harm::Zero => new[at..old.len().min(at + rng.pick(&[8, 64, 512]))].fill(0),
            _ => {
                let is_source = |(host, path, bytes): &&(Host, PathBuf, Vec<u8>)| {
                    let is_same_log = group_of(path) == group_of(file.1);
                    bytes != old
                        && match harm {
                            Harm::OlderCopy => (*host, path.as_path()) == file,
                            Harm::OtherReplica => *host != file.0 && path == file.1,
                            Harm::OtherSegment => is_same_log && path != file.1,
                            _ => !is_same_log,
                        }
                };
                let sources = Vec::from_iter(self.0.iter().filter(is_source));
                new.clone_from(&sources.get(rng.index(sources.len().max(1)))?.2);
            }
        }
        (new != old).then_some(new)
    }
}

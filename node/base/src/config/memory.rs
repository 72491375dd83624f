//! Fits the default memory budgets to `limits.memory_bytes`, which `serve` takes from its cgroup unless it is set.

use super::{
    Origin, Settings, Written,
    keys::{self, Typed},
    written::{Entry, Text},
};
use crate::support::units::format_size;
use std::path::Path;

const MIB: u64 = 1 << 20;
/// The declared defaults suit this much memory or more. They add up to less than half of it.
const FULL_DEFAULTS_FROM: u64 = 2048 * MIB;

/// Each budget, with the setting that it must not be below.
const BUDGETS: [(Typed<u64>, Option<Typed<u64>>); 7] = [
    (keys::STORAGE_TAIL_CACHE_TOTAL_BYTES, None),
    (keys::COMPACTION_MAP_BYTES, None),
    (keys::TIER_CACHE_BYTES, None),
    (keys::LIMITS_NODE_BYTES, Some(keys::LIMITS_PARTITION_BYTES)),
    (keys::LIMITS_READ_BYTES, Some(keys::LIMITS_MAX_POLL_BYTES)),
    (keys::KAFKA_FETCH_SESSION_BYTES, None),
    (keys::KAFKA_SHARE_SESSION_BYTES, None),
];

/// Lowers the budgets that are not set, in proportion to the memory. `detected` applies unless `limits.memory_bytes` is set.
pub(super) fn fit(written: &mut Written, detected: Option<u64>) {
    let given = Settings::of(written);
    let mut default_to = |path, bytes| {
        written.entries.entry(path).or_insert_with(|| Entry {
            text: Text::One(format_size(bytes)),
            origin: Origin::Default,
        });
    };
    let memory = given.get(keys::LIMITS_MEMORY_BYTES).or(detected);
    // Version 1 of cgroups writes a huge number for no limit.
    let Some(memory) = memory.filter(|bytes| *bytes <= keys::MOST_MEMORY_BYTES) else {
        return;
    };
    let memory = memory.max(keys::LEAST_MEMORY_BYTES);
    default_to(keys::LIMITS_MEMORY_BYTES.path, memory);
    if memory >= FULL_DEFAULTS_FROM {
        return;
    }
    for (budget, floor) in BUDGETS {
        let full = Settings::default().get(budget);
        let share = full * memory / FULL_DEFAULTS_FROM / MIB * MIB;
        let floor = floor.map_or(0, |key| given.get(key));
        default_to(budget.path, share.max(floor).min(full));
    }
}

/// What the budgets leave of the node's memory, and at least half of it: they are seldom all full. `None` without a limit.
pub fn memory_for_replicas(settings: &Settings) -> Option<u64> {
    let memory = settings.get(keys::LIMITS_MEMORY_BYTES)?;
    let budgets = BUDGETS.into_iter().map(|(budget, _)| settings.get(budget));
    Some(memory - budgets.sum::<u64>().min(memory / 2))
}

/// The lowest memory limit of this process's cgroup and its ancestors, in version 1 or 2. `root` is the file system's.
pub fn cgroup_limit(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).ok();
    let mut limits = Vec::new();
    for line in read(Path::new("proc/self/cgroup"))?.lines() {
        let (controllers, own) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[_]) = match controllers {
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            "memory" => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => continue,
        };
        // A container may see its own cgroup at the mount point, and not under its name.
        for cgroup in Path::new(own.trim_start_matches('/')).ancestors() {
            let texts = files
                .iter()
                .map(|file| read(&Path::new(mount).join(cgroup).join(file)));
            limits.extend(texts.filter_map(|text| text?.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ServeArgs, load_within};

    /// The tail caches, produce and read budgets in MiB.
    fn budgets(detected_mib: u64, set: &[&str]) -> [u64; 3] {
        let args = ServeArgs {
            set: set.iter().map(ToString::to_string).collect(),
            ..ServeArgs::default()
        };
        let (config, written) =
            load_within(&args, &Default::default(), Some(detected_mib * MIB)).unwrap();
        let tail = Settings::of(&written).get(keys::STORAGE_TAIL_CACHE_TOTAL_BYTES);
        [tail, config.limits.node_bytes, config.limits.read_bytes].map(|bytes| bytes / MIB)
    }

    #[test]
    fn default_budgets_follow_the_limit_and_given_ones_stay() {
        assert_eq!(budgets(1 << 40, &[]), [256, 128, 128]);
        assert_eq!(budgets(512, &[]), [64, 32, 32]);
        assert_eq!(budgets(10, &[]), [16, 16, 16]);
        assert_eq!(budgets(512, &["limits.read_bytes=200MiB"]), [64, 32, 200]);
        assert_eq!(
            budgets(512, &["limits.partition_bytes=64MiB"]),
            [64, 64, 32]
        );
        assert_eq!(budgets(512, &["limits.memory_bytes=1GiB"]), [128, 64, 64]);
        assert_eq!(budgets(512, &["limits.memory_bytes=8GiB"]), [256, 128, 128]);
    }

    #[test]
    fn replicas_get_what_the_budgets_leave_of_any_limit() {
        let left = |detected: u64| {
            let (_, written) =
                load_within(&ServeArgs::default(), &Default::default(), Some(detected)).unwrap();
            memory_for_replicas(&Settings::of(&written)).map(|bytes| bytes / MIB)
        };
        assert_eq!(
            [512 * MIB, 4096 * MIB + 4096, 1 << 62].map(left),
            [Some(288), Some(3200), None]
        );
    }

    fn limit(cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let files = files
            .iter()
            .map(|(name, text)| (format!("sys/fs/cgroup/{name}"), *text));
        for (name, text) in files.chain([("proc/self/cgroup".into(), cgroups)]) {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        cgroup_limit(root.path())
    }

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_counts() {
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        assert_eq!(limit("0::/\n", &[("memory.max", "7\n")]), Some(7));
        let service = [
            ("slice/memory.high", "5\n"),
            ("slice/unit/memory.max", "9\n"),
        ];
        assert_eq!(limit("0::/slice/unit\n", &service), Some(5));
        let container = [("memory/memory.limit_in_bytes", "3\n")];
        assert_eq!(
            limit("5:cpu:/a\n4:memory:/docker/a\n0::/\n", &container),
            Some(3)
        );
    }
}

//! The table of producers is lost, and much of the log that it would be read from again is damaged.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use imprint_cluster_tests::hold::verify_equal;
use imprint_corpus::eventually;

use super::{TOPIC, start};

const VICTIM: u64 = 1;
/// Some segments' worth.
const MESSAGES: usize = 600;

fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("a stopped node's directory");
    let files = files.map(|file| file.expect("an entry").path());
    let mut found: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|end| end == "seg"))
        .collect();
    found.sort();
    found
}

fn flip(path: &Path) {
    let file = fs::File::options().read(true).write(true).open(path);
    let file = file.expect("a segment");
    let mut byte = [0];
    file.read_exact_at(&mut byte, 5_000).expect("it is longer");
    byte[0] ^= 1;
    file.write_all_at(&byte, 5_000).expect("written");
}

/// What the others do meanwhile.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Meanwhile {
    Nothing,
    /// Nobody can give the damaged part any more.
    Trim,
    /// Nor anything else of what is there.
    TrimAll,
}

/// Each opening finds the next damaged segment only, so no time may pass between them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_its_table_of_producers_and_much_more_comes_back() {
    for meanwhile in [Meanwhile::Nothing, Meanwhile::Trim, Meanwhile::TrimAll] {
        eprintln!("{meanwhile:?}");
        let (mut cluster, topic) = start().await;
        let input = cluster.dir().join("input");
        let line = format!("{}\n", "x".repeat(900));
        fs::write(&input, line.repeat(MESSAGES)).expect("written");
        let input = input.to_string_lossy().into_owned();
        let produce = ["produce", TOPIC, "--batch", "10", "--file", &input];
        cluster.imprint_ok(&produce);
        cluster.wait_serves(TOPIC, VICTIM).await;
        cluster.kill(VICTIM);
        let groups = cluster.node(VICTIM).data_dir.join("groups");
        let group = groups.join(format!("{:020}", topic.partitions[0].partition_id));
        let all = segments(&group);
        let (_, sealed) = all.split_last().expect("some");
        assert!(sealed.len() >= 6, "{all:?}");
        sealed.iter().for_each(|path| flip(path));
        // Not there where it was never saved.
        drop(fs::remove_file(group.join("producers")));
        if meanwhile == Meanwhile::TrimAll {
            cluster.imprint_ok(&produce);
        }
        if meanwhile != Meanwhile::Nothing {
            let all = MESSAGES * (1 + usize::from(meanwhile == Meanwhile::TrimAll));
            let before = (all - 50).to_string();
            cluster.imprint_ok(&[
                "topic", "trim", TOPIC, "-p", "0", "--before", &before, "--yes",
            ]);
        }
        cluster.start_node(VICTIM);
        cluster.imprint_ok(&["cluster", "wait-ready", "--timeout", "60s"]);
        cluster.wait_serves(TOPIC, VICTIM).await;
        cluster.imprint_ok(&produce);
        verify_equal(&cluster, TOPIC).await;
        eventually!("no damage is left", cluster.metrics(VICTIM), |metrics| {
            metrics.contains("imprint_damaged_ranges 0")
                && metrics.contains("imprint_replicas_down 0")
        })
        .await;
    }
}

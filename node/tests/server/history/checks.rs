//! What `verify`, `can-stop`, health and the offline tools say about history.

use super::*;
use imprint_corpus::eventually;
use imprint_raft::{
    disk::{InlineOffload, Io, RealDisk},
    offline::{
        Field,
        check::{self, Options, Report, Verdict},
        repair::{self, Source},
        small,
    },
    seams::SystemClock,
};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

impl Cluster {
    /// Three nodes whose closed segments are adopted, and the path of the first history file on each.
    async fn with_history() -> (Self, Vec<PathBuf>) {
        let cluster = Self::new().await;
        cluster.write_transactions(0).await;
        let leader = cluster.partition().await.leader_node;
        let sealed_end = cluster.journal(leader).await.active_segment().unwrap();
        cluster.alter(&[("cleanup_policy", "compact")]).await;
        let mut files = Vec::new();
        for node in NODES {
            cluster.wait_adopted(node, sealed_end).await;
            let journal = cluster.journal(node).await;
            let name = journal.manifest().rows[0].segment_name();
            files.push(journal.history_dir().join(name));
        }
        (cluster, files)
    }

    pub(super) async fn verify(&self) -> v1::PartitionVerification {
        eventually!("every replica is compared", {
            let admin = self.client.admin();
            let verified = admin.verify("t", Duration::from_secs(30)).await;
            verified.ok()?.pop().filter(|found| !found.incomplete)
        })
        .await
    }

    /// Runs a command at a node that is up. Returns its stdout, or its stderr if it fails.
    pub(super) fn imprint(&self, line: &str) -> Result<String, String> {
        let node = &self.configs[*self.nodes.keys().next().unwrap() as usize - 1];
        let output = crate::readiness::imprint(node, line);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        match output.status.success() {
            true => Ok(text(output.stdout)),
            false => Err(text(output.stderr)),
        }
    }

    /// Repeats a command, which must never succeed, until its error contains `why`.
    pub(super) async fn wait_refused(&self, line: &str, why: &str) {
        eventually!(why, {
            let error = self.imprint(line).unwrap_err();
            eprintln!("{line}: {error}");
            error.contains(why)
        })
        .await;
    }
}

fn flip_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[5_000] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_fails_verify_and_blocks_a_stop_until_it_is_repaired_or_given_up() {
    let (mut cluster, files) = Cluster::with_history().await;
    let verified = cluster.verify().await;
    assert!(verified.equal, "{verified:?}");
    for replica in &verified.replicas {
        let history = replica.history.as_ref().unwrap();
        assert!(history.segments > 1 && history.records == history.end_offset);
    }
    let admin = cluster.client.admin();
    let can_stop = async || {
        admin
            .can_stop(&[1])
            .await
            .ok()
            .filter(|reply| reply.can_stop)
    };
    eventually!("a node can stop", can_stop().await).await;

    let name = files[0].file_name().unwrap().to_str().unwrap();
    let intact = fs::read(&files[0]).unwrap();
    flip_bit(&files[1]);
    let verified = cluster.verify().await;
    let problem = &verified.problem;
    assert!(
        !verified.equal && problem.contains("node 2") && problem.contains(name),
        "{verified:?}"
    );
    eventually!("the file is repaired", cluster.verify().await.equal).await;
    assert!(fs::read(&files[1]).unwrap() == intact);

    let lost = cluster.journal(1).await.manifest().rows[0].offsets();
    let give_up = format!("topic give-up t -p 0 --lose-offsets {lost:?} -y");
    cluster
        .wait_refused(&format!("{give_up} -y"), "reports no lost file")
        .await;
    let end = cluster.partition().await.end_offset;
    let mut kept = read(&cluster.client, "t").await;
    let gone = cluster.batches(1, lost.end).await;
    let gone = gone.iter().flat_map(|(batch, _)| records_of(batch));
    let gone = BTreeSet::from_iter(gone.map(|record| record.payload()));
    let before = kept.len();
    kept.retain(|text| !gone.contains(text.as_bytes()));
    assert!((1..before).contains(&kept.len()));

    // The same batch is damaged everywhere, so no repair is possible.
    for file in &files {
        flip_bit(file);
    }
    assert!(!cluster.verify().await.equal);
    eventually!("every replica says that it is stuck", {
        let replicas = cluster.partition().await.replicas;
        let is_stuck =
            |error: &str| error.starts_with("lacks 1 history file") && error.contains("stuck");
        replicas.iter().all(|one| is_stuck(&one.error))
    })
    .await;
    eventually!("the blockers and problems say so too", {
        let blockers = admin.can_stop(&[1]).await.unwrap().blockers;
        let problems = admin.status().await.unwrap().problems;
        eventually::check(
            (blockers.concat(), problems.concat()),
            |(blockers, problems)| {
                blockers.contains("node 2 lacks history files")
                    && problems.contains("lacks 1 history file")
            },
        )
    })
    .await;
    let problem = cluster.verify().await.problem;
    assert!(problem.contains("imprint topic give-up"), "{problem}");

    let away = cluster.partition().await.leader_node % 3 + 1;
    cluster.stop(&[away]).await;
    let may_have = format!("node {away} does not answer, and may have a good copy");
    cluster
        .wait_refused(&format!("{give_up} -y"), &may_have)
        .await;
    cluster.start(&[away]).await;
    assert!(!cluster.verify().await.equal);
    eventually!("every replica has looked for the file", {
        let listed = cluster.imprint("topic give-up t -p 0 --dry-run");
        let listed = listed.unwrap_or_default();
        let problems = admin.status().await.unwrap().problems.concat();
        eventually::check((listed, problems), |(listed, problems)| {
            listed.contains(&format!("{lost:?}")) && problems.contains("imprint topic give-up")
        })
    })
    .await;
    cluster.wait_refused(&give_up, "--yes --yes").await;
    let more = format!(
        "topic give-up t -p 0 --lose-offsets 0..{} -yy",
        lost.end + 1
    );
    cluster
        .wait_refused(&more, "the lost files have the offsets")
        .await;

    let damaged = fs::read(&files[0]).unwrap();
    cluster.imprint(&format!("{give_up} -y")).unwrap();
    for (node, file) in NODES.into_iter().zip(&files) {
        eventually!("the damaged file is kept", {
            let mut aside = fs::read_dir(data_of(file).join("quarantine"))
                .ok()?
                .flatten();
            aside.find(|entry| {
                entry.file_name().to_string_lossy().contains("-given-up-")
                    && fs::read(entry.path()).unwrap() == damaged
            })
        })
        .await;
        assert!(
            cluster.committed_by_kafka(node, 0..end).await == kept,
            "node {node}"
        );
    }
    assert!(read(&cluster.client, "t").await == kept);
    assert!(cluster.verify().await.equal);
    eventually!("a node can stop", can_stop().await).await;
    cluster
        .wait_refused(&format!("{give_up} -y"), "reports no lost file")
        .await;
    cluster.stop(&NODES).await;
}

/// The data directory of a history file.
fn data_of(file: &Path) -> &Path {
    file.ancestors().nth(4).unwrap()
}

fn log_check(data: &Path) -> Result<Report, check::CheckError> {
    let options = Options {
        quick: false,
        formation: &|_| Ok(String::new()),
        meta: &|_| Some(Ok(())),
        progress: &|_| {},
    };
    check::check(&RealDisk, &check::locate(&RealDisk, data)?, &options)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offline_tools_check_and_repair_history() {
    let (mut cluster, files) = Cluster::with_history().await;
    cluster.stop(&NODES).await;
    let (file, data) = (&files[0], data_of(&files[0]));
    let report = log_check(data).unwrap();
    let of_history = report.items.iter().filter(|item| item.area == "history");
    let verdicts = Vec::from_iter(of_history.map(|item| item.verdict));
    assert_eq!(verdicts, [Verdict::Ok], "{report:#?}");
    let has_foreign = report.items.iter().any(|item| item.area == "unknown");
    assert!(!report.is_damaged() && !has_foreign, "{report:#?}");

    let manifest = file.with_file_name("manifest.a");
    let (_, decode) = small::history_decoder(&manifest).unwrap();
    let fields = BTreeMap::from_iter(decode(fs::read(&manifest).unwrap().into()).unwrap());
    let Field::Many(rows) = &fields["rows"] else {
        panic!("{fields:?}");
    };
    let first = BTreeMap::from_iter(rows[0].clone());
    assert_eq!(&file.with_file_name(first["segment"].to_string()), file);
    let index = file.with_file_name(first["index"].to_string());
    let (_, decode) = small::history_decoder(&index).unwrap();
    let fields = BTreeMap::from_iter(decode(fs::read(&index).unwrap().into()).unwrap());
    assert!(matches!(&fields["aborted"], Field::Many(ranges) if !ranges.is_empty()));

    let intact = fs::read(file).unwrap();
    flip_bit(file);
    fs::write(&manifest, b"").unwrap();
    let report = log_check(data).unwrap();
    let paths = |verdict| Vec::from_iter(report.of(verdict).map(|item| item.path.clone()));
    assert_eq!(paths(Verdict::Damaged), std::slice::from_ref(file));
    assert!(paths(Verdict::Mends).contains(&manifest), "{report:#?}");

    let place = check::locate(&RealDisk, data).unwrap();
    let group = report.of(Verdict::Damaged).find_map(|item| item.group);
    assert!(repair::loss(&RealDisk, &place, &report, group.unwrap()).is_err());
    let io = Io::new(
        Arc::new(RealDisk),
        Arc::new(InlineOffload),
        Arc::new(SystemClock),
    );
    let source = Source::open(&RealDisk, data_of(&files[1])).unwrap();
    let mut done = |_: &repair::Step, result: Result<(), repair::RepairError>| result.unwrap();
    let repaired = repair::repair(
        &io,
        &place,
        Some(&source),
        report,
        || log_check(data),
        &mut done,
    );
    let report = repaired.unwrap();
    let is_well = report
        .items
        .iter()
        .all(|item| item.verdict < Verdict::Mends);
    assert!(is_well, "{report:#?}");
    assert!(fs::read(file).unwrap() == intact);

    cluster.start(&NODES).await;
    assert!(cluster.verify().await.equal);
    cluster.stop(&NODES).await;
}

//! The setting `compress_history`, alone and with retention, compaction and tiering.

use super::{compaction::values, tiering::objects, *};
use imprint_corpus::eventually;
use imprint_raft::journal::history::Catalog;
use std::{fs, path::Path};

impl Cluster {
    /// Waits until every running replica has exactly the compressed files of one catalog that reaches `end`.
    async fn wait_compressed(&self, end: u64) -> Arc<Catalog> {
        let mut catalogs = Vec::new();
        for node in self.nodes.keys().copied() {
            let journal = self.journal(node).await;
            catalogs.push(
                eventually!("every file is compressed", {
                    let catalog = journal.catalog();
                    let files = fs::read_dir(journal.history_dir()).ok()?.count();
                    let mut rows = catalog.rows.iter();
                    let has_all = rows.all(|row| {
                        catalog.expansion(row.segment.hash).is_some()
                            && journal.read_row(row).is_ok()
                    });
                    (catalog.end() >= end && has_all && files == 2 + 2 * catalog.rows.len())
                        .then_some(catalog)
                })
                .await,
            );
            self.wait_adopted(node, end).await;
        }
        assert!(catalogs.iter().all(|one| one.rows == catalogs[0].rows));
        catalogs.remove(0)
    }

    async fn sealed_end(&self) -> u64 {
        let leader = self.partition().await.leader_node;
        self.journal(leader).await.active_segment().unwrap()
    }
}

/// Whether a file in `dir` or below has `text`, as it is or in compressed blocks.
fn holds(dir: &Path, text: &str) -> bool {
    let contents = objects(dir).into_iter().flat_map(fs::read);
    let mut contents = contents.map(|bytes| zstd::decode_all(&bytes[..]).unwrap_or(bytes));
    contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_opts_in_shrinks_reads_as_before_and_retains_as_much() {
    let mut cluster = Cluster::new().await;
    let mut committed = cluster.write_transactions(0).await;
    let absent = cluster.partition().await.leader_node;
    cluster.stop(&[absent]).await;
    committed.extend(cluster.write_transactions(1).await);
    let (before, sealed_end) = (cluster.partition().await, cluster.sealed_end().await);
    let batches = cluster.batches(before.leader_node, before.end_offset).await;
    let lookups = cluster.lookups(&batches).await;
    let segments = cluster.journal(before.leader_node).await.segments();
    let described = cluster.imprint("topic describe t").unwrap();
    assert!(
        described.contains("compress_history=true would shrink closed segments by about 9"),
        "{described}"
    );
    assert!(!cluster.journal(before.leader_node).await.has_history());

    cluster
        .imprint("topic alter t --set compress_history=true")
        .unwrap();
    let catalog = cluster.wait_compressed(sealed_end).await;
    let (after, active) = (cluster.partition().await, segments.last().unwrap().bytes);
    assert!(
        (after.bytes - active) * 10 < before.bytes - active,
        "{after:?}"
    );
    assert_eq!(after.segments, before.segments);
    let described = cluster.json("topic describe t");
    assert_eq!(
        described["compression"]["saved_bytes"],
        before.bytes - after.bytes
    );
    cluster.start(&[absent]).await;
    cluster.wait_compressed(sealed_end).await;
    cluster.assert_serves(&batches, &committed).await;
    assert_eq!(cluster.lookups(&batches).await, lookups);
    assert!(cluster.verify().await.equal);

    let file = cluster
        .journal(1)
        .await
        .history_dir()
        .join(catalog.rows[0].segment_name());
    let inspect =
        |file: &Path| cluster.imprint(&format!("log inspect {} --payload", file.display()));
    let shown = inspect(&file).unwrap();
    assert!(
        shown.contains("a compressed segment") && shown.contains("0.0.0 aborted"),
        "{shown}"
    );
    let (copy, mut bytes) = (cluster.dir.path().join("copy"), fs::read(&file).unwrap());
    bytes[100] ^= 1;
    fs::write(&copy, bytes).unwrap();
    assert!(inspect(&copy).unwrap_err().contains("1 damaged range"));

    cluster
        .imprint("topic alter t --unset compress_history")
        .unwrap();
    cluster.stop(&NODES).await;
    cluster.start(&NODES).await;
    cluster.assert_serves(&batches, &committed).await;
    assert!(
        cluster
            .verify()
            .await
            .replicas
            .iter()
            .all(|replica| replica.history.is_some())
    );

    // All that is on the disk is far below this limit.
    let limit: u64 = segments[2..].iter().map(|segment| segment.bytes).sum();
    cluster
        .alter(&[("retention_bytes", &limit.to_string())])
        .await;
    cluster.wait_for_start(segments[2].base_offset).await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_compressed_before_their_upload_and_read_from_the_bucket() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    let committed = cluster.write_transactions(0).await;
    let before = cluster.partition().await;
    let batches = cluster.batches(before.leader_node, before.end_offset).await;
    let lookups = cluster.lookups(&batches).await;
    let settings = [
        ("compress_history", "true"),
        ("tiered", "true"),
        ("local_retention_ms", "0"),
    ];
    cluster.alter(&settings).await;
    let after = cluster.tier_all().await;
    assert!(after.remote_bytes * 10 < before.bytes, "{after:?}");
    cluster.stop(&NODES).await;
    cluster.start(&NODES).await;
    cluster.assert_serves(&batches, &committed).await;
    assert_eq!(cluster.lookups(&batches).await, lookups);

    let first = cluster.journal(1).await.catalog().rows[0].clone();
    let group = before.partition_id;
    let object = cluster
        .bucket()
        .join(&first.object_names(group).unwrap()[0]);
    let mut bytes = fs::read(&object).unwrap();
    bytes[100] ^= 1;
    fs::write(&object, bytes).unwrap();
    cluster.stop(&NODES).await;
    cluster.start(&NODES).await;
    cluster.remote_error(1).await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_erases_a_value_from_compressed_files_and_keeps_them_compressed() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    let settings = [
        ("cleanup_policy", "compact"),
        ("min_compaction_lag_ms", "0"),
        ("compress_history", "true"),
    ];
    cluster.alter(&settings).await;
    let secret = |value: Option<&str>| [("user".to_owned(), value.map(str::to_owned))];
    cluster
        .put(&mut table, &secret(Some("a private value")))
        .await;
    cluster.put(&mut table, &values(0..12, 0)).await;
    cluster.compact().await;
    let first = cluster.wait_compressed(13).await;
    assert!(holds(
        &cluster.journal(1).await.history_dir(),
        "a private value"
    ));

    cluster.put(&mut table, &secret(None)).await;
    cluster.put(&mut table, &values(0..3, 1)).await;
    cluster.compact().await;
    let leader = cluster
        .journal(cluster.partition().await.leader_node)
        .await
        .catalog();
    let [row] = &leader.rows[..] else {
        panic!("{leader:?}")
    };
    assert!(
        leader.expansion(row.segment.hash).is_some() && row.generation > first.rows[0].generation
    );
    cluster.wait_for_only(&table).await;
    eventually!(
        "no file has the value",
        !holds(cluster.dir.path(), "a private value")
    )
    .await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_needs_no_new_copy_of_what_was_compressed_since() {
    let mut cluster = Cluster::new().await;
    let committed = cluster.write_transactions(0).await;
    let vault = cluster.dir.path().join("vault");
    let backup = format!("backup {}", vault.display());
    let first = cluster.json(&backup);
    cluster.alter(&[("compress_history", "true")]).await;
    cluster.wait_compressed(cluster.sealed_end().await).await;
    let second = cluster.json(&backup);
    assert_eq!(
        (&second["bytes"], &second["copied_bytes"]),
        (&first["bytes"], &0.into())
    );

    fs::remove_dir_all(&vault).unwrap();
    assert_eq!(cluster.json(&backup)["copied_bytes"], first["copied_bytes"]);
    cluster
        .imprint(&format!("restore {} --topic t --as again", vault.display()))
        .unwrap();
    assert!(read(&cluster.client, "again").await == committed);
    cluster.stop(&NODES).await;
}

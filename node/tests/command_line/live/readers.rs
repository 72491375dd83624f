//! No consumer or queue passes over messages in silence, and a description says why one stands still.

use super::{process::Process, *};
use imprint_client::WorkerOptions;

/// A topic `t` of one partition with these `KEY:VALUE` lines, and a queue `q` with these flags that fails quickly.
fn with_queue(flags: &str, lines: &str) -> Live {
    let live = Live::start(1);
    live.ok("topic create t -p 1");
    live.ok(format!("group configure q --max-deliveries 2 --backoff 0 {flags}").trim_end());
    live.pipe("produce t -K :", lines);
    live
}

/// Works on `q` to its end, and fails on `poison` and `charge`.
fn work(live: &Live) -> Output {
    let mut command = live.command("consume t --queue q -e --retry-after 0 --exec");
    command.arg("grep -v -e poison -e charge").output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn codes(live: &Live, line: &str) -> Vec<String> {
    let document: Value =
        serde_json::from_slice(&live.run(&format!("{line} -o json"), "").stdout).unwrap();
    let findings = document["findings"].as_array().into_iter().flatten();
    findings
        .map(|one| one["code"].as_str().unwrap().to_owned())
        .collect()
}

/// Has `before` in `t`, then a message of the transaction `slow`, which commits when the result's stdin is closed.
fn open_transaction(live: &Live) -> Process {
    live.ok("topic create t -p 1");
    live.pipe("produce t", "before\n");
    let mut producer = Process::spawn(
        live.command("produce t --transactional-id slow --transaction-timeout 5m")
            .stdin(Stdio::piped()),
    );
    std::io::Write::write_all(producer.child.stdin.as_mut().unwrap(), b"inside\n").unwrap();
    live.until_says("consume t -e --isolation uncommitted", "inside");
    producer
}

#[test]
fn a_read_to_the_end_waits_for_an_open_transaction_and_names_it_at_its_timeout() {
    let live = Live::start(1);
    let mut producer = open_transaction(&live);
    // No committed message is hidden yet.
    assert_eq!(live.ok("consume t -e"), "before\n");
    live.pipe("produce t", "after\n");
    // The first group and queue create internal topics, which must not count towards the short timeouts.
    for flags in ["--group first-group", "--queue first-queue"] {
        assert_eq!(live.ok(&format!("consume t {flags} -n 1")), "before\n");
    }
    for flags in ["-e", "--to end", "-e --group g", "-e --queue q"] {
        let output = live.run(&format!("consume t {flags} --timeout 5s"), "");
        assert_reports(
            &output,
            4,
            "2 offset(s) of t/0 wait for transaction \"slow\"",
        );
        assert_eq!(stdout(&output), "before\n", "{flags}");
    }
    assert_eq!(live.ok("consume t -e --to 1"), "before\n");
    assert_eq!(
        live.ok("consume t -e -n 1 --group one --timeout 5s"),
        "before\n"
    );
    for name in ["g", "q"] {
        live.until_says(
            &format!("group describe {name}"),
            "committed reads of t/0 wait for transaction \"slow\"",
        );
        assert_eq!(
            codes(&live, &format!("group describe {name}")),
            ["held-by-transaction"]
        );
    }

    let mut readers = ["-e --from 1", "-e --group g", "-e --queue q"]
        .map(|flags| Process::spawn(&mut live.command(&format!("consume t {flags}"))));
    for reader in &readers {
        imprint_corpus::eventually!(blocking, "the reader waits", reader.stderr(), |said| said
            .contains("wait for transaction"));
    }
    drop(producer.child.stdin.take());
    assert_eq!(producer.wait(), Some(0));
    for reader in &mut readers {
        assert_eq!(
            (reader.wait(), reader.stdout()),
            (Some(0), "inside\nafter\n".to_owned())
        );
    }
}

#[test]
fn the_jobs_behind_a_kept_one_do_not_run_when_that_is_removed() {
    let live = with_queue("--order key", "ada:charge\nada:ship\n");
    assert_reports(&work(&live), 1, "2 message(s) are kept");
    live.ok("topic trim t --before 1 --yes");
    live.until_says("cluster health", "removed 1 unfinished message(s)");
    let output = work(&live);
    assert_reports(&output, 1, "imprint group accept-loss q");
    assert_eq!(stdout(&output), "");

    assert_eq!(live.json("group accept-loss q")["offsets"], 1);
    assert_eq!(codes(&live, "cluster health"), ["jobs-kept"]);
    assert_eq!(stdout(&work(&live)), "");
    live.ok("group retry q");
    assert_eq!(stdout(&work(&live)), "ship\n");
}

#[test]
fn a_delay_that_outlasts_the_retention_is_refused_whichever_comes_last() {
    let live = Live::start(1);
    let refuses =
        |line: &str| assert_reports(&live.run(line, ""), 1, "--ignore outlasts-retention");
    live.ok("topic create short -p 1 --set retention_ms=4s");
    live.ok("topic create long begun -p 1");
    refuses("group configure named --topics short --delay 10s");
    live.ok("group configure named --topics long,later --delay 10s");
    refuses("topic alter long --set retention_ms=10s --yes");
    refuses("topic create later --set retention_ms=4s");

    live.pipe("produce begun", "job\n");
    live.ok("consume begun --queue any -e");
    live.ok("group configure any --delay 10s");
    refuses("topic alter begun --set retention_ms=4s --yes");
    live.ok("topic alter begun --set retention_ms=1h --yes");
    refuses("group configure any --delay 2h");
    assert_reports(
        &live.run("consume short --queue any -e", ""),
        2,
        "each would expire before it is due",
    );
    live.ok("topic alter long --set retention_ms=4s --yes --ignore outlasts-retention");
}

#[test]
fn accepting_a_loss_repeats_no_job_and_forgets_no_kept_one() {
    let live = with_queue("", ":lost\n:done\n:poison\n");
    live.runtime.block_on(async {
        let mut worker = live
            .client()
            .worker("q", &["t"], WorkerOptions::default())
            .await
            .unwrap();
        let lost = worker.next().await.unwrap();
        worker.next().await.unwrap().accept().await.unwrap();
        for _ in 0..2 {
            worker.next().await.unwrap().release().await.unwrap();
        }
        lost.give_back().await.unwrap();
        worker.close().await.unwrap();
    });
    live.ok("topic trim t --before 1 --yes");
    live.pipe("produce t", "new\n");
    assert_reports(&work(&live), 1, "imprint group accept-loss q");
    assert_eq!(
        live.ok("group accept-loss q"),
        "gave up 1 removed offset(s)\n"
    );
    assert_eq!(live.json("group accept-loss q t")["offsets"], 0);
    let output = work(&live);
    assert_reports(&output, 1, "1 message(s) are kept");
    assert_eq!(stdout(&output), "new\n");
    assert_reports(&live.run("group accept-loss nobody", ""), 3, "nobody");
}

#[test]
fn a_queue_counts_what_is_removed_before_its_first_worker() {
    let live = with_queue("--topics t", ":a\n:b\n:c\n");
    live.ok("group configure accepted --topics t");
    live.ok("group configure newest --topics t --from end");
    live.ok("topic trim t --before 2 --yes");
    live.ok("group configure later --topics t");
    live.until_says(
        "cluster health",
        "queue \"q\": retention or a trim removed 2",
    );
    assert_eq!(codes(&live, "group describe q"), ["messages-removed"]);
    assert_reports(&work(&live), 1, "2 unfinished message(s)");
    assert_eq!(live.json("group accept-loss accepted")["offsets"], 2);
    for (queue, jobs) in [("accepted", "c\n"), ("later", "c\n"), ("newest", "")] {
        assert_eq!(live.ok(&format!("consume t --queue {queue} -e")), jobs);
    }
}

#[test]
fn a_queue_counts_from_the_creation_of_its_topic_and_from_the_time_at_which_it_starts() {
    let live = Live::start(1);
    live.ok("group configure early --topics t");
    live.ok("topic create t -p 1");
    live.ok("group configure recent --topics t --from -1h");
    live.pipe("produce t", "a\nb\nc\n");
    live.ok("topic trim t --before 2 --yes");
    for queue in ["early", "recent"] {
        let output = live.run(&format!("consume t --queue {queue} -e"), "");
        assert_reports(
            &output,
            1,
            &format!("`imprint group accept-loss {queue} t` gives them up"),
        );
    }
}

#[test]
fn a_restored_queue_without_a_worker_counts_what_is_removed_and_a_deleted_one_does_not() {
    let (source, live, dir) = (
        with_queue("--topics t", ":a\n:b\n"),
        Live::start(1),
        TempDir::new().unwrap(),
    );
    source.ok(&format!("backup {}", dir.path().display()));
    live.ok(&format!("restore {}", dir.path().display()));
    // A busy node may leave it to the next survey to note the queue's topic.
    let delete = || status(&source.run("group delete q --yes", ""));
    imprint_corpus::eventually!(blocking, "q is deleted", delete(), |code| *code == 0);
    source.ok("topic trim t --before 1 --yes");
    // Until a coordinator has noted the topic.
    std::thread::sleep(Duration::from_secs(12));
    live.ok("topic trim t --before 1 --yes");
    live.until_says("cluster health", "removed 1 unfinished message(s)");
    assert_eq!(codes(&source, "cluster health"), [""; 0]);
}

#[test]
fn a_running_worker_goes_on_once_the_loss_is_accepted() {
    let live = with_queue("--topics t", ":lost\n:left\n");
    live.ok("topic trim t --before 1 --yes");
    let joining = async {
        live.client()
            .worker("q", &["t"], WorkerOptions::default())
            .await
    };
    let mut worker = live.runtime.block_on(joining).unwrap();
    assert_eq!(
        live.runtime.block_on(worker.next()).unwrap_err().trimmed(),
        Some(1)
    );
    live.ok("group accept-loss q");
    assert_eq!(live.runtime.block_on(worker.next()).unwrap().offset, 1);
}

#[test]
fn every_run_to_the_end_fails_while_jobs_are_kept() {
    let live = with_queue("", &":poison\n".repeat(3));
    for _ in 0..2 {
        assert_reports(&work(&live), 1, "3 message(s) are kept");
    }
}

#[test]
fn a_rejected_job_is_kept_and_holds_its_key() {
    let live = with_queue("--order key", "ada:charge\nada:ship\n");
    live.ok("group configure plain --max-deliveries 2");
    live.ok("group configure dropping --on-exhausted drop");
    for queue in ["q", "plain", "dropping"] {
        live.runtime.block_on(async {
            let mut worker = live
                .client()
                .worker(queue, &["t"], WorkerOptions::default())
                .await
                .unwrap();
            worker.next().await.unwrap().reject().await.unwrap();
            worker.close().await.unwrap();
        });
    }
    let output = work(&live);
    assert_reports(&output, 1, "2 message(s) are kept");
    assert_eq!(stdout(&output), "");
    assert_reports(
        &live.run("consume t --queue plain -e", ""),
        1,
        "1 message(s) are kept",
    );
    assert_eq!(live.ok("consume t --queue dropping -e"), "ship\n");
    live.ok("group retry q");
    assert_eq!(live.ok("consume t --queue q -e"), "charge\nship\n");
}

#[test]
fn a_group_goes_on_if_only_a_marker_was_removed() {
    let live = Live::start(1);
    live.ok("topic create t -p 1");
    live.pipe("produce t --transactional-id p", "read\n");
    // Where a Kafka consumer commits.
    for group in ["g", "idle"] {
        live.ok(&format!("group seek {group} t --to 1 --yes"));
    }
    live.ok("topic trim t --before 2 --yes");
    assert_eq!(live.ok("consume t --group idle -e"), "");
    live.pipe("produce t", "new\n");
    assert_eq!(codes(&live, "group describe g"), [""; 0]);
    let output = live.run("consume t --group g -e", "");
    assert_eq!(
        (status(&output), stdout(&output), stderr(&output)),
        (0, "new\n".to_owned(), String::new())
    );
}

#[test]
fn a_group_shows_what_was_removed_unread_and_goes_on_without_a_replay() {
    let live = Live::start(1);
    live.ok("topic create t -p 2");
    live.pipe("produce t -p 1", "read\n");
    live.ok("consume t --group g -e");
    live.pipe("produce t -p 0", "lost\nlost\nleft\n");
    live.ok("topic trim t -p 0 --before 2 --yes");
    assert!(
        live.ok("group describe g")
            .contains("2 unread message(s) of t/0 were removed")
    );
    assert_reports(
        &live.run("consume t --group g -e", ""),
        1,
        "imprint group accept-loss g",
    );
    assert_eq!(live.json("group accept-loss g")["offsets"], 2);
    assert_eq!(live.ok("consume t --group g -e"), "left\n");
}

#[test]
fn a_description_counts_the_jobs_that_arrive_behind_a_hung_worker() {
    let live = with_queue("--order key", "ada:hang\n");
    let _worker = Process::spawn(live.command("consume t --queue q --exec").arg("sleep 100"));
    live.until_says("group describe q", "in flight       1");
    // The dispatcher has stopped reading by then.
    std::thread::sleep(Duration::from_secs(7));
    live.pipe("produce t -K :", &"ada:next\n".repeat(30));
    let blocked = live.json("group describe q")["blocked"].clone();
    assert!(blocked.is_null() || blocked == 30, "{blocked}");
    live.until_says("group describe q", "blocked         30\n");
    live.until_says("group describe q", "has held offset 0 of t/0 for at least");
    let queue = live.json("group describe q");
    assert_eq!(
        queue["partitions"][0]["blockers"],
        json!([{ "offset": 0, "blocked": 30, "state": "in flight" }])
    );
}

#[test]
fn a_cut_list_of_blocking_offsets_says_so() {
    let lines = String::from_iter((0..80).map(|number| format!("key-{}:job\n", number % 40)));
    let live = with_queue("--order key", &lines);
    live.ok("group reset q t --to start --yes");
    live.until_says(
        "group describe q",
        "and 35 more offset(s) that block messages",
    );
    assert_eq!(
        live.json("group describe q")["partitions"][0]["blocker_count"],
        40
    );
}

#[test]
fn a_description_names_a_topic_that_the_groups_users_may_not_read() {
    let (live, _password) = super::figures::secured();
    for line in [
        "group seek g t --to start --yes",
        "acl grant app read --group g",
    ] {
        live.ok(line);
    }
    live.pipe("produce t", "unread\n");
    assert_eq!(codes(&live, "group describe g"), ["no-read-right"]);
    live.ok("acl grant app read --topic t");
    assert_eq!(codes(&live, "group describe g"), [""; 0]);
}

#[test]
fn tombstones_need_keys() {
    let live = Live::start(1);
    live.ok("topic create t -p 1 --set cleanup_policy=compact");
    assert_reports(&live.run("produce t --tombstones", "customer-1\n"), 2, "-K");
    assert_reports(
        &live.run("produce t --tombstones -K :", ":\n"),
        2,
        "a tombstone needs a key",
    );
    assert_eq!(live.ok("consume t -e"), "");
}

#[test]
fn decoded_messages_are_not_stored_as_plain_json_where_a_schema_is_expected() {
    let live = Live::start(1);
    live.ok("topic create from to plain -p 1");
    for subject in ["from-value", "to-value"] {
        live.pipe(
            &format!("schema register {subject} - --type avro"),
            r#""int""#,
        );
    }
    live.pipe("produce from --value-subject from-value", "7\n");
    let lines = live.ok("consume from -e --decode -o json");
    assert_reports(
        &live.run("produce to --input json", &lines),
        2,
        "--value-subject to-value",
    );
    live.pipe("produce to --input json --value-subject to-value", &lines);
    assert_eq!(live.ok("consume to -e"), live.ok("consume from -e"));
    live.pipe("produce plain --input json", &lines);
    assert_eq!(live.ok("consume plain -e"), "7\n");
}

#[test]
fn json_that_is_posted_to_the_grpc_port_is_refused() {
    let live = Live::start(1);
    #[allow(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let http = reqwest::Client::builder()
        .no_proxy()
        .http2_prior_knowledge()
        .build()
        .unwrap();
    let request = http.post(format!(
        "http://{}/imprint.v1.LogService/SendText",
        live.server
    ));
    let request = request
        .header("content-type", "application/json")
        .body("{}");
    assert_eq!(
        live.runtime
            .block_on(async { request.send().await })
            .unwrap()
            .status(),
        415
    );
}

//! A link that follows schemas, users, rights and queue settings.

mod defaults;
mod denials;
mod fail_back;
mod key_order;
mod offsets;
mod protection;
mod queues;
mod seeded;

use imprint_cluster_tests::cluster::{Cluster, tls::TlsUse};
use imprint_cluster_tests::fixture;
use imprint_corpus::eventually;
use serde_json::{Value, json};

use crate::access::{PASSWORD, REQUIRED};
use crate::mirror::{QUICK, ok, says, wait_says, wait_state};
use crate::tour::{blocks, document, run};

/// Once a link has its mirrors, only its copiers and a promotion sync anything.
const NO_ROUNDS: (&str, &str) = ("IMPRINT_MIRROR_INTERVAL", "10m");

pub async fn one_node(settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    if settings.contains(&REQUIRED) {
        cluster.bypass_links();
        cluster.use_tls(TlsUse::NodesAndClients);
    }
    cluster.enable_registry();
    cluster.set(settings);
    cluster.start_all().await;
    cluster
}

#[track_caller]
fn all_ok(cluster: &Cluster, lines: &[&str]) {
    for line in lines {
        ok(cluster, line);
    }
}

fn json_of(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&ok(cluster, &format!("{line} -o json"))).unwrap()
}

/// Writes a file into the cluster's directory, and returns its path.
fn file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.dir().join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Creates a token, and returns the flag that logs in with it.
fn login(cluster: &Cluster, user: &str) -> String {
    let token = ok(cluster, &format!("user token create {user}"));
    format!("--token-file {}", file(cluster, user, &token))
}

fn create(source: &Cluster, options: &str) -> String {
    format!(
        "mirror create main --imprint {} {options}",
        source.servers().join(",")
    )
}

/// The command that registers a record with one field. All such records are compatible.
fn register(cluster: &Cluster, topic: &str, field: &str) -> String {
    let fields = json!([{ "name": field, "type": "int", "default": 0 }]);
    let schema = json!({ "type": "record", "name": "R", "fields": fields });
    format!(
        "schema register {topic}-value {}",
        file(cluster, "r.avsc", &schema.to_string())
    )
}

fn produce(cluster: &Cluster, target: &str, lines: &str) {
    ok(
        cluster,
        &format!("produce {target} --file {}", file(cluster, "input", lines)),
    );
}

fn produce_with_new_schema(cluster: &Cluster, topic: &str, field: &str) {
    ok(cluster, &register(cluster, topic, field));
    let target = format!("{topic} --value-subject {topic}-value");
    produce(cluster, &target, &json!({ field: 1 }).to_string());
}

fn sorted(lines: &str) -> String {
    let mut lines = Vec::from_iter(lines.lines());
    lines.sort_unstable();
    lines.join(" ")
}

fn grants(cluster: &Cluster, user: &str) -> String {
    let acls = json_of(cluster, &format!("acl list {user}"));
    let lines = acls.as_array().unwrap().iter().map(|acl| {
        let [right, name] = ["right", "name"].map(|key| acl[key].as_str().unwrap());
        format!(
            "{right}:{name}{}",
            if acl["prefix"] == true { "*" } else { "" }
        )
    });
    sorted(&Vec::from_iter(lines).join("\n"))
}

/// Waits for a round without problems that begins after this call.
async fn wait_round(standby: &Cluster) {
    let called = tokio::time::Instant::now();
    eventually!("the link has synced", {
        let waited = called.elapsed().as_millis();
        let age = json_of(standby, "mirror status")[0]["following"]["age_ms"].as_u64();
        age.is_some_and(|age| u128::from(age) < waited)
    })
    .await;
}

/// Runs a block of the manual in the standby's directory.
fn step(main: &Cluster, standby: &Cluster, name: &str) -> String {
    step_with(main, standby, name, "")
}

/// As [`step`], with further flags for the commands that name the link.
fn step_with(main: &Cluster, standby: &Cluster, name: &str, flags: &str) -> String {
    let servers = standby.servers().join(",");
    let script = blocks(&document("docs/standby.md"), &format!("```sh {name}"))
        .replace("--link main", &format!("--link main {flags}"))
        .replace("main1:7460", &main.servers().join(","))
        .replace("http://main1:8081", &main.registry_urls())
        .replace("standby1:7460", &servers);
    assert!(!script.is_empty(), "the manual has no block {name}");
    let directory = standby.dir().display();
    run(&format!(
        "cd {directory}\nexport IMPRINT_SERVER={servers}\n{script}"
    ))
    .0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_never_arrives_before_its_schema() {
    let _pair = Cluster::lock_pair();
    let (mut main, standby) = (one_node(&[]).await, Cluster::start_with(&[NO_ROUNDS]).await);
    ok(&main, "topic create orders other -p 3");
    ok(&standby, &create(&main, "--topics * --follow schemas"));
    says(
        &standby,
        &register(&standby, "orders", "own"),
        1,
        "READONLY",
    );
    says(
        &standby,
        "schema configure --mode readwrite",
        1,
        "follows link",
    );
    let second = create(&main, "--topics x --follow schemas").replace("main", "second");
    says(&standby, &second, 1, "follows schemas already");
    wait_state(&standby, &["orders", "other"], "mirroring").await;
    for (count, field) in (1..).zip(["a", "b", "c", "d"]) {
        produce_with_new_schema(&main, "orders", field);
        let line = format!("consume orders --decode -n {count}");
        says(&standby, &line, 0, &json!({ field: 1 }).to_string());
    }
    ok(&main, &register(&main, "other", "unused"));
    ok(&standby, "mirror promote other");
    says(&standby, "schema show other-value", 0, "unused");
    says(&standby, "schema configure", 0, "READONLY");

    main.kill_all();
    let lacks = "not followed: users and rights\nnot followed: queue settings\n";
    says(&standby, "mirror failover orders --dry-run", 0, lacks);
    ok(&standby, "mirror failover orders --yes");
    let added = json_of(&standby, &register(&standby, "orders", "own"));
    assert!(added["id"].as_u64().unwrap() > 1_000_000, "{added}");
    says(
        &standby,
        "mirror update main --follow schemas",
        1,
        "are promoted",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_permanent_delete_is_not_followed_and_a_conflict_holds_only_its_topic() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[QUICK]).await);
    ok(&main, "topic create orders other");
    produce_with_new_schema(&main, "orders", "old");
    ok(&standby, &create(&main, "--topics * --follow schemas"));
    for change in [
        "schema configure orders-value --compatibility full",
        "schema delete orders-value --yes",
    ] {
        ok(&main, change);
        wait_round(&standby).await;
        let view = |cluster| {
            let level = json_of(cluster, "schema configure orders-value")["compatibility"].clone();
            (
                level.as_str().unwrap().to_owned(),
                ok(cluster, "schema list").contains("orders"),
            )
        };
        assert_eq!(view(&standby), view(&main), "{change}");
    }
    ok(&main, "schema delete orders-value --permanent --yes");
    wait_round(&standby).await;
    says(&standby, "consume orders --decode -n 1", 0, "old");

    produce_with_new_schema(&main, "orders", "new");
    produce_with_new_schema(&main, "other", "free");
    says(&standby, "consume other --decode -n 1", 0, "free");
    wait_says(&standby, "mirror status", "wait for their schemas").await;
    wait_says(&standby, "cluster health", "schemas are not followed").await;
    assert_eq!(ok(&standby, "consume orders -e -f %o"), "0");
    step(&main, &standby, "conflict");
    says(&standby, "consume orders --decode --from 1 -n 1", 0, "new");

    all_ok(
        &standby,
        &[
            "mirror update main --follow none",
            "schema configure --mode readwrite",
        ],
    );
    ok(&standby, &register(&standby, "other", "here"));
    ok(&main, &register(&main, "other", "there"));
    says(
        &standby,
        "mirror update main --follow schemas",
        1,
        "conflicts",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followed_rights_reach_only_the_links_resources_and_local_ones_win() {
    let _pair = Cluster::lock_pair();
    let (mut main, mut standby) = (one_node(&[]).await, one_node(&[QUICK, REQUIRED]).await);
    let password = file(&main, "password", PASSWORD);
    all_ok(
        &main,
        &[
            "topic create app.a app.b",
            "group seek billing app.a --to start --yes",
            &format!("user create app --new-password-file {password}"),
            "user create boss --no-password",
            "user create taken --no-password",
            "user create admin --no-password",
            "acl grant app read --topic app.* --group *",
            "acl grant app write --transactional-id *",
            "acl grant boss admin --cluster",
            "acl allow taken read --topic *",
            "acl allow * describe --topic *",
            "acl deny app read --topic app.b",
            "acl deny boss read --topic app.b",
        ],
    );
    let [app, boss, taken, admin] =
        ["app", "boss", "taken", "admin"].map(|user| login(&main, user));
    all_ok(
        &standby,
        &["topic create app.local", "user create taken --no-password"],
    );
    ok(
        &standby,
        &create(&main, "--topics * --follow users --follow-names tx.*"),
    );
    wait_round(&standby).await;
    let reads = |topic: &str, login: &str, status, text| {
        says(
            &standby,
            &format!("consume {topic} -e {login}"),
            status,
            text,
        );
    };
    assert_eq!(
        grants(&standby, "app"),
        "read:app.a read:app.b read:billing read:tx.* write:tx.*"
    );
    assert_eq!(grants(&standby, "taken"), "");
    reads(
        "app.a",
        &format!("--user app --password-file {password}"),
        0,
        "",
    );
    for login in [&app, &boss] {
        reads("app.a", login, 0, "");
        reads("app.b", login, 1, "denies");
        reads("app.local", login, 1, "PERMISSION_DENIED");
        assert!(!ok(&standby, &format!("topic list {login}")).contains("app.local"));
    }
    says(
        &standby,
        &format!("user list {boss}"),
        1,
        "PERMISSION_DENIED",
    );
    reads("app.a", &taken, 1, "UNAUTHENTICATED");
    reads("app.a", &admin, 1, "UNAUTHENTICATED");

    all_ok(
        &standby,
        &[
            "acl deny app read --topic app.b",
            "acl grant app read --topic app.local",
        ],
    );
    all_ok(
        &main,
        &["acl unbind --permission deny", "topic create app.c"],
    );
    wait_says(&standby, "acl list app", "app.c").await;
    reads("app.b", &app, 1, "denies");
    reads("app.b", &boss, 0, "");

    ok(&standby, "mirror move-group billing");
    ok(&main, "group delete billing --yes");
    wait_round(&standby).await;
    assert!(
        grants(&standby, "app").contains("read:billing"),
        "a moved group keeps its rights"
    );
    all_ok(
        &standby,
        &[
            "user create watcher --no-password",
            "acl grant watcher describe --cluster",
        ],
    );
    let status = format!("mirror status {}", login(&standby, "watcher"));
    says(&standby, "mirror status", 0, "boss");
    assert!(!ok(&standby, &status).contains("boss"));

    let token = std::fs::read_to_string(main.dir().join("app")).unwrap();
    all_ok(
        &main,
        &[
            "acl revoke app read --topic app.* --group *",
            &format!("user token revoke {}", &token[4..20]),
            "user delete boss --yes",
            "user delete taken --yes",
        ],
    );
    wait_round(&standby).await;
    assert_eq!(grants(&standby, "app"), "read:app.local write:tx.*");
    assert_eq!(grants(&standby, "taken"), "");
    reads("app.local", &app, 1, "UNAUTHENTICATED");
    reads("app.a", &boss, 1, "UNAUTHENTICATED");
    let changes = || standby.log_of(1).matches("audit: link \"main\"").count();
    let before = changes();
    wait_round(&standby).await;
    assert!(before > 0 && changes() == before, "{}", standby.log_of(1));

    main.kill_all();
    standby.kill_all();
    standby.start_all().await;
    for lack in ["schemas", "user \"admin\"", "app: write on every"] {
        let line = "mirror failover --link main --dry-run --force --ignore source-unseen";
        says(&standby, line, 0, &format!("not followed: {lack}"));
    }
    replace_with_empty(&mut main).await;
    wait_says(
        &standby,
        "mirror status",
        "not followed: the source is unavailable: it is cluster",
    )
    .await;
    assert_eq!(grants(&standby, "app"), "read:app.local write:tx.*");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_needs_its_owners_rights_and_revokes_even_when_it_cannot_grant() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[QUICK, REQUIRED]).await);
    all_ok(
        &main,
        &[
            "topic create a b",
            "user create app --no-password",
            "acl grant app read --topic a",
        ],
    );
    all_ok(
        &standby,
        &[
            "user create ops --no-password",
            "acl grant ops admin --cluster-only",
        ],
    );
    let line = create(
        &main,
        &format!("--topics * --follow users {}", login(&standby, "ops")),
    );
    says(&standby, &line, 1, "PERMISSION_DENIED");
    ok(&standby, "acl grant ops admin --cluster");
    says(
        &standby,
        &format!("{line} --follow-names a*b"),
        2,
        "\"a*b\" is not a name",
    );
    ok(&standby, &line);
    wait_round(&standby).await;
    assert_eq!(grants(&standby, "app"), "read:a");

    all_ok(
        &main,
        &[
            "acl deny * write --topic b",
            "acl grant app write --topic *",
            "acl revoke app read --topic a",
        ],
    );
    eventually!(
        "only the revocation is followed",
        grants(&standby, "app"),
        |grants| grants.is_empty()
    )
    .await;
    wait_says(&standby, "cluster health", "would lock out").await;
    says(&standby, "acl bindings --permission deny", 0, "User:app");
    says(&standby, "mirror promote a", 1, "would lock out");

    ok(&standby, "acl revoke ops admin --cluster");
    ok(&main, "acl unbind --permission deny");
    wait_says(&standby, "cluster health", "may not make these changes").await;
    assert_eq!(grants(&standby, "app"), "");
    ok(
        &standby,
        "mirror update main --follow users --all-resources",
    );
    wait_round(&standby).await;
    assert_eq!(grants(&standby, "app"), "write:*");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followed_dead_letters_need_their_setters_rights() {
    let _pair = Cluster::lock_pair();
    let main = one_node(&[REQUIRED]).await;
    let directory = main.dir().display().to_string();
    let standby = one_node(&[QUICK, REQUIRED, ("IMPRINT_MIRROR_SOURCES_DIR", &directory)]).await;
    all_ok(
        &main,
        &[
            "topic create jobs jobs-dead private",
            "user create link --no-password",
            "acl grant link backup --cluster",
            "user create app --no-password",
            "acl grant app admin --topic jobs* --group q.*",
            "group configure q.leak --dead-letter private",
            "group configure q.local --max-in-flight 111",
            "group configure q.reset --max-in-flight 222",
            "group configure foreign --max-in-flight 333",
        ],
    );
    ok(
        &main,
        &format!(
            "group configure q.work --from start --dead-letter jobs-dead {}",
            login(&main, "app")
        ),
    );
    produce(&main, "jobs", "poison");
    let (server, token) = (&main.servers()[0], ok(&main, "user token create link"));
    file(
        &main,
        "main.toml",
        &format!(
            "imprint = '{server}'\nca = 'tls/ca.crt'\ntoken = '{}'",
            token.trim()
        ),
    );
    ok(
        &standby,
        "mirror create main --source main --topics jobs* --follow schemas,users,queues --follow-names q.*",
    );
    wait_round(&standby).await;
    says(&standby, "group configure q.reset", 0, "222");
    all_ok(
        &standby,
        &[
            "group configure q.local --max-in-flight 444",
            "acl deny app write --topic jobs-dead",
        ],
    );
    ok(&main, "group configure q.reset --replace");
    wait_round(&standby).await;
    for (queue, value) in [
        ("q.leak", "private"),
        ("q.local", "111"),
        ("q.reset", "222"),
        ("foreign", "333"),
    ] {
        assert!(
            !ok(&standby, &format!("group configure {queue}")).contains(value),
            "{queue}"
        );
    }
    for lack in [
        "\"private\" is no mirror",
        "configured here",
        "\"foreign\"",
        "dead letters of queue \"q.work\"",
    ] {
        says(&standby, "mirror status", 0, lack);
    }
    ok(&standby, "group configure q.local --replace");
    ok(&standby, "mirror promote --link main");
    says(&standby, "group configure q.local", 0, "111");

    standby.imprint_ok(&[
        "consume", "jobs", "--queue", "q.work", "-n", "1", "--exec", "exit 65",
    ]);
    wait_says(&standby, "group describe q.work", "denies user \"app\"").await;
    ok(&standby, "acl unbind --permission deny");
    wait_says(&standby, "consume jobs-dead -e", "poison").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_import_adds_the_rights_that_an_imported_user_has_gained() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[]).await);
    all_ok(
        &main,
        &[
            "user create app --no-password",
            "user create taken --no-password",
        ],
    );
    all_ok(
        &standby,
        &[
            "user create taken --no-password",
            &create(&main, "--topics *"),
        ],
    );
    for topic in ["a", "b"] {
        for user in ["app", "taken"] {
            ok(&main, &format!("acl grant {user} read --topic {topic}"));
            ok(&main, &format!("acl allow {user} delete --topic {topic}"));
        }
        let path = standby.dir().join(topic).display().to_string();
        ok(&standby, &format!("mirror access export main {path}"));
        says(
            &standby,
            &format!("mirror access import {path}"),
            0,
            "user taken exists here",
        );
    }
    assert_eq!(grants(&standby, "app"), "read:a read:b");
    assert_eq!(grants(&standby, "taken"), "");
    assert_eq!(
        ok(&standby, "acl bindings"),
        ok(&main, "acl bindings --principal User:app")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_link_follows_outlasts_a_restart_without_its_source() {
    let _pair = Cluster::lock_pair();
    let mut standby = one_node(&[QUICK, fixture::mirrored::SOURCES]).await;
    fixture::standby::write(&standby).await;
    assert_eq!(standby.stop(1), Some(0));
    standby.start_all().await;
    fixture::standby::check(&standby);
}

async fn replace_with_empty(stopped: &mut Cluster) {
    std::fs::remove_dir_all(&stopped.node(1).data_dir).unwrap();
    stopped.start_all().await;
}

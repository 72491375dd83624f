//! A question shows the server's review, and the answer carries out that plan or nothing.

use super::*;

const PROMPT: &str = "[y/N]";

impl Live {
    /// Runs a command on a terminal. If it asks, runs `meanwhile` and answers yes. Returns the exit status and the screen.
    fn answer(&self, line: &str, meanwhile: impl FnOnce()) -> (i32, String) {
        let command = self.command(line);
        let program = command.get_program().to_str().unwrap();
        let mut script = Command::new("script");
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => script.env(name, value),
                None => script.env_remove(name),
            };
        }
        script
            .env("SHELL", "/bin/sh")
            .args(["-qec", &format!("'{program}' {line}"), "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = script.spawn().expect("`script`, of util-linux");
        let (mut keyboard, mut output) =
            (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (mut screen, mut byte) = (Vec::new(), [0]);
        while !screen.ends_with(PROMPT.as_bytes()) && output.read_exact(&mut byte).is_ok() {
            screen.push(byte[0]);
        }
        if screen.ends_with(PROMPT.as_bytes()) {
            meanwhile();
            keyboard.write_all(b"y\n").unwrap();
        }
        output.read_to_end(&mut screen).unwrap();
        let status = child.wait().unwrap().code().unwrap();
        (status, String::from_utf8(screen).unwrap())
    }

    fn fill(&self, target: &str, count: usize) {
        self.pipe(&format!("produce {target}"), &"v\n".repeat(count));
    }

    fn stored(&self, topic: &str) -> usize {
        self.sorted(&format!("consume {topic} -e")).len()
    }
}

#[track_caller]
fn assert_shows((status, screen): (i32, String), exit_status: i32, texts: &[&str]) {
    assert_eq!(status, exit_status, "{screen}");
    for text in texts {
        assert!(screen.contains(text), "{text}: {screen}");
    }
}

#[test]
fn no_answer_reaches_a_topic_that_was_created_again() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.fill("t", 10);
    for line in [
        "topic delete t",
        "topic trim t --before end",
        "topic alter t --set retention.ms=1ms",
        "group seek g t --to end",
        "group reset q t --to end",
    ] {
        let asked = live.answer(line, || {
            live.ok("topic delete t -y");
            live.ok("topic create t");
            live.fill("t", 10);
        });
        assert_shows(asked, 1, &["deleted and created again", "STALE"]);
        assert_eq!(live.stored("t"), 10, "{line}");
    }
    assert_eq!(live.json("group list"), json!([]));
    assert_ne!(
        live.json("topic describe t")["settings"]["retention_ms"],
        "1"
    );
}

#[test]
fn an_erasure_shows_what_it_cannot_reach_and_spares_a_topic_that_was_created_again() {
    let live = Live::start(1);
    let create = || {
        live.ok("topic create t --set cleanup.policy=compact");
        live.pipe("produce t -k person", "secret\n");
    };
    create();
    let line = "topic erase t --key person --wait";
    let asked = live.answer(line, || {
        live.ok("topic delete t -y");
        create();
    });
    assert_shows(asked, 1, &["Not reached", "deleted and created again"]);
    assert_eq!(live.ok("consume t -e"), "secret\n");
    assert_shows(live.answer(line, || {}), 0, &["done"]);
    assert_eq!(live.ok("consume t -e"), "\n");
}

#[test]
fn a_reset_and_a_trim_go_to_the_offsets_that_were_shown() {
    let live = Live::start(1);
    live.ok("topic create t -p 2");
    live.fill("t -p 0", 100);
    live.fill("t -p 1", 7);
    for (command, end) in [("group seek g t", 100), ("group reset q t", 600)] {
        let asked = live.answer(&format!("{command} --to end"), || live.fill("t -p 0", 500));
        assert_shows(asked, 0, &["WOULD BE"]);
        let now = live.json(&format!("{command} --to start --dry-run"));
        assert_eq!(now[0]["previous_offset"], end, "{command}");
        assert_eq!(now[1]["previous_offset"], 7, "{command}");
    }
    let asked = live.answer("topic trim t --before end", || live.fill("t -p 0", 5));
    assert_shows(asked, 0, &["Delete these 1107 message(s)"]);
    assert_eq!(live.stored("t"), 5);
}

#[test]
fn a_queues_reset_replays_no_more_than_was_shown() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.ok("group reset q t --to start -y");
    live.ok("group configure q --backoff 1h");
    // The first job waits for its retry, so the queue's offset stays.
    live.pipe("produce t", "false\ntrue\n");
    live.ok("consume t --queue q -n 1 --exec sh");
    let asked = live.answer("group reset q t --to 0", || {
        live.fill("t", 2);
        live.ok("consume t --queue q -n 2");
    });
    assert_shows(asked, 1, &["finished more messages", "STALE"]);
}

#[test]
fn no_answer_deletes_more_than_was_shown() {
    let live = Live::start(1);
    live.ok("topic create t other");
    live.ok("group seek g t --to start -y");
    let asked = live.answer("group delete g", || {
        live.ok("group seek g other --to start -y");
    });
    assert_shows(asked, 1, &["Committed offsets: 1", "STALE"]);

    live.ok("user create ada --no-password");
    let asked = live.answer("user delete ada", || {
        live.ok("acl grant ada read --topic t");
    });
    assert_shows(asked, 1, &["Tokens: 0", "STALE"]);
    assert_shows(
        live.answer("user delete ada", || {}),
        0,
        &["deleted user ada"],
    );

    let asked = live.answer("cluster config set groups.forget_after=2d", || {
        live.ok("cluster config set groups.forget_after=300d -y");
    });
    assert_shows(asked, 1, &["→ 2d", "STALE"]);

    let asked = live.answer("topic delete other", || {
        live.ok("group seek newcomer other --to start -y");
    });
    assert_shows(asked, 1, &["Groups that read it: 1: g", "STALE"]);

    let asked = live.answer("topic delete t other", || live.fill("t", 3));
    assert_shows(
        asked,
        1,
        &["Groups that read it: 1: g", "STALE", "deleted topic other"],
    );
    assert_eq!(live.stored("t"), 3);
}

#[test]
fn the_latest_schema_is_the_one_that_was_shown() {
    let live = Live::start(1);
    let register = |schema: &str| {
        live.pipe("schema register s - --type avro", schema);
    };
    register(r#""int""#);
    let asked = live.answer("schema delete s", || register(r#""long""#));
    assert_shows(asked, 1, &["Version 1", "STALE"]);
    let asked = live.answer("schema delete s latest", || register(r#""double""#));
    assert_shows(asked, 0, &["deleted version(s) 2 of s"]);
}

#[test]
fn nothing_is_asked_about_a_change_that_would_be_refused() {
    let live = Live::start(1);
    live.ok("topic create t --set protected=true");
    live.fill("t", 1);
    live.ok("topic create elsewhere");
    live.ok("group configure q --topics elsewhere");
    for (line, reason) in [
        ("topic delete t", "TOPIC_PROTECTED"),
        ("topic trim t --before end", "TOPIC_PROTECTED"),
        ("topic delete missing", "TOPIC_NOT_FOUND"),
        ("group seek g t --to 9", "OFFSET_OUT_OF_RANGE"),
        ("group reset q t --to end", "PERMISSION_DENIED"),
        ("group delete missing", "GROUP_NOT_FOUND"),
        ("user delete missing", "USER_NOT_FOUND"),
        ("schema delete missing", "SCHEMA_NOT_FOUND"),
    ] {
        let (status, screen) = live.answer(line, || panic!("{line} asks"));
        assert!(status != 0 && screen.contains(reason), "{line}: {screen}");
    }
}

#[test]
fn a_queues_dry_run_is_refused_while_it_has_workers() {
    let live = Live::start(1);
    live.ok("topic create t");
    let _worker = super::process::Process::spawn(&mut live.command("consume t --queue q"));
    imprint_corpus::eventually!(blocking, "a refusal", {
        stderr(&live.run("group reset q t --to end --dry-run", "")).contains("GROUP_HAS_MEMBERS")
    });
}

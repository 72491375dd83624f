//! The commands that messages suggest work when they are pasted into a shell.

use super::*;
use imprint_node_base::support::suggest::quote;

/// The first command in backticks.
fn suggested(output: &Output) -> String {
    let said = stderr(output);
    let (_, rest) = said.split_once("`imprint ").expect(&said);
    format!("imprint {}", rest.split_once('`').unwrap().0)
}

#[test]
fn a_suggested_command_works_whatever_the_names_in_it() {
    let live = Live::start(1);
    live.ok("topic create --set protected=true -- t -y");
    live.shell(&suggested(&live.run("topic delete -y -- -y", "")));
    live.ok("topic delete -y -- -y");

    live.pipe("produce t", "false\ntrue\n");
    for queue in ["Ada's jobs; echo $HOME", "-q"] {
        let run = |line: &str, last: &str| {
            let output = live.command(line).arg(last).output().unwrap();
            assert_eq!(status(&output), 0, "{line}: {}", stderr(&output));
            output
        };
        run("group configure --backoff 1h --", queue);
        run("consume t -n 1 --exec sh", &format!("--queue={queue}"));
        let retry = suggested(&run("group configure --backoff 1m --", queue));
        let said = live.shell(&retry);
        assert!(
            said.contains("1 waiting or kept message"),
            "{retry}: {said}"
        );
    }

    let words = [
        "",
        "a b",
        "it's",
        "*",
        "=ls",
        "~",
        "a\\",
        "`id`'",
        "a\n1\x1b[2J",
        "é\u{202e}",
    ];
    let quoted = words.map(quote).join(" ");
    assert!(
        !quoted.contains(['`', '\n', '\x1b', '\u{202e}']),
        "{quoted}"
    );
    assert_eq!(
        live.shell(&format!("printf '%s|' {quoted}")),
        words.join("|") + "|"
    );
}

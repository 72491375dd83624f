//! Commands and warnings that need no server.

use super::*;
use serde_json::Value;
use std::io::{BufRead, BufReader};

fn config_warnings(flag: &str, value: &str) -> String {
    let output = imprint(&["serve", "--print-config", flag, value])
        .output()
        .unwrap();
    assert_eq!(status(&output), 0, "{}", stderr(&output));
    stderr(&output)
}

#[test]
fn an_unknown_log_level_is_reported() {
    assert_eq!(config_warnings("--log-level", "warning"), "");
    let log = config_warnings("--log-level", "loud");
    assert!(log.contains("level \"loud\", using info"), "{log}");
}

#[test]
fn an_unexpanded_data_directory_is_refused_unless_it_exists() {
    assert_eq!(config_warnings("--data-dir", "a~b"), "");
    let dir = TempDir::new().unwrap();
    for path in ["~/x", "$HOME/x"] {
        let mut serve = imprint(&["serve", "--print-config", "--data-dir", path]);
        let refused = serve.current_dir(dir.path()).output().unwrap();
        let said = stderr(&refused);
        assert_eq!(status(&refused), 2, "{said}");
        assert!(
            said.contains("not expanded") && said.contains(path),
            "{said}"
        );
        std::fs::create_dir_all(dir.path().join(path)).unwrap();
        assert_eq!(status(&serve.output().unwrap()), 0);
    }
}

#[test]
fn a_missing_server_is_reported_while_the_command_retries() {
    let (_reserved, address) = closed_port();
    let mut command = imprint(&["topic", "list", "--timeout", "1m30s", "--server", &address]);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let first = lines.next().unwrap().unwrap();
    let ended = child.try_wait().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(ended, None);
    assert!(
        first.starts_with(&format!("waiting for a server: {address}: ")),
        "{first}"
    );
}

#[test]
fn explain_knows_server_and_client_reasons() {
    for (typed, reason) in [("no-leader", "NO_LEADER"), ("UNREACHABLE", "UNREACHABLE")] {
        let output = imprint(&["explain", typed, "-o", "JSON"]).output().unwrap();
        let cases: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(cases[0]["reason"], reason);
        assert_eq!(cases[0]["exit_status"], 4);
        assert_eq!(cases[0]["safe_to_retry"], true);
        assert!(cases[0]["hint"].is_string());
    }
    let finding = imprint(&["explain", "hidden-records"]).output().unwrap();
    let finding = String::from_utf8(finding.stdout).unwrap();
    assert!(finding.contains("`promote` without `--ignore hidden-records`"));
    let all = imprint(&["explain"]).output().unwrap().stdout;
    assert!(String::from_utf8(all).unwrap().contains("\nTOPIC_EXISTS "));
    assert_eq!(status(&imprint(&["explain", "NOPE"]).output().unwrap()), 2);
}

#[test]
#[ignore = "needs bash"]
fn bash_completes_a_flag() {
    let script = r#"eval "$("$0" completion bash)"
        COMP_WORDS=(imprint topic create --if) COMP_CWORD=3
        _imprint imprint --if create
        echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash")
        .args(["-c", script, env!("CARGO_BIN_EXE_imprint")])
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"--if-not-exists\n", "{}", stderr(&output));
}

//! Answers a command's question on a terminal, after something else has happened.

use super::*;

/// Runs a command line until it asks, calls `meanwhile`, and says yes. Returns the exit status and all output.
pub(super) fn confirm_after(live: &Live, line: &str, meanwhile: impl FnOnce()) -> (i32, String) {
    let command = format!("'{}' {line}", env!("CARGO_BIN_EXE_imprint"));
    let given = live.command(line);
    let mut child = Command::new("script")
        .args(["-qec", &command, "/dev/null"])
        .env("SHELL", "/bin/sh")
        .envs(
            given
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .env_remove("IMPRINT_OUTPUT")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("util-linux is installed");
    let (mut keyboard, mut screen) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let (mut said, mut byte) = (Vec::new(), [0]);
    while !said.ends_with(b"[y/N] ") {
        let read = screen.read_exact(&mut byte);
        assert!(
            read.is_ok(),
            "no question: {}",
            String::from_utf8_lossy(&said)
        );
        said.extend(byte);
    }
    meanwhile();
    keyboard.write_all(b"y\n").unwrap();
    screen.read_to_end(&mut said).unwrap();
    let code = child.wait().unwrap().code().unwrap_or(-1);
    (code, String::from_utf8_lossy(&said).into_owned())
}

#[track_caller]
pub(super) fn assert_ended((code, said): (i32, String), exit_status: i32, text: &str) {
    assert!(code == exit_status && said.contains(text), "{code}: {said}");
}

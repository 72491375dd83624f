//! The processes of one `--exec` command. All of them can be ended before another consumer gets the message: they have a process
//! group of their own, and on Linux those that leave it, as `timeout` does, are found by a mark in their environment.

use rustix::process::{
    Pid, Signal, getpgid, kill_process, kill_process_group, test_kill_process_group,
};
use std::io::{self, Write};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout_at};

const RELAYED_AT_ONCE: usize = 64 << 10;
/// What a command wrote is there when it ends; reading it takes less than this.
const REST_WITHIN: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_millis(10);

const MARK: &str = "_IMPRINT_JOB";

/// Each line names the running job's process group and its mark, or is empty. The input ends when the consumer does.
const WATCHDOG: &str = r#"trap '' HUP INT TERM
job=
while read -r group variable; do job=$group mark=$variable; done
[ -n "$job" ] || exit 0
kill -s KILL -- "-$job"
for file in $(grep -lzxF "$mark" /proc/[0-9]*/environ); do
  file=${file#/proc/}
  kill -s KILL "${file%/environ}"
done"#;

/// A shell that kills the running job if the consumer ends without doing so, for example by SIGKILL.
#[derive(Debug)]
pub(super) struct Watchdog(Child);

impl Watchdog {
    pub fn start() -> io::Result<Watchdog> {
        Command::new("sh")
            .args(["-c", WATCHDOG])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map(Watchdog)
    }

    pub async fn watch(&mut self, job: Option<&Job>) {
        let group = job.map(|job| format!("{} {}", job.group.as_raw_nonzero(), job.mark));
        let line = group.unwrap_or_default() + "\n";
        if let Some(input) = &mut self.0.stdin {
            // If it was killed, jobs are still ended in every orderly stop.
            let _ = input.write_all(line.as_bytes()).await;
        }
    }
}

/// A running command. Its pipes stay open until it has ended, so that it never takes part of a payload for the whole.
#[derive(Debug)]
pub(super) struct Job {
    shell: Child,
    group: Pid,
    /// `NAME=VALUE`.
    mark: String,
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
}

impl Job {
    pub fn start(command: &mut Command) -> io::Result<Job> {
        let unique = format!("{:016x}", rand::random::<u64>());
        let mut shell = command
            .env(MARK, &unique)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let group = shell.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        Ok(Job {
            group: group.ok_or_else(|| io::Error::other("the shell has no process id"))?,
            mark: format!("{MARK}={unique}"),
            stdin: shell.stdin.take(),
            stdout: shell.stdout.take(),
            shell,
        })
    }

    /// Writes the payload and copies the output, until the shell has ended.
    pub async fn run(&mut self, payload: &[u8], out: &mut impl Write) -> io::Result<ExitStatus> {
        let stdin = &mut self.stdin;
        let feed = async move {
            if let Some(pipe) = stdin.as_mut() {
                // A command need not read what it is given.
                let _ = pipe.write_all(payload).await;
            }
            *stdin = None;
            std::future::pending().await
        };
        tokio::select! {
            status = relay(&mut self.shell, self.stdout.as_mut(), out) => status,
            never = feed => never,
        }
    }

    /// Sends SIGTERM to every process, and SIGKILL to those that are left after `grace`.
    pub async fn end(&mut self, grace: Duration) {
        self.signal(Signal::TERM);
        let until = Instant::now() + grace;
        while Instant::now() < until {
            // The shell counts until it is reaped.
            let _ = self.shell.try_wait();
            if test_kill_process_group(self.group).is_err() && self.strays().is_empty() {
                return;
            }
            sleep(CHECK_EVERY).await;
        }
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        // Signalling fails only if no process is left that may be signalled.
        let _ = kill_process_group(self.group, signal);
        for stray in self.strays() {
            let _ = kill_process(stray, signal);
        }
    }

    /// The job's processes outside its process group.
    fn strays(&self) -> Vec<Pid> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let strays = entries.filter_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let environment = std::fs::read(entry.path().join("environ")).ok()?;
            let mut variables = environment.split(|byte| *byte == 0);
            let is_marked = variables.any(|one| one == self.mark.as_bytes());
            // Only now: `getpgid` does not expect a kernel thread.
            (is_marked && getpgid(Some(pid)).ok()? != self.group).then_some(pid)
        });
        strays.collect()
    }
}

/// Copies what the command writes until it has ended. A process that it leaves in the background may keep its output open:
/// nobody waits for that one.
async fn relay(
    child: &mut Child,
    from: Option<&mut ChildStdout>,
    out: &mut impl Write,
) -> io::Result<ExitStatus> {
    let Some(from) = from else {
        return child.wait().await;
    };
    let mut chunk = vec![0; RELAYED_AT_ONCE];
    let mut ended = None;
    loop {
        let read = match &ended {
            None => tokio::select! {
                biased;
                read = from.read(&mut chunk) => read?,
                status = child.wait() => {
                    ended = Some((status?, Instant::now() + REST_WITHIN));
                    continue;
                }
            },
            Some((status, until)) => match timeout_at(*until, from.read(&mut chunk)).await {
                Ok(read) => read?,
                Err(_) => return Ok(*status),
            },
        };
        if read == 0 {
            return child.wait().await;
        }
        out.write_all(&chunk[..read])?;
    }
}

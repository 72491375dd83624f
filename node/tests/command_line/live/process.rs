//! A command that runs in the background of a test.

use imprint_corpus::eventually;
use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::Duration;
use tempfile::TempDir;

pub const PATIENCE: Duration = Duration::from_secs(90);

/// Killed on drop. Its output goes to files.
pub struct Process {
    pub child: Child,
    dir: TempDir,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Process {
        let dir = TempDir::new().unwrap();
        let file = |name| File::create(dir.path().join(name)).unwrap();
        let child = command
            .stdout(file("out"))
            .stderr(file("err"))
            .spawn()
            .unwrap();
        Process { child, dir }
    }

    pub fn stdout(&self) -> String {
        fs::read_to_string(self.dir.path().join("out")).unwrap()
    }

    pub fn stderr(&self) -> String {
        fs::read_to_string(self.dir.path().join("err")).unwrap()
    }

    pub fn signal(&self, name: &str) {
        crate::kill(name, self.child.id());
    }

    /// Its exit status; `None` after a fatal signal.
    #[track_caller]
    pub fn wait(&mut self) -> Option<i32> {
        eventually!(
            blocking,
            within = PATIENCE,
            "the command exits",
            self.child.try_wait().unwrap()
        )
        .code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.stderr());
        }
    }
}

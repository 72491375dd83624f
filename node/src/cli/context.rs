//! What every client command starts from: the client, the form of the output, the time it may take.

use super::args::{Format, GlobalArgs, PartitionArgs};
use super::connection::Resolved;
use super::exit::CliError;
use imprint_client::{Admin, Client, ClientOptions, Security};
use imprint_node_base::support::runtime::ignores_hangup;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Made once from the global flags.
#[derive(Debug, Clone)]
pub struct Context {
    pub client: Client,
    /// What `client` was made with, for commands that need another client.
    pub security: Security,
    /// The saved context that named the servers.
    pub name: Option<String>,
    /// Form of the output.
    pub format: Format,
    /// Whether the environment says so, for all commands alike: it gives way where it doesn't fit.
    pub format_is_wish: bool,
    /// What `--timeout` said.
    pub timeout: Option<Duration>,
    /// Whether colour was refused.
    pub no_color: bool,
}

impl Context {
    /// Checks the servers' addresses; dials nothing.
    pub fn new(global: &GlobalArgs) -> Result<Context, CliError> {
        let mut options = ClientOptions::default();
        if let Some(timeout) = global.timeout {
            options.deadline = timeout;
            options.connect_timeout = options.connect_timeout.min(timeout);
        }
        let Resolved {
            servers,
            security,
            context: name,
        } = super::connection::resolve(global)?;
        Ok(Context {
            client: super::dial::connect(&servers, options, security.clone())?,
            security,
            name,
            format: global.output,
            format_is_wish: std::env::var_os("IMPRINT_OUTPUT").is_some(),
            timeout: global.timeout,
            no_color: global.no_color,
        })
    }

    /// As [`super::confirm::confirm`], with the cluster's name before the question.
    pub fn confirm(&self, question: &str, yes: bool) -> Result<(), CliError> {
        super::confirm::confirm(&self.about_cluster(question), yes)
    }

    /// Fails as [`Context::confirm`] does without a terminal, before any server is asked for a review.
    pub fn need_terminal(&self, question: &str) -> Result<(), CliError> {
        self.confirm(question, super::confirm::can_ask())
    }

    /// Whoever answers a question may have forgotten which context is current.
    pub fn about_cluster(&self, question: &str) -> String {
        let servers = Vec::from_iter(self.client.servers()).join(",");
        match &self.name {
            Some(name) => format!("Cluster {name} ({servers}): {question}"),
            None => format!("Cluster at {servers}: {question}"),
        }
    }

    /// The same context, whose calls accept the risks with these codes.
    pub fn accepting(&self, codes: &[&str]) -> Context {
        Context {
            client: self.client.accepting(codes),
            ..self.clone()
        }
    }

    /// The administrative calls.
    pub fn admin(&self) -> Admin {
        self.client.admin()
    }

    /// The chosen partitions of a topic, or all of them if none is chosen.
    pub(super) async fn partitions(
        &self,
        topic: &str,
        chosen: &PartitionArgs,
    ) -> Result<Vec<u32>, CliError> {
        let mut numbers = chosen.numbers();
        if numbers.is_empty() {
            let all = self.admin().get_topic(topic).await?.partitions;
            numbers.extend(all.iter().map(|partition| partition.index));
        }
        Ok(numbers)
    }

    /// Refuses YAML where records stream.
    pub fn streaming_format(&self) -> Result<Format, CliError> {
        match self.format {
            Format::Yaml if self.format_is_wish => Ok(Format::Table),
            Format::Yaml => Err(CliError::Usage(
                "streaming output needs -o table or -o json".to_owned(),
            )),
            format => Ok(format),
        }
    }
}

/// How long a command may take to end in good order once it was interrupted.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

/// What comes within this time is the same signal once more: `timeout` and service managers send one to the process, and one to its group.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// Ends the process some time after it was interrupted, or when that happens again: who takes its output may have stopped reading, and
/// a write that waits for them hears nothing.
pub fn end_when_stuck() {
    tokio::spawn(async {
        let first = interrupted().await;
        tokio::select! {
            () = tokio::time::sleep(ENDS_WITHIN) => {}
            _ = interrupted_again() => {}
        }
        std::process::exit(first.status() as i32);
    });
}

/// Ends when somebody who has interrupted the process loses patience.
pub async fn interrupted_again() -> CliError {
    tokio::time::sleep(SAME_SIGNAL).await;
    interrupted().await
}

/// Ends at Ctrl-C, SIGTERM or SIGHUP. Where a signal can't be listened for, it ends the process as usual.
pub async fn interrupted() -> CliError {
    let interrupt = async {
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = interrupt => CliError::Interrupted,
        () = received(SignalKind::terminate()) => CliError::Terminated,
        () = received(SignalKind::hangup()), if !ignores_hangup() => CliError::Terminated,
    }
}

async fn received(kind: SignalKind) {
    match signal(kind) {
        Ok(mut signals) => drop(signals.recv().await),
        Err(_) => std::future::pending().await,
    }
}

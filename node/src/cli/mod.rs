//! The command line.
//!
//! * stdout is data, stderr is diagnostics. Nothing but what was asked for goes to stdout, and nothing that
//!   moves goes to a stderr that is not a terminal.
//! * The exit status says what happened (`exit::ExitStatus`); an error is one line with the stable
//!   reason, followed by a hint where there is one.
//! * A reader that goes away (`| head`) ends a command quietly.
//!
//! A command family is a variant of `args::Command` and a module with its own arguments and `run`. One that makes admin calls
//! declares and runs its subcommands in one file, like `user`.
//!
//! What this module must not know: anything of a node's inside. `serve` and `dev` are handed their
//! arguments; `log` looks at files through `imprint_raft::offline`; every other command is a client like
//! any other and uses `imprint_client` alone.

#![allow(
    clippy::disallowed_methods,
    reason = "a command line lives in the real world"
)]

mod acl;
mod args;
mod audit;
mod backup;
mod bench;
mod bindings;
mod clients;
mod cluster;
mod cluster_file;
mod confirm;
mod connection;
mod consume;
mod context;
mod contexts;
mod dial;
mod encode;
mod exit;
mod explain;
mod group;
mod history;
mod input;
mod json;
mod leader;
mod lines;
mod log;
mod maintenance;
mod member;
mod mirror;
mod moves;
mod output;
mod plan;
mod produce;
mod progress;
mod recover;
#[cfg(test)]
mod reference;
mod roster;
mod schema;
mod support_bundle;
mod template;
mod tenant;
mod time;
mod tls;
mod topic;
mod transaction;
mod units;
mod user;
mod verify;

use args::{Cli, Command};
use clap::{CommandFactory, FromArgMatches};
use context::Context;
use exit::CliError;
use std::io::Write;
use std::process::ExitCode;
use topic::TopicCommand;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    imprint_node_base::support::runtime::tune_allocator();
    // Prints by itself and exits with 2 on a usage error, with 0 on --help and --version.
    let matches = Cli::command().get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    cli.global.connection.server_source = matches.value_source("server");
    if matches!(cli.command, Command::Serve(_) | Command::Dev(_))
        && let Err(error) = cli.global.connection.refuse_for_server()
    {
        return ended(&cli.global, Err(error));
    }
    let render = output::renderer(cli.global.output);
    match cli.command {
        Command::Serve(args) => imprint_node_server::serve::run(args, render),
        Command::Dev(args) => imprint_node_server::dev::run(
            args,
            cli.global.connection.context_name.as_deref(),
            render,
        ),
        Command::Tls(command) => ended(&cli.global, tls::run(cli.global.output, command)),
        Command::Context(command) => ended(&cli.global, contexts::run(&cli.global, command)),
        Command::Log(args) => {
            // A replay of the write-ahead log keeps a file open for each replica.
            imprint_node_base::file_limit::raise();
            ended(&cli.global, log::run(&cli.global, args))
        }
        Command::Completion { shell } => ended(&cli.global, completion(shell)),
        Command::Explain { reason } => ended(
            &cli.global,
            explain::run(cli.global.output, reason.as_deref()),
        ),
        Command::Version => ended(&cli.global, output::version(cli.global.output)),
        command => {
            if let Command::Cluster(cluster::ClusterCommand::WaitReady { .. }) = command {
                let wait = cli.global.timeout.unwrap_or(cluster::ready::DEFAULT_WAIT);
                let left = connection::await_context(&cli.global, wait);
                if left < wait {
                    cli.global.timeout = Some(left);
                }
            }
            run_client(&cli.global, command)
        }
    }
}

fn completion(shell: clap_complete::Shell) -> Result<(), CliError> {
    // Buffered, because the generator panics on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "imprint", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

/// The exit code, the error said.
fn ended(global: &args::GlobalArgs, result: Result<(), CliError>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // A reader that goes away ends a command quietly.
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            error.report(output::stderr_color(global.no_color));
            error.status().into()
        }
    }
}

fn run_client(global: &args::GlobalArgs, command: Command) -> ExitCode {
    let result = Context::new(global).and_then(|context| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(imprint_node_base::support::runtime::default_workers())
            .enable_all()
            .build()?;
        let ended = runtime.block_on(dispatch(&context, command));
        // A read of stdin that never returns must not keep the process.
        runtime.shutdown_background();
        ended
    });
    ended(global, result)
}

async fn dispatch(context: &Context, command: Command) -> Result<(), CliError> {
    match command {
        // These end in good order when interrupted, so they listen for it themselves.
        Command::Produce(args) => produce::run(context, args).await,
        Command::Consume(args) => consume::run(context, args).await,
        Command::Topic(TopicCommand::Produce(args)) => produce::run(context, *args).await,
        Command::Topic(TopicCommand::Consume(args)) => consume::run(context, *args).await,
        Command::Bench(command) => bench::run(context, command).await,
        Command::Audit(command) => audit::run(context, command).await,
        other => tokio::select! {
            ended = quick(context, other) => ended,
            ended = context::interrupted() => Err(ended),
        },
    }
}

async fn quick(context: &Context, command: Command) -> Result<(), CliError> {
    match command {
        Command::Topic(command) => topic::run(context, command).await,
        Command::Group(command) => group::run(context, command).await,
        Command::Transaction(command) => transaction::run(context, command).await,
        Command::Cluster(command) => cluster::run(context, command).await,
        Command::Client(command) => clients::run(context, command).await,
        Command::Top(args) => clients::top::run(context, args).await,
        Command::Member(command) => member::run(context, command).await,
        Command::Leader(command) => leader::run(context, command).await,
        Command::User(command) => user::run(context, command).await,
        Command::Acl(command) => acl::run(context, command).await,
        Command::Tenant(command) => tenant::run(context, command).await,
        Command::Export(args) => cluster_file::export(context, args).await,
        Command::Apply(args) => Box::pin(cluster_file::apply::run(context, args)).await,
        Command::Mirror(command) => Box::pin(mirror::run(context, command)).await,
        Command::Schema(command) => Box::pin(schema::run(context, command)).await,
        Command::Backup(args) => Box::pin(backup::run(context, args)).await,
        Command::Restore(args) => Box::pin(backup::restore::run(context, args)).await,
        Command::SupportBundle(args) => Box::pin(support_bundle::run(context, args)).await,
        Command::Verify(args) => verify::run(context, args).await,
        // Handled before a runtime existed or by `dispatch`.
        Command::Serve(_)
        | Command::Dev(_)
        | Command::Produce(_)
        | Command::Consume(_)
        | Command::Bench(_)
        | Command::Audit(_)
        | Command::Completion { .. }
        | Command::Explain { .. }
        | Command::Version
        | Command::Tls(_)
        | Command::Context(_)
        | Command::Log(_) => Ok(()),
    }
}

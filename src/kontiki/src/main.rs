//! The `kontiki` program: it parses the command line and composes the components, which are
//! separate crates.
//!
//! Entry points: [`commands::run`] dispatches the subcommands, [`master::start`] and
//! [`worker::start`] compose a node.

mod args;
mod certificate_metrics;
mod certificates;
mod commands;
mod config;
// Connects a node to its Machine: what it starts with, and what it reports.
mod declared_node;
mod diagnostics;
// Raises `RLIMIT_NOFILE`.
mod file_limit;
mod host_check;
mod host_record;
// `kontiki init`: process 1 of the node image (Kontiki's bootable OS).
mod init;
// Runs a master, a worker or both until a signal or a failed task stops the process.
mod lifecycle;
mod master;
mod metrics;
mod network_probes;
mod run_dir_lock;
mod service;
mod version;
mod worker;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use clap::FromArgMatches;
use kontiki_api::Reason;
use kontiki_cli::report::{ProblemFound, printable};
use kontiki_cost::CountingAllocator;
use kontiki_reconcile::CallError;

#[global_allocator]
static ALLOCATOR: CountingAllocator<mimalloc::MiMalloc> = CountingAllocator(mimalloc::MiMalloc);

fn main() -> ExitCode {
    kontiki_host::malloc::limit_retained_memory();
    let args = args::Args::from_arg_matches(&args::help::command().get_matches())
        .unwrap_or_else(|e| e.exit());
    if let args::KontikiCommand::Join(args::JoinArgs {
        token: Some(token), ..
    }) = &args.command
    {
        hide_token(token);
    }
    match commands::run(args) {
        Ok(()) => ExitCode::SUCCESS,
        // The exit code of a process that SIGPIPE has terminated.
        Err(e) if commands::output::is_broken_pipe(&e) => ExitCode::from(141),
        Err(e) => {
            let message = format!("{e:#}");
            if !message.is_empty() {
                print_error(&format!("kontiki: {message}"));
            }
            if let Some(advice) = advice(&e) {
                print_error(advice);
            }
            exit_code(&e)
        }
    }
}

/// What a failed request means for the user, whichever command has sent it.
fn advice(error: &anyhow::Error) -> Option<&'static str> {
    const OUTCOME_UNKNOWN: &str =
        "The request may have taken effect all the same: check before you repeat a change.";
    match error.chain().find_map(|e| e.downcast_ref::<CallError>())? {
        CallError::Unavailable {
            maybe_executed: true,
            ..
        } => Some(OUTCOME_UNKNOWN),
        CallError::Refused(e) if e.reason() == Reason::Timeout => Some(OUTCOME_UNKNOWN),
        CallError::Unavailable { .. } => Some(
            "If masters are down, run `kontiki doctor` on one that remains: without a quorum, a virtual IP or load balancer leads to none.",
        ),
        _ => None,
    }
}

/// The codes are described in [`args::help`].
fn exit_code(error: &anyhow::Error) -> ExitCode {
    let is_unanswered = |cause: &(dyn std::error::Error + 'static)| {
        matches!(cause.downcast_ref(), Some(CallError::Unavailable { .. }))
    };
    match error {
        _ if error.is::<ProblemFound>() => ExitCode::from(3),
        _ if error.chain().any(is_unanswered) => ExitCode::from(4),
        _ => ExitCode::FAILURE,
    }
}

/// Replaces this process with one that has the token in its environment. `join` runs for as long as
/// the node does, and every user of the machine can read its arguments.
fn hide_token(token: &str) {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let joined = format!("--token={token}");
    let Some(at) = arguments
        .iter()
        .position(|a| a == "--token" || *a == *joined)
    else {
        return;
    };
    let count = if arguments[at] == "--token" { 2 } else { 1 };
    arguments.drain(at..at + count);
    let error = std::env::current_exe().map(|program| {
        let mut command = Command::new(program);
        command
            .arg0(&arguments[0])
            .args(&arguments[1..])
            .env("KONTIKI_TOKEN", token)
            .exec()
    });
    let (Ok(error) | Err(error)) = error;
    print_error(&format!(
        "kontiki: the token stays visible in the list of processes: {error}"
    ));
}

#[allow(clippy::print_stderr, reason = "errors of commands")]
fn print_error(text: &str) {
    // Errors quote the cluster, and so its nodes.
    text.lines()
        .for_each(|line| eprintln!("{}", printable(line)));
}

#[cfg(test)]
mod tests {
    use kontiki_api::ApiError;

    use super::*;

    #[test]
    fn an_unknown_outcome_is_not_reported_as_a_refusal() {
        let refused = |reason| CallError::Refused(ApiError::new(reason, ""));
        let lost = |maybe_executed| CallError::Unavailable {
            reason: String::new(),
            maybe_executed,
        };
        for (error, is_unknown) in [
            (lost(true), true),
            (lost(false), false),
            (refused(Reason::Timeout), true),
            (refused(Reason::Conflict), false),
        ] {
            let error = anyhow::Error::new(error).context("removing m1");
            let text = advice(&error).unwrap_or_default();
            assert_eq!(text.contains("taken effect"), is_unknown, "{error:#}");
        }
    }
}

//! The command line of the `kontiki` program.
//!
//! Entry point: [`main`]. Each command is one file in `commands/`, with its arguments and its
//! examples.
//!
//! Invariants: no command composes a node; [`Program`] does that for those that start one. Text
//! from a cluster is cleaned before it is printed.

mod cluster_access;
mod commands;
mod container;
// Requests to Kontiki's own HTTP endpoints below `/kontiki/v1`.
mod endpoint;
mod kept_data;
mod kubeconfig_files;
mod node;
mod output;
mod program;
pub mod raw;
mod report;
mod start;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches;
use kontiki_api::Reason;
use kontiki_kubelet::runtime::cri::held_connection;
use kontiki_reconcile::CallError;

pub use commands::cluster::members::peer_address;
pub use commands::cluster::status::node_problem;
pub use commands::cluster::token::{JoinRole, TokenSpec, token_secret};
pub use commands::host::snapshot::list::ListedSnapshot;
pub use program::Program;

use commands::Commands;
use output::print_error;
use report::ProblemFound;

/// Runs the command that the arguments of the process name, and prints its error.
pub fn main(program: &Program) -> ExitCode {
    let name = std::env::args_os().next();
    if name.is_some_and(|name| name == held_connection::HOLDER_NAME) {
        held_connection::hold();
        return ExitCode::SUCCESS;
    }
    let arguments = with_command_first(std::env::args_os().collect());
    let matches = commands::command_line().try_get_matches_from(arguments);
    let command = matches.and_then(|matches| Commands::from_arg_matches(&matches));
    let command = command.unwrap_or_else(|e| kontiki_config::flags::suggest(e).exit());
    // Also for commands that read no settings of a node, such as `lab`.
    kontiki_installation::host_facts::choose_programs(false);
    match command.run(program) {
        Ok(()) => ExitCode::SUCCESS,
        // The exit code of a process that SIGPIPE has terminated.
        Err(e) if output::is_broken_pipe(&e) => ExitCode::from(141),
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

/// Moves options that kubectl also takes before its verb to the end, as in `-n shop why pod/web`.
fn with_command_first(mut arguments: Vec<OsString>) -> Vec<OsString> {
    const OPTIONS: [&str; 4] = ["--context", "--kubeconfig", "--namespace", "-n"];
    let mut count = 0;
    while let Some(word) = arguments.get(1 + count).and_then(|word| word.to_str()) {
        count += match word.split_once('=') {
            Some((name, _)) if OPTIONS.contains(&name) => 1,
            None if OPTIONS.contains(&word) => 2,
            _ => break,
        };
    }
    let end = arguments.iter().position(|word| word == "--");
    let end = end.unwrap_or(arguments.len());
    if 1 + count < end {
        arguments[1..end].rotate_left(count);
    }
    arguments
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

/// The codes are described in the help.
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

#[cfg(test)]
mod tests {
    use kontiki_api::ApiError;

    use super::*;

    #[test]
    fn options_can_stand_before_the_command() {
        for (line, want) in [
            ("k -n a --context=b why c", "k why c -n a --context=b"),
            ("k --context a get -- b", "k get --context a -- b"),
            ("k status -n a", "k status -n a"),
            ("k -n", "k -n"),
        ] {
            let words = |line: &str| Vec::from_iter(line.split(' ').map(OsString::from));
            assert_eq!(with_command_first(words(line)), words(want));
        }
    }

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

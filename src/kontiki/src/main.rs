//! The `kontiki` program: it parses the command line and composes the components, which are separate crates.
//!
//! Entry points: [`commands::run`] dispatches the subcommands, [`master::start`] and [`worker::start`] compose a node.

mod agent;
mod args;
mod bootstrap_objects;
mod certificates;
mod cluster;
mod cluster_access;
mod commands;
mod config;
mod control_plane;
mod controller_runtime;
mod down;
mod endpoints;
mod fake_nodes;
mod file_limit;
mod gateway;
mod host_facts;
mod init;
mod join;
mod lab;
mod leader_election;
mod leader_leases;
mod leave;
mod lifecycle;
mod machine;
mod machine_stop;
mod master;
mod network_policies;
mod node_events;
mod output;
mod recover;
mod run_dir_lock;
mod snapshot;
mod version;
mod virtual_ip;
mod wireguard_check;
mod worker;

use std::process::ExitCode;

use clap::Parser;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match commands::run(args::Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        // The exit code of a process that SIGPIPE has terminated.
        Err(e) if output::is_broken_pipe(&e) => ExitCode::from(141),
        Err(e) => {
            print_error(&format!("kontiki: {e:#}"));
            ExitCode::FAILURE
        }
    }
}

#[allow(clippy::print_stderr, reason = "errors of commands")]
fn print_error(line: &str) {
    eprintln!("{line}");
}

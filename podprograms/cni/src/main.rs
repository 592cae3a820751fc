//! The CNI plugin of the built-in pod network. One process does the work of the standard plugins
//! `bridge`, `host-local` and `portmap`, and that of `loopback` if a configuration has that type.
//! It follows <https://www.cni.dev/docs/spec/>, in the versions of [`request::VERSIONS`].
//!
//! The agent also runs it with the argument `restore-host-ports`.
//!
//! Invariants: allocated addresses are stored as `host-local` stores them, so each can release
//! those of the other. An address is reserved before it is in use, and released after that. A
//! failed ADD leaves nothing of the pod, and DEL removes what a killed one has left.

mod addresses;
mod bridge;
mod error;
mod host_ports;
mod links;
mod loopback;
mod namespace;
mod netlink;
mod pod_network;
mod request;
mod result;

use std::io::{self, Read, Write};
use std::process::ExitCode;

use serde_json::{Value, json};

use crate::error::{Context, Error};
use crate::request::{Header, VERSIONS, variable};

/// Longer input is refused, as it is no complete JSON.
const INPUT_BYTES_MAX: u64 = 16 << 20;
const NEWEST_VERSION: &str = VERSIONS[VERSIONS.len() - 1];

/// Runs the command, and returns its output. `version` becomes that of the configuration.
fn run(version: &mut String) -> Result<Option<Value>, Error> {
    let is_restore = std::env::args_os()
        .nth(1)
        .is_some_and(|argument| argument == "restore-host-ports");
    let command = if is_restore {
        None
    } else {
        Some(variable("CNI_COMMAND")?)
    };
    let mut input = Vec::new();
    let read = io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut input);
    read.context("read the configuration")?;
    let Some(command) = command else {
        return host_ports::restore(serde_json::from_slice(&input)?).map(|()| None);
    };
    let header = serde_json::from_slice::<Header>(&input);
    if let Ok(header) = &header {
        version.clone_from(&header.cni_version);
    }
    if command == "VERSION" {
        return Ok(Some(
            json!({"cniVersion": version, "supportedVersions": VERSIONS}),
        ));
    }
    let header = header?;
    let command = header.command(&command)?;
    if header.plugin == "loopback" {
        loopback::run(command, header)
    } else {
        pod_network::run(command, header, &serde_json::from_slice(&input)?)
    }
}

fn main() -> ExitCode {
    let mut version = NEWEST_VERSION.to_owned();
    let (output, exit_code) = match run(&mut version) {
        Ok(None) => return ExitCode::SUCCESS,
        Ok(Some(result)) => (result, ExitCode::SUCCESS),
        Err(e) => (
            json!({"cniVersion": version, "code": e.code(), "msg": e.to_string()}),
            ExitCode::FAILURE,
        ),
    };
    let written = io::stdout().write_all(format!("{output}\n").as_bytes());
    written.map_or(ExitCode::FAILURE, |()| exit_code)
}

//! The shim that containerd starts for each pod. It is the parent of the pod's processes, passes on
//! their input and output, and reports their exits. An OCI runtime creates the containers; the
//! sandbox needs none.
//!
//! Entry points: the functions of [`actions`], one for each way in which containerd calls it.
//!
//! Invariants: it has one thread while it is idle. Only [`reaper`] waits for children. An operation
//! that has begun is completed, also if containerd goes away. The files of a bundle suffice to
//! remove its container after the shim was killed.

mod actions;
mod bundle;
mod cgroup;
mod container;
mod crun;
mod error;
mod events;
mod fd;
mod metrics;
mod process;
mod reaper;
mod rootfs;
mod runtime;
mod sandbox;
mod service;
mod sockets;
mod stdio;
mod terminal;

use std::process::ExitCode;

use error::{Error, Result};

fn run() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let flag = |name: &'static str| {
        let mut rest = arguments.iter().skip_while(|argument| *argument != name);
        rest.nth(1).ok_or(Error::Usage)
    };
    match arguments.last().map(String::as_str) {
        Some("start") => actions::start(flag("-namespace")?),
        Some("delete") => actions::delete(flag("-namespace")?, flag("-id")?),
        Some("-info") => actions::info(),
        _ => Err(Error::Usage),
    }
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.log();
            ExitCode::FAILURE
        }
    }
}

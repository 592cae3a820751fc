//! `kontiki-vm PROGRAM ARGUMENT…`: runs a program of the host in a virtual machine whose kernel has
//! IPVS, and exits with its exit code. Environment variables with the prefix `KONTIKI_` are passed
//! on.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_vm::Vm;

const TIMEOUT: Duration = Duration::from_secs(900);

fn main() -> Result<ExitCode> {
    let all: Vec<String> = std::env::args().skip(1).collect();
    let (program, arguments) = all.split_first().context("a program is missing")?;
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut vm = Vm::new(TIMEOUT).with_programs(&["ip", "nft", "nsenter", "bird"]);
    for (name, value) in std::env::vars().filter(|(name, _)| name.starts_with("KONTIKI_")) {
        vm = vm.with_env(&name, &value);
    }
    let code = vm.run(Path::new(program), &arguments)?;
    Ok(u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from))
}

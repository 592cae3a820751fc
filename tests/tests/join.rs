//! Cluster tests of joining and leaving with the documented `kontiki` commands, and their shared
//! helpers. Masters and workers are real processes in a network namespace.

mod deleted_nodes;
mod hosts;
mod masters;
mod refusals;
mod runtimes;
mod shim;
mod sites;
mod tokens;
mod volumes;
mod workers;

use anyhow::{Result, ensure};
use kontiki_tests::machine::TestMachine;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;

const CA_HASH_FLAG: &str = "--discovery-token-ca-cert-hash";

/// A master without the token cleaner, which would delete expired tokens before a test has tried
/// them. `n` numbers its name and address.
fn start_master(n: u8, extra_args: &[&str]) -> Result<TestMaster> {
    let mut server = TestMaster::new(&process::kontiki_path()?, n)?;
    let server_args = ["server", "--controllers", "*,-token-cleaner-controller"];
    server.start(&[&server_args, extra_args].concat())?;
    Ok(server)
}

/// The arguments of the join command that a master prints for this role: `server` (a master) or
/// `worker`.
fn join_args(master: &TestMaster, role: &str) -> Result<Vec<String>> {
    let create = ["token", "create", "--role", role, "--print-join-command"];
    let line = master.run_kontiki(&create)?;
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    ensure!(words[..2] == ["kontiki", "join"], "{line}");
    Ok(words[1..].to_vec())
}

/// The value of an option.
fn option_value<'a>(line: &'a [String], option: &str) -> &'a str {
    let at = line.iter().position(|w| w == option);
    at.and_then(|at| line.get(at + 1)).map_or("", |v| v)
}

fn as_strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// The files that a machine has below one of its directories.
fn files_under(machine: &TestMachine, subdirectory: &str) -> Vec<String> {
    let dir = machine.path(subdirectory).display().to_string();
    let all = machine.files().into_iter();
    all.filter(|f| f.starts_with(&dir)).collect()
}

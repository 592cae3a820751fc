//! `cargo xtask`: the checks and build steps behind the targets of the Makefile.

#![allow(clippy::print_stdout, reason = "the output of a command")]

mod coverage;
mod deny;
mod features;
mod fuzz;
mod gates;
mod lint;
mod nextest;
mod tools;
mod upstream;

use std::process::ExitCode;

use anyhow::{Result, bail};
use xtask::artefacts;
use xtask::process::Run;

const USAGE: &str = "usage: cargo xtask COMMAND; `make help` lists the targets that call them
  lint                         checks tiers, cycles, features, sizes, string paths and links
  features                     rewrites the one feature set, after a change of dependencies
  string-paths                 lists where fields of JSON values are named by strings
  deny                         checks licences, sources and advisories of the dependencies
  docs                         checks links and builds the book
  test                         runs the tests of `make test`
  test-all PARTS [--resume]    runs these parts of all tests, or with '' each part
  unit NAMES [CRATE]           runs the tests that need no cluster, or those with these names
  coverage [CRATE]             measures which lines these tests run
  fuzz MINUTES [TARGET,...]    runs each fuzz target, or those named, for so long
  web-image | postgresql-image | zookeeper-image | storage-tools | vm-kernel
                               builds it from Debian's packages and prints its path
  upstream PATH                rewrites the API's facts from a source tree of Kubernetes
Paths are relative to the root of the repository.";

fn run(arguments: &[&str]) -> Result<()> {
    std::env::set_current_dir(xtask::repository())?;
    let print = |path: String| println!("{path}");
    match *arguments {
        ["lint"] => lint::check_all(),
        ["string-paths"] => lint::print_string_paths(),
        ["features"] => features::write(),
        ["deny"] => deny::run(),
        ["docs"] => {
            lint::check_links()?;
            tools::tool("mdbook", "build docs")?.run()
        }
        ["test"] => gates::test(),
        ["test-all", only] => gates::test_all(only, false),
        ["test-all", only, "--resume"] => gates::test_all(only, true),
        ["unit", only, ref name @ ..] => nextest::run_unit_tests(only, name),
        ["coverage", ref name @ ..] => coverage::run(&nextest::unit_tests(name)),
        ["fuzz", minutes] => fuzz::run(minutes, ""),
        ["fuzz", minutes, only] => fuzz::run(minutes, only),
        ["web-image"] => artefacts::web_image().map(print),
        ["postgresql-image"] => artefacts::postgresql_image().map(print),
        ["zookeeper-image"] => artefacts::zookeeper_image().map(print),
        ["storage-tools"] => artefacts::storage_tools().map(print),
        ["vm-kernel"] => artefacts::vm_kernel().map(print),
        ["upstream", tree] => upstream::run(tree),
        _ => bail!(USAGE),
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

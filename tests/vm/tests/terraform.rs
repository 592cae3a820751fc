//! Runs terraform on the modules whose providers conda-forge has.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use xtask::process::{Run, command};

// Applies the module for AWS to an emulator, and boots its machines.
mod long;

/// A copy of the modules, as terraform writes into their directories.
struct Modules {
    dir: tempfile::TempDir,
    tools: PathBuf,
}

impl Modules {
    fn copy() -> Result<Modules> {
        let dir = tempfile::tempdir()?;
        let source = xtask::repository().join("terraform/.");
        command("cp", "-r").args([&source, dir.path()]).run()?;
        let tools = xtask::artefacts::terraform()?;
        Ok(Modules { dir, tools })
    }

    /// A command in the directory of a module. `namespace` is the file of a network namespace.
    fn terraform(&self, namespace: &str, module: &str, arguments: &str) -> Command {
        let mut terraform = command("nsenter", &format!("--net={namespace}"));
        terraform
            .arg(self.tools.join("bin/terraform"))
            .args(arguments.split_whitespace())
            .arg("-no-color");
        terraform
            .current_dir(self.path(module))
            .env("CHECKPOINT_DISABLE", "1")
            .env("TF_CLI_CONFIG_FILE", "/dev/null")
            .env(
                "TF_CLI_ARGS_init",
                format!("-plugin-dir={}", self.tools.join("plugins").display()),
            );
        terraform
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }
}

#[test]
fn the_modules_are_formatted_and_valid_and_pass_their_tests() -> Result<()> {
    let (modules, lan) = (Modules::copy()?, kontiki_vm::node_vm::Lan::new());
    let run = |module: &str, arguments| {
        modules
            .terraform(&lan.namespace().path(), module, arguments)
            .run()
    };
    run(".", "fmt -check -diff -recursive")?;
    for cloud in ["aws", "google"] {
        for (kind, check) in [("examples", "validate"), ("modules", "test")] {
            modules
                .terraform(&lan.namespace().path(), &format!("{kind}/{cloud}"), "init")
                .read()?;
            run(&format!("{kind}/{cloud}"), check)?;
        }
    }
    Ok(())
}

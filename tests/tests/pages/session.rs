//! Runs the commands of a page on a lab whose nodes look like hosts: `kontiki` is a service, which
//! `bin/systemctl` runs in place of systemd.

use std::fs;
use std::io::{Read, Seek};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_base::testing::Wait;
use kontiki_lab::{HOLD_FILE, NodeRole};
use kontiki_tests::lab::TestLab;

use super::script::{Script, Step};

const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/pages/bin");
const MANIFESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests");
/// The prompt of the machine that runs the lab.
const LAB_HOST: &str = "lab";
/// A node counts as lost after 50 seconds, and its checks take 40 more.
const QUERY_DEADLINE: Duration = Duration::from_secs(150);
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
const COMMAND_TIMEOUT: &str = "240s";

/// Precedes each command on a node, as a reboot or `kontiki reset` undoes it. Nodes share the
/// cgroups of the lab's host. Variables and the directory last from one command to the next.
const NODE_PRELUDE: &str = r#"
touch "$HOLD_FILE"
export HOME=/var/home
mkdir -p /run/systemd/system $HOME
if [ ! -e /etc/kontiki/config.yaml ]; then
  echo "kubelet: {cgroupRoot: $LAB_CGROUP/$HOSTNAME}" >/etc/kontiki/config.yaml
fi
cd
[ ! -e /var/shell-state ] || . /var/shell-state
trap '{ export -p; printf "cd %q\n" "$PWD"; } >/var/shell-state' EXIT
set -a
"#;

struct Session {
    lab: TestLab,
    /// Has the link `kontiki`.
    bin_dir: PathBuf,
    web_image: String,
    /// The output of all commands so far.
    printed: String,
}

pub(super) fn run_page(path: &str) -> Result<()> {
    let script = Script::parse(&fs::read_to_string(xtask::repository().join(path))?)?;
    let mut session = Session::start(&script.lab_options)?;
    for step in &script.steps {
        session.run_step(step).with_context(|| {
            let (machine, logs) = (&step.machine, session.lab.logs());
            format!("{logs}\n{path}:{}: {machine}$ {}", step.line, step.command)
        })?;
    }
    Ok(())
}

impl Session {
    fn start(options: &[String]) -> Result<Session> {
        let options = Vec::from_iter(options.iter().map(String::as_str));
        let ["--masters", masters, others @ ..] = &options[..] else {
            anyhow::bail!("the options of the lab have to begin with --masters");
        };
        let web_image = xtask::artefacts::web_image()?;
        let lab = TestLab::start_with_masters(masters.parse()?, others)?;
        let bin_dir = lab.path().with_file_name("bin");
        fs::create_dir(&bin_dir)?;
        std::os::unix::fs::symlink(fs::canonicalize(lab.program())?, bin_dir.join("kontiki"))?;
        let mut session = Session {
            lab,
            bin_dir,
            web_image,
            printed: String::new(),
        };
        for node in session.lab.lab().status()?.nodes {
            let install = match node.role {
                NodeRole::Master => "kontiki server",
                NodeRole::Worker => "kontiki agent",
            };
            let (exit_code, output) = session.run(&node.name, install)?;
            anyhow::ensure!(exit_code == 0, "{}: {install}: {output}", node.name);
        }
        session.printed.clear();
        Ok(session)
    }

    fn run_step(&mut self, step: &Step) -> Result<()> {
        let command = step.complete_command(&self.printed)?;
        let mut attempt = || -> Result<String> {
            let (exit_code, output) = self.run(&step.machine, &command)?;
            let checked = step.check(exit_code, &output);
            checked.map_err(|error| anyhow::anyhow!("{error}\nIts output:\n{output}"))?;
            Ok(output)
        };
        let output = if step.is_query() {
            let wait = Wait::at_most(QUERY_DEADLINE).every(QUERY_INTERVAL);
            wait.try_until_blocking("the output is that of the page", attempt)?
        } else {
            attempt()?
        };
        kontiki_vm::print_line(&format!("{}$ {}\n{output}", step.machine, command.trim()));
        Ok(())
    }

    /// Returns the exit code, and both outputs as a terminal would show them.
    fn run(&mut self, machine: &str, script: &str) -> Result<(i32, String)> {
        let (mut command, prelude) = match machine {
            LAB_HOST => (Command::new("env"), ""),
            node => (self.lab.exec_command(node), NODE_PRELUDE),
        };
        // A file, because a pipe would stay open as long as a service that the command starts.
        let mut output_file = tempfile::tempfile()?;
        let path = std::env::var("PATH")?;
        let status = command
            .args(["timeout", COMMAND_TIMEOUT, "bash", "-eo", "pipefail", "-c"])
            .arg(format!("{prelude}{script}"))
            .env("PATH", format!("{TOOLS}:{}:{path}", self.bin_dir.display()))
            .env("KONTIKI_LAB_DIR", self.lab.path())
            .env("HOLD_FILE", HOLD_FILE)
            .env("LAB_CGROUP", self.lab.lab().cgroup_root()?)
            .env("MANIFESTS", MANIFESTS)
            .env("WEB_IMAGE", &self.web_image)
            .stdin(Stdio::null())
            .stdout(output_file.try_clone()?)
            .stderr(output_file.try_clone()?)
            .status()?;
        let mut output = String::new();
        output_file.rewind()?;
        output_file.read_to_string(&mut output)?;
        self.printed.push_str(&output);
        Ok((status.code().context("a signal ended it")?, output))
    }
}

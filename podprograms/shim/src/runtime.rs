//! [`Runtime`]: calls an OCI runtime with the command line of runc, for one container.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use containerd_shim_protos::protobuf::Message;
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::shim::oci::Options;
use serde::Deserialize;
use serde_json::Value;

use crate::bundle::{self, Bundle};
use crate::crun;
use crate::error::{Context, Error, Result};
use crate::reaper::{Reaper, Watched};
use crate::stdio::ChildEnds;

/// Where containerd's shim lets runtimes keep their state.
const ROOT: &str = "/run/containerd/runc";
const RUNC: &str = "runc";
const CRUN: &str = "crun";
const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// The options of a handler in containerd's configuration.
pub(crate) fn options(any: &Any) -> Result<Options> {
    let options = Options::parse_from_bytes(&any.value).to("decode the options")?;
    match options.systemd_cgroup || !options.root.is_empty() {
        true => Err(Error::Unsupported("the options SystemdCgroup and Root")),
        false => Ok(options),
    }
}

pub(crate) fn binary(options: &Options) -> String {
    or_runc(&options.binary_name).to_owned()
}

fn or_runc(binary: &str) -> &str {
    if binary.is_empty() { RUNC } else { binary }
}

/// Whether containers are plain processes. Another runtime may need the sandbox for a kernel.
pub(crate) fn runs_on_host_kernel(binary: &str) -> bool {
    [RUNC, CRUN].iter().any(|n| Path::new(binary).ends_with(n))
}

pub(crate) struct Runtime {
    binary: String,
    root: String,
    id: String,
    bundle: Bundle,
    reaper: Reaper,
    calls: AtomicU64,
}

#[derive(Deserialize)]
struct LogLine {
    level: String,
    msg: String,
}

/// The last error in a runtime's log, or else all of it.
fn last_error(log: &str) -> String {
    let lines = log.lines().rev().flat_map(serde_json::from_str::<LogLine>);
    let mut errors = lines.filter(|line| matches!(&*line.level, "error" | "fatal"));
    let message = errors.next().map(|line| line.msg);
    message.as_deref().unwrap_or(log).trim().to_owned()
}

/// containerd adds a directory that is usually empty, and the working directory. Searching them for
/// each library takes a tenth of crun's time.
fn without_empty_dirs(library_path: &OsStr) -> OsString {
    let is_used = |dir: &Path| fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some());
    let dirs = std::env::split_paths(library_path).filter(|dir| is_used(dir));
    std::env::join_paths(dirs).expect("no part has a colon")
}

impl Runtime {
    pub(crate) fn new(
        binary: &str,
        (namespace, id): (&str, &str),
        bundle: &Bundle,
        reaper: &Reaper,
    ) -> Runtime {
        Runtime {
            binary: or_runc(binary).to_owned(),
            root: format!("{ROOT}/{namespace}"),
            id: id.to_owned(),
            bundle: bundle.clone(),
            reaper: reaper.clone(),
            calls: AtomicU64::new(0),
        }
    }

    fn is_crun(&self) -> bool {
        Path::new(&self.binary).ends_with(CRUN)
    }

    /// A name for a file of one call, as calls overlap.
    fn temporary(&self, extension: &str) -> String {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        format!("call-{call}.{extension}")
    }

    async fn call(&self, name: &'static str, complete: impl FnOnce(&mut Command)) -> Result<()> {
        let log = self.temporary("log");
        let path = self.bundle.file(&log);
        let file = File::options().append(true).create(true).open(&path);
        let mut command = Command::new(&self.binary);
        command.args(["--root", &self.root, "--log-format", "json", "--log"]);
        command.arg(path).arg(name).current_dir(&self.bundle.0);
        // It tunes containerd.
        command.env_remove("GOGC");
        if let Some(dirs) = std::env::var_os(LIBRARY_PATH) {
            command.env(LIBRARY_PATH, without_empty_dirs(&dirs));
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        // With a full disk, containers can still be killed and deleted.
        command.stderr(file.map_or_else(|_| Stdio::null(), Stdio::from));
        if name != "start" && self.is_crun() {
            crun::hide_cgroup_v2(&mut command);
        }
        complete(&mut command);
        let child = command.spawn().map(|child| self.reaper.watch(&child));
        // It has the child's ends of pipes.
        drop(command);
        let status = match child {
            Ok(child) => Ok(child.exit().await.status),
            Err(error) => Err(error),
        };
        let text = self.bundle.read(&log).unwrap_or_default();
        self.bundle.remove(&log);
        let message = match status.to(format_args!("run {}", self.binary))? {
            0 => return Ok(()),
            status if text.is_empty() => format!("{} has exited with {status}", self.binary),
            _ => last_error(&text),
        };
        Err(Error::Runtime {
            command: name,
            message,
        })
    }

    /// Runs a command that leaves a process behind.
    async fn launch(
        &self,
        name: &'static str,
        arguments: &[&str],
        pid_file: &str,
        ends: ChildEnds,
        oom_score: Option<i64>,
    ) -> Result<Watched> {
        let launch = self.reaper.launch();
        let complete = |command: &mut Command| {
            if let Some(score) = oom_score {
                crun::pass_on_oom_score(command, score);
            }
            command.arg("--pid-file").arg(self.bundle.file(pid_file));
            match ends {
                ChildEnds::Terminal(socket) => command.arg("--console-socket").arg(socket),
                ChildEnds::Pipes([input, output, errors]) => {
                    command.stdin(input).stdout(output).stderr(errors)
                }
            };
            command.args(arguments).arg(&self.id);
        };
        self.call(name, complete).await?;
        let text = self.bundle.read(pid_file).unwrap_or_default();
        let pid = text.trim().parse().map_err(io::Error::other);
        Ok(launch.watch(pid.to("read the ID of the process")?))
    }

    pub(crate) async fn create(&self, options: &Options, ends: ChildEnds) -> Result<Watched> {
        if self.is_crun() {
            (self.bundle).edit_spec(|spec| crun::adapt_spec(spec, &self.bundle.0))?;
        }
        let dir = self.bundle.0.to_string_lossy();
        let mut arguments = vec!["--bundle", &dir];
        arguments.extend(options.no_pivot_root.then_some("--no-pivot"));
        arguments.extend(options.no_new_keyring.then_some("--no-new-keyring"));
        self.launch("create", &arguments, bundle::PID, ends, None)
            .await
    }

    /// Starts a further process, from its specification in JSON.
    pub(crate) async fn exec(
        &self,
        mut process: Value,
        init_pid: u32,
        ends: ChildEnds,
    ) -> Result<Watched> {
        let mut oom_score = None;
        if self.is_crun() {
            crun::set_default_home(&mut process, format!("/proc/{init_pid}/root").as_ref());
            oom_score = process["oomScoreAdj"].as_i64();
        }
        let [spec, pid_file] = ["json", "pid"].map(|extension| self.temporary(extension));
        let path = self.bundle.write(&spec, process.to_string().as_bytes())?;
        let arguments = ["--detach", "--process", &path.to_string_lossy()];
        let launched = self
            .launch("exec", &arguments, &pid_file, ends, oom_score)
            .await;
        self.bundle.remove(&spec);
        self.bundle.remove(&pid_file);
        launched
    }

    /// Runs a command without options, such as `start` or `pause`.
    pub(crate) async fn run(&self, name: &'static str) -> Result<()> {
        self.call(name, |command| _ = command.arg(&self.id)).await
    }

    pub(crate) async fn kill(&self, signal: u32, is_for_all: bool) -> Result<()> {
        let complete = |command: &mut Command| {
            command.args(is_for_all.then_some("--all"));
            command.args([&self.id, &signal.to_string()]);
        };
        self.call("kill", complete).await
    }

    /// Changes the resources, which are in JSON.
    pub(crate) async fn update(&self, resources: &[u8]) -> Result<()> {
        let name = self.temporary("json");
        let path = self.bundle.write(&name, resources)?;
        let complete = |c: &mut Command| _ = c.arg("--resources").arg(path).arg(&self.id);
        let updated = self.call("update", complete).await;
        self.bundle.remove(&name);
        updated
    }

    /// Kills and removes the container, if it exists.
    pub(crate) async fn delete(&self) -> Result<()> {
        let complete = |command: &mut Command| _ = command.args(["--force", &self.id]);
        self.call("delete", complete).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_searched_only_where_files_are() {
        let searched = without_empty_dirs("/nonexistent/lib:/usr/lib::/etc:".as_ref());
        assert_eq!(searched, "/usr/lib:/etc");
    }

    #[test]
    fn the_message_is_the_last_error_or_else_the_output() {
        let log = r#"{"level":"error","msg":"first"}
            {"msg":"no such file\n","level":"error","time":"2027-01-01T00:00:00Z"}
            {"level":"warning","msg":"later"}"#;
        assert_eq!(last_error(log), "no such file");
        assert_eq!(last_error("a library is missing\n"), "a library is missing");
    }
}

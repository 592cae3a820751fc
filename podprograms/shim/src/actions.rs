//! What containerd runs the program for.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use containerd_shim_protos::api::DeleteResponse;
use containerd_shim_protos::protobuf::Message;
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::types::introspection::RuntimeInfo;

use crate::bundle::{Bundle, Spec};
use crate::cgroup::Cgroup;
use crate::error::{Context, Error, Result, log_failure};
use crate::reaper::{Exit, Reaper};
use crate::runtime::{self, Runtime};
use crate::{rootfs, sandbox, service, sockets};

const STOCK_NAME: &str = "containerd-shim-runc-v2";
const FEATURES_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/features/Features";

fn current_bundle() -> Result<Bundle> {
    Ok(Bundle(env::current_dir().to("find the bundle")?))
}

/// The agent also installs this program under the name of containerd's shim. A container that is
/// not of a pod, such as one of `ctr run`, gets the real one, which has all features.
fn leave_to_stock_shim(spec: &Spec) -> Result<()> {
    let own = PathBuf::from(env::args_os().next().unwrap_or_default());
    if !spec.annotations.container_type.is_empty() || !own.ends_with(STOCK_NAME) {
        return Ok(());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut files = env::split_paths(&path).map(|dir| dir.join(STOCK_NAME));
    let stock = files.find(|file| *file != own && file.exists());
    let stock = stock.ok_or_else(|| Error::NotFound(STOCK_NAME.into()))?;
    let error = Command::new(stock).args(env::args_os().skip(1)).exec();
    Err(error).to("run containerd's shim")
}

fn answer(bytes: &[u8]) -> Result<()> {
    let mut output = io::stdout();
    let written = output.write_all(bytes).and_then(|()| output.flush());
    written.to("answer containerd")
}

fn answer_message(message: &impl Message) -> Result<()> {
    answer(&message.write_to_bytes().to("encode the answer")?)
}

fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().max_io_events_per_tick(32).build();
    runtime.to("start")?.block_on(work)
}

/// Prints the address of the pod's shim, which is started unless it runs. An address alone selects
/// version 2 of the task API, which every containerd from 1.6 on speaks.
pub(crate) fn start(namespace: &str) -> Result<()> {
    let bundle = current_bundle()?;
    let spec = bundle.spec()?;
    leave_to_stock_shim(&spec)?;
    // That of a pod from an earlier release is containerd's own.
    let running = { spec }
        .annotations
        .sandbox_id
        .and_then(|id| bundle.sibling(&id).socket());
    if let Some(socket) = running.filter(|socket| sockets::is_served(socket)) {
        return answer(bundle.set_socket(&socket)?.as_bytes());
    }
    close_inherited_files().to("close the files of containerd's caller")?;
    let socket = sockets::new_path()?;
    let address = bundle.set_socket(&socket)?;
    let listener = sockets::listen(&socket)?;
    match is_child_after_fork().to("fork")? {
        true => serve(namespace, listener, &socket),
        false => answer(address.as_bytes()),
    }
}

/// They would reach the sandbox, where containers could open them.
#[allow(unsafe_code, reason = "the files have no owner")]
fn close_inherited_files() -> io::Result<()> {
    let names = fs::read_dir("/proc/self/fd")?.map(|entry| Ok(entry?.file_name()));
    let names = names.collect::<io::Result<Vec<_>>>()?;
    let numbers = names.iter().filter_map(|name| name.to_str()?.parse().ok());
    for number in numbers.filter(|number| *number > libc::STDERR_FILENO) {
        // SAFETY: the program has no file of its own open. That of the list is closed already.
        unsafe { libc::close(number) };
    }
    Ok(())
}

#[allow(unsafe_code, reason = "only libc has fork and mallopt")]
fn is_child_after_fork() -> io::Result<bool> {
    // SAFETY: the process has one thread, and `mallopt` takes no pointers.
    match unsafe {
        // The threads that mount would each leave an arena behind.
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::fork()
    } {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(pid == 0),
    }
}

fn serve(namespace: &str, listener: UnixListener, socket: &Path) -> Result<()> {
    detach().to("detach from containerd")?;
    log_failure(die_before_containerd().to("set the OOM score"));
    block_on(service::serve(namespace, listener, socket))
}

/// containerd waits until its pipes are closed.
fn detach() -> io::Result<()> {
    let mut options = File::options();
    options.read(true).write(true);
    let null = options.open("/dev/null")?;
    let log = options.custom_flags(libc::O_NONBLOCK).open("log")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(log)?;
    Ok(rustix::process::setpgid(None, None)?)
}

fn die_before_containerd() -> io::Result<()> {
    const FILE: &str = "/proc/self/oom_score_adj";
    let score = fs::read_to_string(FILE)?.trim().parse::<i32>();
    let score = score.map_err(io::Error::other)?;
    fs::write(FILE, (score + 1).min(1000).to_string())
}

/// Removes what is left of a container. containerd calls this for each one, and then unmounts its
/// root. Something is left only if the shim was killed.
pub(crate) fn delete(namespace: &str, id: &str) -> Result<()> {
    let bundle = current_bundle()?;
    let spec = bundle.spec()?;
    leave_to_stock_shim(&spec)?;
    rootfs::unmount_layers(&bundle);
    let exit = bundle.exit().unwrap_or_else(Exit::killed);
    if let Some(binary) = bundle.runtime() {
        log_failure(block_on(async {
            if sandbox::is_plain(&spec, &binary) {
                return Cgroup::of(&spec)?.remove();
            }
            let runtime = Runtime::new(&binary, (namespace, id), &bundle, &Reaper::start()?);
            runtime.delete().await
        }));
    }
    if let Some(socket) = bundle.socket().filter(|socket| !sockets::is_served(socket)) {
        // Another container of the pod may have come first.
        let _ = fs::remove_file(socket);
    }
    answer_message(&DeleteResponse {
        pid: bundle.pid().unwrap_or(0),
        exit_status: exit.status,
        exited_at: exit.timestamp(),
        ..Default::default()
    })
}

/// Prints the features of the OCI runtime. Without them containerd 2 offers neither user namespaces
/// nor recursive read-only mounts.
pub(crate) fn info() -> Result<()> {
    let options = Any::parse_from_reader(&mut io::stdin()).to("read the options")?;
    let binary = runtime::binary(&runtime::options(&options)?);
    // An old runtime lacks this command.
    let output = Command::new(binary).arg("features").output().ok();
    let features = output.filter(|output| output.status.success());
    let features = features.map(|output| Any {
        type_url: FEATURES_TYPE.into(),
        value: output.stdout,
        ..Default::default()
    });
    answer_message(&RuntimeInfo {
        name: "kontiki-shim".into(),
        options: Some(options).filter(|o| !o.type_url.is_empty()).into(),
        features: features.into(),
        ..Default::default()
    })
}

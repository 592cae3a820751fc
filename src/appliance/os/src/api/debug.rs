//! Runs the container of the machine API's `Debug` call, in a containerd of its own whose files are
//! in memory. It needs neither the node, nor a disk, nor a registry.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures::StreamExt;
use kontiki_host::command::HostProgram;
use kontiki_host::mounts::{KernelMounts, Mounts};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::mpsc::Sender;
use tonic::{Status, Streaming};

use super::proto::{DebugRequest, DebugResponse};
use crate::tpm;

const DIR: &str = "/run/debug";
const SOCKET: &str = "/run/debug/socket";
const ARCHIVE: &str = "/run/debug/image";
/// The name of the container, and containerd's namespace.
const NAME: &str = "kontiki-debug";
const CONFIG: &str = r#"version = 3
root = "/run/debug/root"
state = "/run/debug/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime", "io.containerd.cri.v1.images", "io.containerd.nri.v1.nri", "io.containerd.internal.v1.opt"]
grpc.address = "/run/debug/socket"
"#;
const CTR: HostProgram = HostProgram {
    name: "ctr",
    package: "containerd",
};
const CTR_OPTIONS: [&str; 6] = ["-a", SOCKET, "-n", NAME, "--connect-timeout", "60s"];
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const CHUNK_BYTES: usize = 64 << 10;

/// The responses of a call.
pub(super) type Responses = Sender<Result<DebugResponse, Status>>;

/// Runs a container until it exits or its client disconnects, and removes it. Only one call may run
/// at a time.
pub(super) async fn run(
    requests: Streaming<DebugRequest>,
    responses: &Responses,
) -> io::Result<i32> {
    tpm::close()?;
    remove_files()?;
    fs::create_dir(DIR)?;
    // Its own limit, so that a large image cannot fill `/run`.
    let mounted = KernelMounts.tmpfs(DIR.as_ref(), None, None);
    mounted.map_err(io::Error::other)?;
    // ctr mounts them, and a machine without a config has not written them.
    for file in ["/run/hosts", "/run/resolv.conf"] {
        fs::File::options().append(true).create(true).open(file)?;
    }
    let config = format!("{DIR}/config.toml");
    fs::write(&config, CONFIG)?;
    let mut containerd = Command::new("containerd");
    containerd.args(["--config", &config, "--log-level", "error"]);
    let mut containerd = containerd.kill_on_drop(true).spawn()?;
    let result = tokio::select! {
        result = run_container(requests, responses) => result,
        () = responses.closed() => Err(io::ErrorKind::ConnectionReset.into()),
        _ = containerd.wait() => Err(io::Error::other("containerd has exited; see the kernel's log")),
    };
    if containerd.try_wait()?.is_none() {
        // There is no task if the container has exited.
        let _missing = ctr(&["tasks", "delete", "--force", NAME]).await;
        containerd.kill().await?;
    }
    remove_files().and(result)
}

fn remove_files() -> io::Result<()> {
    let mounts = KernelMounts.mount_points_at_or_below(DIR.as_ref());
    for mount in mounts.map_err(io::Error::other)? {
        KernelMounts.unmount(&mount).map_err(io::Error::other)?;
    }
    kontiki_base::files::ignore_not_found(fs::remove_dir(DIR))
}

async fn ctr(arguments: &[&str]) -> io::Result<String> {
    let output = CTR.run(&[&CTR_OPTIONS, arguments].concat(), b"").await;
    Ok(String::from_utf8_lossy(&output.map_err(io::Error::other)?).into_owned())
}

async fn run_container(
    mut requests: Streaming<DebugRequest>,
    responses: &Responses,
) -> io::Result<i32> {
    let mut archive = tokio::fs::File::create(ARCHIVE).await?;
    let command = loop {
        let request = requests.next().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        let request = request.map_err(io::Error::other)?;
        if request.start {
            break request.command;
        }
        archive.write_all(&request.data).await?;
    };
    archive.flush().await?;
    drop(archive);
    while !Path::new(SOCKET).exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    ctr(&["images", "import", "--digests", ARCHIVE]).await?;
    fs::remove_file(ARCHIVE)?;
    let images = ctr(&["images", "list", "--quiet"]).await?;
    let image = images.lines().next();
    let image = image.ok_or_else(|| io::Error::other("the archive has no image"))?;
    let mut child = Command::new(CTR.name)
        .args(CTR_OPTIONS)
        .args([
            "run",
            "--rm",
            "--privileged",
            "--allow-new-privs",
            "--net-host",
        ])
        .args(["--with-ns", "pid:/proc/1/ns/pid"])
        .args(["--mount", "type=bind,src=/,dst=/host,options=rbind:rslave"])
        .args([image, NAME])
        .args(command)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    let ((mut stdin, stdout), stderr) = pipes.zip(child.stderr.take()).expect("they are piped");
    let input = async move {
        while let Some(Ok(request)) = requests.next().await
            && stdin.write_all(&request.data).await.is_ok()
        {}
        // ctr does not pass on an end of input that comes before the container runs.
        let is_starting = |tasks: String| !tasks.contains("RUNNING");
        while ctr(&["tasks", "list"]).await.is_ok_and(is_starting) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        drop(stdin);
        std::future::pending::<()>().await;
    };
    let output = futures::future::join(
        forward(stdout, responses, |r| &mut r.stdout),
        forward(stderr, responses, |r| &mut r.stderr),
    );
    tokio::select! {
        () = input => {}
        _ = output => {}
    }
    Ok(child.wait().await?.code().unwrap_or(1))
}

async fn forward(
    mut pipe: impl AsyncRead + Unpin,
    responses: &Responses,
    field: fn(&mut DebugResponse) -> &mut Vec<u8>,
) {
    loop {
        let mut response = DebugResponse::default();
        field(&mut response).reserve(CHUNK_BYTES);
        let read = pipe.read_buf(field(&mut response)).await;
        if !matches!(read, Ok(1..)) || responses.send(Ok(response)).await.is_err() {
            return;
        }
    }
}

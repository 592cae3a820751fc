//! `/logs/`: serves the files below `/var/log`, and with `?query=SERVICE` the log of a service, as
//! in upstream's node log query. A query runs `journalctl`.
//!
//! Pods can mount parts of this directory and create symlinks in it, so links that lead out of it
//! must not be followed.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use kontiki_api::{ApiError, Reason};
use rustix::fs::{Dir, Mode, OFlags, ResolveFlags};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout_at};

use super::query::KubeletQuery;
use super::response::{self, KubeletResponseBody};

/// The directory of the node's logs.
pub(super) const LOG_DIR: &str = "/var/log";
/// The maximum number of entries in a directory listing.
const ENTRIES_MAX: usize = 10_000;
const BLOCK_BYTES: usize = 64 << 10;
/// Upstream's maximum number of services in a query.
const SERVICES_MAX: usize = 4;
/// Upstream's maximum for `tailLines`.
const TAIL_LINES_MAX: u64 = 100_000;
/// The timeout for reading the journal.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The systemd unit of the program that contains the kubelet. A query for `kubelet` also returns
/// its log.
const KONTIKI_UNIT: &str = "kontiki";

/// Opens a file or directory in the directory of logs. Links that lead out of it are refused.
fn open(dir: &Path, path: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(dir, flags, Mode::empty())?;
    let path = path.trim_matches('/');
    let path = if path.is_empty() { "." } else { path };
    // A pipe would block without a writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let opened: OwnedFd = rustix::fs::openat2(root, path, flags, Mode::empty(), resolve)?;
    Ok(File::from(opened))
}

/// Renders the entries of a directory as HTML, like Go's file server.
fn listing(dir: &File) -> io::Result<String> {
    let mut names: Vec<String> = Vec::new();
    for entry in Dir::read_from(dir)?.take(ENTRIES_MAX) {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != "." && name != ".." {
            let is_dir = entry.file_type() == rustix::fs::FileType::Directory;
            names.push(name + if is_dir { "/" } else { "" });
        }
    }
    names.sort();
    let escaped = |name: &str| {
        let name = name.replace('&', "&amp;").replace('<', "&lt;");
        name.replace('>', "&gt;").replace('"', "&#34;")
    };
    let lines = names.iter().map(|n| {
        let n = escaped(n);
        format!("<a href=\"{n}\">{n}</a>\n")
    });
    Ok(format!("<pre>\n{}</pre>\n", lines.collect::<String>()))
}

/// Returns a body that streams from a reader until the deadline. `process` is killed when the body
/// ends.
fn streaming_body(
    source: impl AsyncRead + Send + Unpin + 'static,
    process: Option<Child>,
    deadline: Option<Instant>,
) -> KubeletResponseBody {
    let state = (source, process);
    let frames = stream::try_unfold(state, move |(mut source, process)| async move {
        let mut block = vec![0; BLOCK_BYTES];
        let read = source.read(&mut block);
        let count = match deadline {
            Some(at) => timeout_at(at, read).await.unwrap_or(Ok(0))?,
            None => read.await?,
        };
        block.truncate(count);
        let frame = Frame::data(Bytes::from(block));
        Ok((count > 0).then_some((frame, (source, process))))
    });
    StreamBody::new(frames).boxed_unsync()
}

fn file_response(opened: File) -> Response<KubeletResponseBody> {
    response::with_content_type(
        "text/plain; charset=utf-8",
        streaming_body(tokio::fs::File::from_std(opened), None, None),
    )
}

fn not_found() -> ApiError {
    ApiError::new(Reason::NotFound, "404 page not found")
}

/// Responds to a request for this path below `/logs`.
pub(super) async fn handle(
    dir: &Path,
    path: &str,
    query: &KubeletQuery,
) -> Result<Response<KubeletResponseBody>, ApiError> {
    let queried: Vec<&str> = query
        .all("query")
        .filter(|q| !q.trim().is_empty())
        .collect();
    match queried[..] {
        [] if query.all("query").next().is_some() => {
            let message = "unit: Invalid value: unit cannot be empty";
            return Err(ApiError::bad_request(message));
        }
        [] => {}
        [file_path] if file_path.contains('/') => {
            return open(dir, file_path).map(file_response).map_err(|e| {
                ApiError::bad_request(format!("query: Invalid value: {file_path:?}: {e}"))
            });
        }
        _ => return services(dir, &queried, query).await,
    }
    let opened = open(dir, path).map_err(|_| not_found())?;
    let kind = opened.metadata().map_err(|_| not_found())?.file_type();
    if kind.is_dir() {
        let page = listing(&opened).map_err(|_| not_found())?;
        return Ok(response::text("text/html; charset=utf-8", page));
    }
    if !kind.is_file() {
        return Err(not_found());
    }
    Ok(file_response(opened))
}

/// The arguments of `journalctl` for the options of a query.
fn journal_arguments(services: &[&str], query: &KubeletQuery) -> Result<Vec<String>, ApiError> {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-.:\\@_".contains(c);
    if let Some(invalid) = services.iter().find(|s| !s.chars().all(is_safe)) {
        let message =
            format!("query: Invalid value: {invalid:?}: input contains unsupported characters");
        return Err(ApiError::bad_request(message));
    }
    if services.len() > SERVICES_MAX {
        let message = format!(
            "query: Too many: {}: must have at most {SERVICES_MAX} items",
            services.len()
        );
        return Err(ApiError::bad_request(message));
    }
    let mut out: Vec<String> = ["--utc", "--no-pager", "--output=short-precise"]
        .map(str::to_owned)
        .into();
    for (name, flag) in [("sinceTime", "since"), ("untilTime", "until")] {
        let Some(text) = query.get(name) else {
            continue;
        };
        let time: jiff::Timestamp = text.parse().map_err(|_| {
            ApiError::bad_request(format!(
                "{name}: Invalid value: {text:?}: invalid time format"
            ))
        })?;
        out.push(format!(
            "--{flag}={}",
            time.strftime("%Y-%m-%d %H:%M:%S UTC")
        ));
    }
    if let Some(lines) = query.number("tailLines")? {
        if lines > TAIL_LINES_MAX {
            let message = format!(
                "tailLines: Invalid value: {lines}: must be between 0 and {TAIL_LINES_MAX}, inclusive"
            );
            return Err(ApiError::bad_request(message));
        }
        out.push(format!("--lines={lines}"));
    }
    if let Some(pattern) = query.get("pattern") {
        out.push(format!("--grep={pattern}"));
        out.push("--case-sensitive=false".to_owned());
    }
    if let Some(boot) = query.get("boot") {
        let boot: i32 = boot.parse().ok().filter(|b| *b <= 0).ok_or_else(|| {
            ApiError::bad_request(format!(
                "boot: Invalid value: {boot:?}: must be less than 1"
            ))
        })?;
        out.push(format!("--boot={boot}"));
    }
    for service in services {
        out.push(format!("--unit={service}"));
        if *service == "kubelet" {
            out.push(format!("--unit={KONTIKI_UNIT}"));
        }
    }
    Ok(out)
}

/// The logs of services: from the journal, or from the file of a service that does not log there.
async fn services(
    dir: &Path,
    services: &[&str],
    query: &KubeletQuery,
) -> Result<Response<KubeletResponseBody>, ApiError> {
    let arguments = journal_arguments(services, query)?;
    let deadline = Instant::now() + JOURNAL_TIMEOUT;
    let mut command = Command::new("journalctl");
    command
        .args(&arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    if let Ok(mut journal) = command.spawn()
        && let Some(mut output) = journal.stdout.take()
    {
        let mut first_block = vec![0; BLOCK_BYTES];
        let read = timeout_at(deadline, output.read(&mut first_block)).await;
        first_block.truncate(read.unwrap_or(Ok(0)).unwrap_or(0));
        if !first_block.is_empty() && !first_block.starts_with(b"-- No entries --") {
            let log = io::Cursor::new(first_block).chain(output);
            return Ok(response::with_content_type(
                "text/plain;charset=UTF-8",
                streaming_body(log, Some(journal), Some(deadline)),
            ));
        }
    }
    let kontiki_unit = services.contains(&"kubelet").then_some(KONTIKI_UNIT);
    let names = services.iter().copied().chain(kontiki_unit);
    let mut files = names.flat_map(|s| [s.to_owned(), format!("{s}.log"), format!("{s}/{s}.log")]);
    let found = files.find_map(|path| {
        let opened = open(dir, &path).ok()?;
        opened.metadata().ok()?.is_file().then_some(opened)
    });
    match found {
        Some(opened) => Ok(file_response(opened)),
        None => Ok(response::with_content_type(
            "text/plain;charset=UTF-8",
            response::full_body(format!("\nlog not found for {}\n", services.join(", "))),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    async fn get(dir: &Path, path: &str, query: &str) -> Result<String, ApiError> {
        let response = handle(dir, path, &KubeletQuery::parse(Some(query))).await?;
        let body = response.into_body().collect().await.expect("read");
        Ok(String::from_utf8(body.to_bytes().into()).expect("text"))
    }

    #[tokio::test]
    async fn files_are_served_and_links_cannot_leave_the_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let logs = dir.path().join("log");
        fs::create_dir_all(logs.join("app")).expect("created");
        fs::write(dir.path().join("secret"), "no").expect("written");
        fs::write(logs.join("app/app.log"), "hello\n").expect("written");
        symlink("../secret", logs.join("link")).expect("linked");
        symlink("app/app.log", logs.join("inside")).expect("linked");
        let page = get(&logs, "", "").await.expect("listed");
        assert!(page.contains("<a href=\"app/\">app/</a>"), "{page}");
        for path in ["app/app.log", "/inside"] {
            assert_eq!(get(&logs, path, "").await.expect("served"), "hello\n");
        }
        for path in ["link", "../secret", "gone"] {
            let e = get(&logs, path, "").await.expect_err(path);
            assert_eq!(e.reason(), Reason::NotFound, "{path}");
        }
        // The service is not a unit in this machine's journal, if there is a journal.
        let log = get(&logs, "", "query=app").await.expect("found");
        assert_eq!(log, "hello\n");
    }

    #[test]
    fn a_query_cannot_inject_journalctl_options() {
        let arguments = |services: &[&str], query: &str| {
            let all = journal_arguments(services, &KubeletQuery::parse(Some(query)));
            all.map(|a| a.join(" ")).map_err(|e| e.0.message)
        };
        let query = "sinceTime=2026-01-02T03:04:05Z&tailLines=5&pattern=--file=x&boot=-1";
        let all = arguments(&["ssh"], query).expect("valid");
        for want in [
            "--since=2026-01-02 03:04:05 UTC",
            "--lines=5",
            "--grep=--file=x",
            "--boot=-1",
            "--unit=ssh",
        ] {
            assert!(all.contains(want), "{all}");
        }
        assert!(
            arguments(&["a b"], "")
                .expect_err("refused")
                .contains("unsupported")
        );
        assert!(arguments(&["a"], "boot=1").is_err());
        assert!(arguments(&["a"], "sinceTime=now").is_err());
        assert!(arguments(&["a"; 5], "").is_err());
    }
}

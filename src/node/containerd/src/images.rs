//! Lists and imports images in containerd's store without a registry, by running `ctr`.

pub mod archive;
mod references;

use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::process::Command;

use crate::config::ContainerdConfig;
use crate::error::Error;

/// The containerd namespace of the CRI plugin.
pub const NAMESPACE: &str = "k8s.io";
/// The label that the CRI plugin sets on images that it manages.
const CRI_MANAGED_LABEL: &str = "io.cri-containerd.image=managed";
const CRI_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const CRI_SYNC_POLL_INTERVAL: Duration = Duration::from_millis(30);

/// The `ctr` beside the containerd that runs, which may not be the configured one. That of another
/// version may call services that it lacks.
async fn ctr_of_running(config: &ContainerdConfig) -> Option<PathBuf> {
    let socket = UnixStream::connect(&config.socket).await.ok()?;
    let pid = socket.peer_cred().ok()?.pid()?;
    let containerd = std::fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    Some(containerd.with_file_name("ctr")).filter(|ctr| ctr.is_file())
}

async fn ctr_command(config: &ContainerdConfig) -> Command {
    let ctr = ctr_of_running(config).await;
    let mut command = Command::new(ctr.unwrap_or_else(|| config.binary.with_file_name("ctr")));
    command
        .arg("--address")
        .arg(&config.socket)
        .args(["--namespace", NAMESPACE])
        .stdin(Stdio::null());
    command
}

async fn run_ctr(mut command: Command, subcommand: &str) -> Result<String, Error> {
    let program = format!("ctr {subcommand}");
    let running = command.kill_on_drop(true).output();
    // It has the end of a pipe, whose writer would not notice the exit of `ctr`.
    drop(command);
    let out = running.await.map_err(|source| Error::Spawn {
        program: program.clone(),
        source,
    })?;
    if out.status.success() {
        return Ok(String::from_utf8_lossy(&out.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&out.stderr).trim().to_owned();
    Err(Error::CommandFailed { program, message })
}

/// Imports the built-in pause image unless it exists, and waits until the CRI plugin manages it.
///
/// # Errors
/// The import failed.
pub async fn ensure_pause_image(config: &ContainerdConfig) -> Result<(), Error> {
    if config.sandbox_image != crate::pause::IMAGE
        || is_managed_by_cri(config, &config.sandbox_image).await?
    {
        return Ok(());
    }
    let write = |out: &mut io::PipeWriter| out.write_all(&crate::pause::archive());
    import(config, "the pause image", write).await?;
    let deadline = tokio::time::Instant::now() + CRI_SYNC_TIMEOUT;
    while !is_managed_by_cri(config, &config.sandbox_image).await? {
        if tokio::time::Instant::now() > deadline {
            let message = format!("the CRI plugin does not list {}", config.sandbox_image);
            return Err(Error::CommandFailed {
                program: "ctr images import".into(),
                message,
            });
        }
        tokio::time::sleep(CRI_SYNC_POLL_INTERVAL).await;
    }
    Ok(())
}

async fn is_managed_by_cri(config: &ContainerdConfig, image: &str) -> Result<bool, Error> {
    let mut command = ctr_command(config).await;
    command.args(["images", "ls", &format!("name=={image}")]);
    Ok(run_ctr(command, "images ls")
        .await?
        .contains(CRI_MANAGED_LABEL))
}

/// Fails at once if containerd does not run: `ctr` would wait for it.
async fn check_reachable(config: &ContainerdConfig) -> Result<(), Error> {
    match UnixStream::connect(&config.socket).await {
        Ok(_) => Ok(()),
        Err(source) => Err(Error::Unreachable {
            socket: config.socket.clone(),
            source,
        }),
    }
}

/// An image in containerd's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredImage {
    /// The image reference, as in `docker.io/library/nginx:1.29`.
    pub name: String,
    /// The size with a unit, as in `4.1 MiB`.
    pub size: String,
}

/// All images in containerd's store, by name.
///
/// # Errors
/// Containerd does not run.
pub async fn list(config: &ContainerdConfig) -> Result<Vec<StoredImage>, Error> {
    check_reachable(config).await?;
    Ok(parse_image_list(&image_table(config).await?))
}

async fn image_table(config: &ContainerdConfig) -> Result<String, Error> {
    let mut command = ctr_command(config).await;
    command.args(["images", "ls"]);
    run_ctr(command, "images ls").await
}

/// Parses the table of `ctr images ls`: reference, media type, digest, size with its unit, and
/// more.
fn parse_image_list(table: &str) -> Vec<StoredImage> {
    let references = references::parse(table).into_iter();
    let tags = references.filter(|reference| !reference.name.contains('@'));
    let tagged: Vec<&str> = tags.map(|reference| reference.digest).collect();
    let rows = table.lines().skip(1).filter_map(|line| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        let [name, _, _, size, unit, ..] = cells[..] else {
            return None;
        };
        // The CRI plugin adds a reference for each digest as well.
        let is_listed = match name.split_once('@') {
            Some((_, digest)) => !tagged.contains(&digest),
            None => !name.starts_with("sha256:"),
        };
        is_listed.then(|| StoredImage {
            name: name.to_owned(),
            size: format!("{size} {unit}"),
        })
    });
    rows.collect()
}

/// Imports the tar archive that `write` produces on a thread that may block. `name` describes it in
/// errors. Returns the output of `ctr`.
///
/// # Errors
/// `write` or the import fails.
pub async fn import(
    config: &ContainerdConfig,
    name: &str,
    write: impl FnOnce(&mut io::PipeWriter) -> io::Result<()> + Send + 'static,
) -> Result<String, Error> {
    let unreadable = |error: io::Error| Error::CommandFailed {
        program: format!("reading {name}"),
        message: error.to_string(),
    };
    let (reader, mut writer) = io::pipe().map_err(unreadable)?;
    let written = tokio::task::spawn_blocking(move || write(&mut writer));
    let mut command = ctr_command(config).await;
    command.args(["images", "import", "-"]).stdin(reader);
    let imported = run_ctr(command, &format!("images import {name}")).await;
    match written.await {
        // An import that fails early closes its input; its standard error is the better message.
        Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(unreadable(error)),
        _ => imported,
    }
}

/// Imports one image archive: `docker save` or OCI layout in a tar, plain or with gzip or zstd.
///
/// # Errors
/// The file is not an image archive, or containerd does not run.
pub async fn import_file(config: &ContainerdConfig, path: &Path) -> Result<(), Error> {
    check_reachable(config).await?;
    let file = std::fs::File::open(path).map(BufReader::new);
    let before = image_table(config).await?;
    let write = |out: &mut io::PipeWriter| archive::decompress(file?, out);
    let output = import(config, &path.to_string_lossy(), write).await?;
    let after = image_table(config).await?;
    let (old, all) = (references::parse(&before), references::parse(&after));
    let mut imported = all.clone();
    imported.retain(|image| match image.name.split_once('@') {
        // An alias of an earlier import is not a part of this one.
        Some(_) => output.contains(image.name),
        None => output.contains(image.digest),
    });
    // Not every version of `ctr` prints what it has imported.
    if imported.is_empty() {
        imported.extend(all.iter().filter(|image| !old.contains(image)));
    }
    if imported.is_empty() {
        return Err(Error::CommandFailed {
            program: format!("importing {}", path.display()),
            message: "its images have no names: save them by name, not by ID".into(),
        });
    }
    for image in &imported {
        let dir = config.imports_dir();
        image
            .record(&dir)
            .map_err(|source| Error::Write { path: dir, source })?;
        let aliases = image.missing_aliases(&all);
        if !aliases.is_empty() {
            let mut command = ctr_command(config).await;
            command
                .args(["images", "tag", "--force", image.name])
                .args(aliases);
            run_ctr(command, "images tag").await?;
        }
    }
    let names: Vec<&str> = imported.iter().map(|image| image.name).collect();
    tracing::info!(archive = %path.display(), images = names.join(" "), "images imported");
    Ok(())
}

/// Removes the records of imported images that no longer exist.
///
/// # Errors
/// Containerd does not run, or a record cannot be removed.
pub async fn forget_removed(config: &ContainerdConfig) -> Result<(), Error> {
    let (table, path) = (image_table(config).await?, config.imports_dir());
    references::retain_records(&path, &references::parse(&table))
        .map_err(|source| Error::Write { path, source })
}

/// Imports all archives of a directory in the order of their names and returns those that
/// succeeded. Failures are logged. A directory that does not exist counts as empty.
pub async fn import_directory(config: &ContainerdConfig, dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return Vec::new();
    };
    let mut archives: Vec<PathBuf> = entries.flatten().map(|e| e.path()).collect();
    archives.retain(|p| {
        let name = p.to_string_lossy();
        let is_archive = archive::SUFFIXES.iter().any(|s| name.ends_with(s));
        if !is_archive {
            let endings = archive::SUFFIXES.join(" ");
            tracing::warn!(file = %name, endings, "not imported: it has none of these endings");
        }
        is_archive
    });
    archives.sort();
    let mut imported = Vec::new();
    for path in archives {
        match import_file(config, &path).await {
            Ok(()) => imported.push(path),
            Err(e) => tracing::error!(
                error = kontiki_base::error_chain(&e),
                "cannot import an image archive"
            ),
        }
    }
    imported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_listed_once_by_their_names() {
        let table = "REF TYPE DIGEST SIZE PLATFORMS LABELS\n\
             docker.io/library/web:1 application/vnd.oci.image.manifest.v1+json sha256:ab 4.1 MiB linux/amd64 io.cri-containerd.image=managed\n\
             docker.io/library/web@sha256:ab application/vnd.oci.image.manifest.v1+json sha256:ab 4.1 MiB linux/amd64 -\n\
             sha256:cd application/vnd.oci.image.manifest.v1+json sha256:ab 4.1 MiB linux/amd64 -\n";
        let web = StoredImage {
            name: "docker.io/library/web:1".into(),
            size: "4.1 MiB".into(),
        };
        assert_eq!(parse_image_list(table), [web]);
    }

    #[tokio::test]
    async fn listing_fails_at_once_without_containerd() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = ContainerdConfig::new(dir.path(), dir.path());
        let e = list(&config).await.expect_err("none runs");
        assert!(matches!(e, Error::Unreachable { .. }), "{e}");
    }
}

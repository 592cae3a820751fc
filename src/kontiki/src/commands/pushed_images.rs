//! `kontiki image push`, `list-pushed` and `remove-pushed`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_kubelet::images::reference::ImageReference;
use kontiki_pushedimages::{Image, ImageArchive, ImageClient};
use tokio::time::Instant;

use super::cluster_access::{ClusterAccess, ReportArgs};
use super::output;

/// The other masters have this time to copy the images, and a second for each `COPY_BYTES`.
const COPY_TIME_MIN: Duration = Duration::from_secs(15);
const COPY_BYTES: u64 = 10 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Options of `image push`.
#[derive(Debug, clap::Args)]
pub(crate) struct PushArgs {
    #[command(flatten)]
    access: ClusterAccess,
    /// The name for the only image of the archive [default: its names there]
    #[arg(long, value_name = "IMAGE")]
    name: Option<String>,
    /// The archive (docker save or OCI layout; .tar, .tar.gz or .tar.zst)
    file: PathBuf,
}

/// Returns when all masters have the images, or after a time.
pub(super) async fn push(args: PushArgs) -> Result<()> {
    let client = ImageClient(args.access.connect()?);
    let failed = || format!("cannot push {}", args.file.display());
    let (archive, images) = read(&args.file, args.name.as_deref()).with_context(failed)?;
    let progress = output::progress("sending the image");
    let sent = client.push(Arc::new(archive), &images).await;
    drop(progress);
    let sent = sent.with_context(failed)?;
    let out = &mut output::stdout();
    for image in &images {
        writeln!(out, "pushed {} ({})", image.name, image.manifest.digest)?;
    }
    writeln!(out, "{} were new to the master", mebibytes(sent))?;
    let deadline = Instant::now() + COPY_TIME_MIN + Duration::from_secs(sent / COPY_BYTES);
    loop {
        let mut all = client.list().await?;
        all.retain(|status| images.contains(&status.image));
        let Some(status) = all.iter().find(|status| !status.missing_on.is_empty()) else {
            return Ok(());
        };
        if Instant::now() > deadline {
            let (name, masters) = (&status.image.name, status.missing_on.join(", "));
            return Ok(writeln!(
                out,
                "Pods can use {name}, but it is not on {masters} yet. `kontiki image list-pushed` shows the progress, and the log of a master why it cannot copy."
            )?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads an archive, and gives its images their full names.
pub(super) fn read(file: &Path, name: Option<&str>) -> Result<(ImageArchive, Vec<Image>)> {
    let archive = ImageArchive::read(file)?;
    let mut images = archive.images().to_vec();
    if let Some(name) = name {
        images.dedup_by(|a, b| a.manifest == b.manifest);
        ensure!(images.len() == 1, "--name needs an archive with one image");
        name.clone_into(&mut images[0].name);
    }
    for image in &mut images {
        ensure!(
            !image.name.is_empty(),
            "an image has no name: save it by name, not by ID, or give --name"
        );
        image.name = full_name(&image.name)?;
        ensure!(
            !image.name.contains('@') || image.name == image.name_with_digest(),
            "{} has the digest {}",
            image.name,
            image.manifest.digest
        );
    }
    for image in &images {
        let is_rival = |other: &Image| other.name == image.name && other.manifest != image.manifest;
        ensure!(
            !images.iter().any(is_rival),
            "several images have the name {}; those of different platforms need a common index",
            image.name
        );
    }
    Ok((archive, images))
}

pub(super) async fn list(args: &ReportArgs) -> Result<()> {
    let all = ImageClient(args.access.connect()?)
        .list()
        .await
        .context("cannot list the images")?;
    let rows = all.iter().map(|s| {
        let size = mebibytes(s.image.blobs.iter().map(|blob| blob.size).sum());
        let names = |all: &[String]| Some(all.join(",")).filter(|_| !all.is_empty());
        let [on, missing] = [&s.masters, &s.missing_on].map(|m| names(m).unwrap_or("-".into()));
        let digest = s.image.manifest.digest.to_string();
        [s.image.name.clone(), size, on, missing, digest]
    });
    let titles = ["IMAGE", "SIZE", "MASTERS", "MISSING ON", "DIGEST"];
    args.format.print(
        &all,
        || kontiki_cli::render_table(titles, rows),
        &mut output::stdout(),
    )
}

pub(super) async fn remove(access: &ClusterAccess, name: &str) -> Result<()> {
    let name = full_name(name)?;
    ImageClient(access.connect()?).remove(&name).await?;
    Ok(writeln!(output::stdout(), "removed {name}")?)
}

fn full_name(name: &str) -> Result<String> {
    let parsed = ImageReference::parse(name).map_err(|e| anyhow!("{name:?}: {e}"))?;
    Ok(parsed.full_name())
}

fn mebibytes(bytes: u64) -> String {
    let tenths = (bytes * 10).div_ceil(1 << 20);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

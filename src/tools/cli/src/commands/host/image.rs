//! `kontiki image`: pushes container images to the cluster, and manages those of this node.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_config::flags::show;
use kontiki_installation::runtime::containerd_config;
use kontiki_kubelet::images::reference::ImageReference;
use kontiki_pushedimages::{Image, ImageArchive, ImageClient};
use tokio::time::Instant;

use crate::cluster_access::{ClusterAccess, ReportArgs};
use crate::node::{self, NodeArgs, NodeReportArgs};
use crate::output;
use crate::program::{Command, Program, block_on, require_root};

/// The other masters have this time to copy the images, and a second for each `COPY_BYTES`.
const COPY_TIME_MIN: Duration = Duration::from_secs(15);
const COPY_BYTES: u64 = 10 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Pushes container images to the cluster, and manages those of this node
#[derive(Debug, clap::Parser)]
pub(crate) enum ImageCommand {
    /// Gives the images of an archive to the whole cluster: nodes pull them from the masters
    Push(PushArgs),
    /// Lists the pushed images, and the masters that have them
    ListPushed(ReportArgs),
    /// Removes a pushed image from the masters
    RemovePushed {
        #[command(flatten)]
        access: ClusterAccess,
        /// The image, as in nginx:1.29
        name: String,
    },
    /// Loads archives into this node (docker save or OCI layout; .tar, .tar.gz or .tar.zst)
    #[command(mut_args = show(node::locates_runtime))]
    Import {
        #[command(flatten)]
        node: NodeArgs,
        /// The archives
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Lists the images of this node
    #[command(mut_args = show(node::locates_runtime))]
    List(NodeReportArgs),
    /// Removes an image of this node with all its names. Nothing else removes imported images
    #[command(mut_args = show(node::locates_runtime))]
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// The image, as in nginx:1.29
        name: String,
    },
}

impl Command for ImageCommand {
    const EXAMPLES: &str = "
        kontiki image push app.tar  # An archive of `docker save`
        kontiki image list-pushed  # Whether all masters have them
        kontiki image remove-pushed app:1.0  # Nodes keep their copies
        kontiki image import app.tar  # Only into this node
        kontiki image list  # With their sizes
        kontiki image remove app:1.0  # If no pod uses it";

    fn run(self, _: &Program) -> Result<()> {
        use ImageCommand::{Import, List, Remove};
        if matches!(self, Import { .. } | List(_) | Remove { .. }) {
            require_root("image")?;
        }
        block_on(run(self))
    }
}

async fn run(i: ImageCommand) -> Result<()> {
    match i {
        ImageCommand::Push(push) => self::push(push).await?,
        ImageCommand::ListPushed(list) => self::list(&list).await?,
        ImageCommand::RemovePushed { access, name } => {
            remove(&access, &name).await?;
        }
        ImageCommand::Import { node, files } => {
            let runtime = containerd_config(&node.config().await?);
            for file in &files {
                kontiki_containerd::images::import_file(&runtime, &std::path::absolute(file)?)
                    .await?;
            }
        }
        ImageCommand::Remove { node, name } => {
            use kontiki_kubelet::runtime::cri::{Runtime, v1};
            let containerd = containerd_config(&node.config().await?);
            let runtime = Runtime::new(&containerd.socket);
            let found = runtime.image(&name).await?;
            let found = found.with_context(|| {
                format!("there is no image {name}: `kontiki image list` shows all")
            })?;
            anyhow::ensure!(
                !found
                    .repo_tags
                    .iter()
                    .any(|tag| tag == kontiki_containerd::pause::IMAGE),
                "every pod needs {name}"
            );
            let containers = runtime
                .list_containers(v1::ListContainersRequest::default())
                .await?
                .containers;
            if let Some(user) = containers.iter().find(|c| c.image_ref == found.id) {
                let pod = user
                    .labels
                    .get(kontiki_kubelet::runtime::labels::POD_NAME_LABEL);
                anyhow::bail!(
                    "the pod {} could not restart without {name}: delete it first",
                    pod.unwrap_or(&user.id)
                );
            }
            let image = Some(v1::ImageSpec {
                image: found.id,
                ..v1::ImageSpec::default()
            });
            runtime
                .remove_image(v1::RemoveImageRequest { image })
                .await?;
            kontiki_containerd::images::forget_removed(&containerd).await?;
        }
        ImageCommand::List(list) => {
            let runtime = containerd_config(&list.node.config().await?);
            let all = kontiki_containerd::images::list(&runtime).await?;
            let data = Vec::from_iter(
                all.iter()
                    .map(|i| kontiki_json::json!({"name": i.name, "size": i.size})),
            );
            let table = || {
                crate::report::render_table(
                    ["IMAGE", "SIZE"],
                    all.into_iter().map(|i| [i.name, i.size]),
                )
            };
            list.format.print(&data, table, &mut output::stdout())?;
        }
    }
    Ok(())
}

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
async fn push(args: PushArgs) -> Result<()> {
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
    let mut notice = output::WaitNotice::new("the masters to copy the image");
    loop {
        let mut all = client.list().await?;
        all.retain(|status| images.contains(&status.image));
        let Some(status) = all.iter().find(|status| !status.missing_on.is_empty()) else {
            return Ok(());
        };
        let (name, masters) = (&status.image.name, status.missing_on.join(", "));
        notice.report(&format!("{name} is not on {masters} yet"));
        if Instant::now() > deadline {
            return Ok(writeln!(
                out,
                "Pods can use {name}, but it is not on {masters} yet. `kontiki image list-pushed` shows the progress, and the log of a master why it cannot copy."
            )?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads an archive, and gives its images their full names.
pub(crate) fn read(file: &Path, name: Option<&str>) -> Result<(ImageArchive, Vec<Image>)> {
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

async fn list(args: &ReportArgs) -> Result<()> {
    let all = ImageClient(args.access.connect()?)
        .list()
        .await
        .context("cannot list the images")?;
    let rows = all.iter().map(|s| {
        let size = mebibytes(s.image.blobs.iter().map(|blob| blob.size).sum());
        let names = |all: &[String]| (!all.is_empty()).then(|| all.join(","));
        let [on, missing] = [&s.masters, &s.missing_on].map(|m| names(m).unwrap_or("-".into()));
        let digest = s.image.manifest.digest.to_string();
        [s.image.name.clone(), size, on, missing, digest]
    });
    let titles = ["IMAGE", "SIZE", "MASTERS", "MISSING ON", "DIGEST"];
    args.format.print(
        &all,
        || crate::report::render_table(titles, rows),
        &mut output::stdout(),
    )
}

async fn remove(access: &ClusterAccess, name: &str) -> Result<()> {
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

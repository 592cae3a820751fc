//! The steps that change a machine, and those that put it back. Each can be repeated.

pub(crate) mod files;
mod network;
mod runtime;
mod service;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use kontiki_base::files::{ignore_not_found, replace};
use kontiki_installation::{kubelet_dir, volumes_dir};
use kontiki_machine::launch::FileSpec;
use kontiki_pki::kubeconfig;
use kontiki_schema::yaml;

use crate::journal::{Journal, Step};
use crate::old::{Distribution, secret_file};
use crate::options::{API_SERVER, CONTROLLER_MANAGER, ETCD, SCHEDULER};
use crate::plan::Plan;

/// The file in the configuration directory with the old kubelet's credentials.
pub const NODE_KUBECONFIG: &str = "former-kubelet.kubeconfig";
/// Follows the name of a file or a directory while Kontiki's is in its place.
const SET_ASIDE: &str = "before-kontiki";

/// Writes the settings to `config_file`, and the other files of a plan.
///
/// # Errors
/// A file cannot be written.
pub fn configure(journal: &mut Journal, plan: &Plan, config_file: &Path) -> Result<()> {
    let mut all = plan.files.clone();
    if plan.machine.control_plane.is_none() {
        let access = plan.machine.node_access()?;
        let identity = access.identity.context("the kubelet has no certificate")?;
        let text = kubeconfig::with_identity(
            "former",
            &access.server,
            &access.ca_pem,
            "kubelet",
            &identity,
        );
        all.push(secret_file(
            config_file.with_file_name(NODE_KUBECONFIG),
            text,
        ));
    }
    // The plan has the settings of the administrator's file too.
    if journal.files.insert(config_file.to_owned()) && config_file.exists() {
        std::fs::copy(config_file, config_file.with_added_extension(SET_ASIDE))?;
    }
    all.push(settings_file(plan, config_file));
    all.retain(|file| journal.files.contains(&file.path) || !file.path.exists());
    journal
        .files
        .extend(all.iter().map(|file| file.path.clone()));
    journal.save()?;
    all.iter().try_for_each(write)?;
    journal.files_written = Some(Timestamp::now());
    journal.complete(Step::Configure)
}

/// As [`configure`], on a machine without an old installation. Other files stay as they are.
///
/// # Errors
/// A file cannot be written.
pub fn configure_new_machine(plan: &Plan, config_file: &Path) -> Result<()> {
    let mut missing = plan.files.iter().filter(|file| !file.path.exists());
    missing.try_for_each(write)?;
    write(&settings_file(plan, config_file))
}

fn settings_file(plan: &Plan, path: &Path) -> FileSpec {
    secret_file(path.to_owned(), yaml::encode(&plan.settings))
}

fn write(file: &FileSpec) -> Result<()> {
    let path = &file.path;
    std::fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| replace(path, file.content.expose(), file.mode))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Stops the kubelet, and the components that write to the store. Other pods keep running.
///
/// # Errors
/// systemd or the runtime refuses.
pub async fn stop_control_plane(journal: &Journal) -> Result<()> {
    service::disable(&journal.old.unit).await?;
    stop_static_pods(journal, &[API_SERVER, CONTROLLER_MANAGER, SCHEDULER]).await
}

/// Stops the etcd of a machine whose control plane is stopped.
///
/// # Errors
/// The runtime refuses.
pub async fn stop_etcd(journal: &Journal) -> Result<()> {
    stop_static_pods(journal, &[ETCD]).await
}

async fn stop_static_pods(journal: &Journal, components: &[&str]) -> Result<()> {
    let old = &journal.old;
    let Some(node) = old
        .node_name
        .as_ref()
        .filter(|_| old.distribution == Distribution::Kubeadm)
    else {
        return Ok(());
    };
    let names = Vec::from_iter(components.iter().map(|name| format!("{name}-{node}")));
    runtime::stop_system_pods(&old.runtime, &names).await
}

/// Stops the kubelet, ends its pods within their grace periods, and removes their mounts and the
/// rules of Services.
///
/// # Errors
/// A pod, a mount or a rule stays.
pub async fn stop_pods(journal: &mut Journal) -> Result<()> {
    let old = &journal.old;
    service::disable(&old.unit).await?;
    runtime::remove_pods(&old.runtime).await?;
    files::unmount_below(&old.kubelet_dir)?;
    network::remove(journal).await?;
    journal.complete(Step::StopPods)
}

/// Gives Kontiki the images, the volumes of local-path and the pods' emptyDirs.
///
/// # Errors
/// A directory cannot be linked, renamed or copied.
pub async fn adopt_files(journal: &mut Journal, data_dir: &Path) -> Result<()> {
    runtime::share_images(&journal.old.runtime, &data_dir.join("containerd")).await?;
    let volumes = volumes_dir::prepare(data_dir);
    for (name, path) in &journal.volumes {
        files::move_and_link(path, &volumes.join(name))?;
    }
    let former = files::set_aside(&journal.old.kubelet_dir, SET_ASIDE)?;
    let own = kubelet_dir::in_data_dir(data_dir);
    files::move_empty_dirs(&former, &own).await?;
    for name in ["seccomp", "config.json"] {
        files::copy_if_exists(&former.join(name), &own.join(name)).await?;
    }
    journal.complete(Step::AdoptFiles)
}

/// The adopted volumes that were deleted or moved since, with their former directories.
pub fn missing_volumes(journal: &Journal) -> Vec<(&String, &PathBuf)> {
    let volumes = journal.volumes.iter();
    let missing = volumes.filter(|(_, path)| path.is_symlink() && !path.exists());
    missing.collect()
}

/// Returns the volumes and the emptyDirs to the old kubelet. Kontiki's pods have to be stopped.
///
/// # Errors
/// A directory cannot be renamed or copied.
pub async fn return_files(journal: &Journal, data_dir: &Path) -> Result<()> {
    let volumes = volumes_dir::prepare(data_dir);
    for (name, path) in &journal.volumes {
        files::move_back(&volumes.join(name), path)?;
    }
    let old_dir = &journal.old.kubelet_dir;
    files::put_back(old_dir, SET_ASIDE)?;
    files::move_empty_dirs(&kubelet_dir::in_data_dir(data_dir), old_dir).await
}

/// Copies the files of the conversion that were edited since into a directory, below their paths.
/// Returns the copies.
///
/// # Errors
/// A file cannot be copied.
pub fn copy_edited_files(journal: &Journal, dir: &Path) -> Result<Vec<PathBuf>> {
    let modified = |path: &Path| Timestamp::try_from(path.metadata().ok()?.modified().ok()?).ok();
    let written = journal.files_written.unwrap_or(Timestamp::MAX);
    let is_edited = |path: &&PathBuf| modified(path).is_some_and(|time| time > written);
    let copy = |path: &PathBuf| {
        let copy = dir.join(path.strip_prefix("/").unwrap_or(path));
        std::fs::create_dir_all(copy.with_file_name(""))
            .and_then(|()| std::fs::copy(path, &copy))
            .with_context(|| format!("cannot write {}", copy.display()))?;
        Ok(copy)
    };
    journal.files.iter().filter(is_edited).map(copy).collect()
}

/// Removes the files of the conversion, starts the old service, and ends the journal.
///
/// # Errors
/// A file cannot be removed, or systemd refuses.
pub async fn start_old(mut journal: Journal, config_file: &Path) -> Result<()> {
    let aside = config_file.with_added_extension(SET_ASIDE);
    let is_restored = |path: &&PathBuf| *path == config_file && journal.has(Step::RestoreSettings);
    for path in journal.files.iter().filter(|path| !is_restored(path)) {
        ignore_not_found(std::fs::remove_file(path))?;
        let is_empty = |dir: &&Path| std::fs::remove_dir(dir).is_ok();
        path.ancestors().skip(1).take_while(is_empty).count();
    }
    journal.complete(Step::RestoreSettings)?;
    ignore_not_found(std::fs::rename(aside, config_file))?;
    if service::is_disabled(&journal.old.unit) {
        runtime::stop_embedded(&journal.old.runtime).await?;
    }
    runtime::start_service(&journal.old.runtime).await?;
    service::enable(&journal.old.unit).await?;
    journal.remove()
}

/// Restarts the kubelet and the pods of a machine that was not converted. Their watches have
/// revisions of Kontiki's store, which the old one does not reach.
///
/// # Errors
/// systemd or the runtime refuses.
pub async fn restart_old(old: &crate::old::OldMachine) -> Result<()> {
    service::stop(&old.unit).await?;
    let removed = runtime::remove_pods(&old.runtime).await;
    service::enable(&old.unit).await.and(removed)
}

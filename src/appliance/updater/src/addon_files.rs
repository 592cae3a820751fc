//! Turns the files in and below a master's directory `addons` into Addons, and reports each file
//! that it does not apply.
//!
//! A master writes an Addon when its file changes, and deletes it when its file goes. So a master
//! that joins with an outdated copy, or without the directory, changes nothing.

mod directory;
mod records;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kontiki_api::model;
use kontiki_cluster::admission::{drops_objects, parse_manifests};
use kontiki_cluster::{
    ADDON_FILE_ANNOTATION, API_VERSION, Addon, AddonFileReport, LifecycleTimer, Machine, addons,
    is_older,
};
use kontiki_machine::launch::ADDONS_DIR;
use kontiki_machine::release::program_version;
use kontiki_reconcile::{CallError, Client, DeleteOptions, if_exists};

use self::directory::ManifestFile;
pub(crate) use self::directory::{AddonFiles, read};
use self::records::{Records, derived_name, hash, plain_name};
use crate::dirs::UpdaterDirs;

/// How long the directory has to be unchanged before objects are deleted. A file that is being
/// replaced is missing or incomplete for a while.
pub(crate) const REMOVAL_DELAY: LifecycleTimer = LifecycleTimer::from_secs(15);
/// The files in a Machine's report. Its log has all.
const REPORTS_MAX: usize = 30;

/// The files that have no effect.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Unapplied {
    /// Those that are not applied, each with the reason.
    files: Vec<AddonFileReport>,
    /// Those whose Addons were changed in another way.
    overridden: Vec<String>,
    /// Whether the API has failed for a file, which is then worth another try soon.
    pub(crate) is_incomplete: bool,
}

impl Unapplied {
    /// The entries that are no readable manifests.
    pub(crate) fn of(files: &AddonFiles) -> Unapplied {
        let mut unapplied = Unapplied::default();
        for (path, file) in files {
            if let Err(problem) = file {
                unapplied.add(path, problem, problem.is_skip());
            }
        }
        unapplied
    }

    fn add(&mut self, path: &str, problem: impl std::fmt::Display, is_skipped: bool) {
        self.files.push(AddonFileReport {
            path: path.to_owned(),
            problem: problem.to_string(),
            is_skipped,
        });
    }

    /// Logs the files that are new in `later`, and becomes it. Returns whether it has changed.
    pub(crate) fn replace(&mut self, later: Unapplied) -> bool {
        for file in later.files.iter().filter(|file| !self.files.contains(file)) {
            tracing::warn!(
                path = file.path,
                why = file.problem,
                "a file is not applied"
            );
        }
        std::mem::replace(self, later) != *self
    }

    /// The entries for `ignoredOptions`. Until this release is finalized, a Machine may have no
    /// other field for files.
    pub(crate) fn ignored_options(&self, machine: &Machine) -> Vec<String> {
        let mut options = self.overridden.clone();
        if is_older(&machine.status.finalized_version, program_version()) {
            let reports = self.reports().into_iter();
            options.extend(reports.map(|file| format!("{} ({})", file.path, file.problem)));
        }
        options
    }

    /// The files for a Machine's report, the invalid ones first.
    pub(crate) fn reports(&self) -> Vec<AddonFileReport> {
        let mut reports = self.files.clone();
        reports.sort_by_key(|report| report.is_skipped);
        let rest = reports.split_off(REPORTS_MAX.min(reports.len()));
        reports.extend(rest.first().map(|first| AddonFileReport {
            path: ADDONS_DIR.to_owned(),
            problem: format!("{} more files are in the log of the machine", rest.len()),
            is_skipped: first.is_skipped,
        }));
        reports
    }
}

/// The text of an Addon that has the form of one from a file.
fn only_manifest(addon: &Addon) -> Option<&String> {
    match &addon.spec.manifests[..] {
        [only] => only.inline.as_ref(),
        _ => None,
    }
}

/// Changes that delete objects are left for a later call unless the files have been the same for
/// [`REMOVAL_DELAY`].
pub(crate) async fn sync(
    files: &AddonFiles,
    unchanged_for: Duration,
    dirs: &UpdaterDirs,
    client: &Client,
) -> Result<Unapplied, CallError> {
    let mut pass = Pass {
        files,
        client,
        may_remove: unchanged_for >= REMOVAL_DELAY.get(),
        records: Records::read(dirs, files),
        unapplied: Unapplied::of(files),
    };
    pass.records
        .held
        .retain(|path, modified| match files.get(path) {
            Some(Ok(file)) => file.modified == *modified,
            _ => is_unread(files, path),
        });
    for (path, file) in files {
        if let Ok(file) = file {
            pass.apply(path, file).await?;
        }
    }
    if pass.may_remove {
        pass.remove().await?;
    }
    if let Err(error) = pass.records.write(dirs) {
        pass.unapplied.add(ADDONS_DIR, error, false);
    }
    Ok(pass.unapplied)
}

/// Whether the path, or a directory above it, could not be read, so that its file may still exist.
fn is_unread(files: &AddonFiles, path: &str) -> bool {
    let mut own_and_above = std::path::Path::new(path).ancestors();
    own_and_above.any(|path| matches!(path.to_str().and_then(|p| files.get(p)), Some(Err(_))))
}

struct Pass<'a> {
    files: &'a AddonFiles,
    client: &'a Client,
    may_remove: bool,
    records: Records,
    unapplied: Unapplied,
}

impl Pass<'_> {
    fn may_exist(&self, path: &str) -> bool {
        self.files.contains_key(path) || is_unread(self.files, path)
    }

    /// Gives a file the name of its Addon.
    async fn name(&mut self, path: &str, text: &String) -> Result<String, CallError> {
        if let Some(name) = self.records.names.get(path) {
            return Ok(name.clone());
        }
        let mut name = derived_name(path);
        if let Some(plain) = plain_name(path) {
            let mut names = self.records.names.iter();
            let is_taken = names.any(|(other, name)| name == plain && self.may_exist(other));
            // Another master may have chosen between `NAME.yaml` and `NAME.yml` already.
            let present = self.client.get_opt::<Addon>(addons(), "", plain).await?;
            let written = present.as_ref().and_then(only_manifest);
            let is_of_twin = self.files.iter().any(|(other, file)| {
                let has_text = file.as_ref().is_ok_and(|file| Some(&file.text) == written);
                has_text && written != Some(text) && plain_name(other) == Some(plain)
            });
            if !is_taken && !is_of_twin {
                name = plain.to_owned();
            }
        }
        // A file that has only changed its ending keeps its Addon.
        self.records.names.retain(|_, other| *other != name);
        self.records.names.insert(path.to_owned(), name.clone());
        Ok(name)
    }

    async fn apply(&mut self, path: &str, file: &ManifestFile) -> Result<(), CallError> {
        let text = &file.text;
        let name = self.name(path, text).await?;
        let present = self.client.get_opt::<Addon>(addons(), "", &name).await?;
        let hash = hash(text);
        let earlier = self.records.hashes.get(&name);
        if earlier.map_or(present.is_none(), |earlier| *earlier != hash) {
            if !self.write(path, &name, text, present.as_ref()).await {
                return Ok(());
            }
        } else if present.as_ref().and_then(only_manifest) != Some(text) {
            self.unapplied.overridden.push(format!(
                "{path} (its Addon was changed or deleted in another way; a change of the file writes it again)"
            ));
        }
        self.records.hashes.insert(name, hash);
        Ok(())
    }

    /// Returns whether the Addon has the text now. If not, the file is reported.
    async fn write(&mut self, path: &str, name: &str, text: &str, present: Option<&Addon>) -> bool {
        let (problem, is_skipped) = match parse_manifests(text) {
            Err(why) => (why.to_string(), false),
            Ok(_) if self.records.held.contains_key(path) => {
                let why =
                    "it was not applied before the upgrade; `touch` it to apply it, or remove it";
                (why.to_owned(), true)
            }
            Ok(objects)
                if !self.may_remove && present.is_some_and(|p| drops_objects(p, &objects)) =>
            {
                let why = format!(
                    "it has lost objects, and is applied when the directory has not changed for {:?}",
                    REMOVAL_DELAY.get()
                );
                (why, true)
            }
            Ok(_) => {
                let addon = model!("Addon", {
                    "apiVersion": API_VERSION, "kind": "Addon",
                    "metadata": {"name": name, "annotations": {ADDON_FILE_ANNOTATION: path}},
                    "spec": {"manifests": [{"inline": text}]},
                });
                let Err(error) = self.client.force_apply(addons(), ("", name), &addon).await else {
                    return true;
                };
                let is_final =
                    matches!(&error, CallError::Refused(e) if e.code() < 500 && !e.is_not_found());
                self.unapplied.is_incomplete |= !is_final;
                (error.to_string(), false)
            }
        };
        self.unapplied.add(path, problem, is_skipped);
        false
    }

    /// Deletes the Addons whose files are gone.
    async fn remove(&mut self) -> Result<(), CallError> {
        for (path, name) in self.records.names.clone() {
            if self.may_exist(&path) {
                continue;
            }
            if let Some(written) = self.records.hashes.get(&name)
                && let Some(addon) = self.client.get_opt::<Addon>(addons(), "", &name).await?
            {
                if only_manifest(&addon).is_some_and(|text| hash(text) == *written) {
                    let options = DeleteOptions::for_uid(&addon.metadata.uid)
                        .with_resource_version(&addon.metadata.resource_version);
                    if_exists(self.client.delete(addons(), "", &name, &options).await)?;
                } else {
                    tracing::warn!(
                        "the Addon {name} stays, as it differs from its deleted file; `kubectl delete addon {name}` deletes it"
                    );
                }
            }
            self.records.hashes.remove(&name);
            self.records.names.remove(&path);
        }
        Ok(())
    }
}

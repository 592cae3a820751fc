//! Turns the files in a master's directory `addons` into Addons.
//!
//! A master writes an Addon when its file changes, and deletes it when its file goes. So a master
//! that joins with an outdated copy, or without the directory, changes nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kontiki_cluster::admission::{drops_objects, parse_manifests};
use kontiki_cluster::{API_VERSION, Addon, addons};
use kontiki_json::json;
use kontiki_machine::launch::ADDONS_DIR;
use kontiki_reconcile::{CallError, Client, DeleteOptions, if_exists};
use sha2::{Digest, Sha256};

use crate::dirs::UpdaterDirs;

/// The hash of each file as this master has last written it to the cluster.
const SYNCED: &str = "addon-files.json";
/// How long the directory has to be unchanged before objects are deleted. A file that is being
/// replaced is missing or incomplete for a while.
pub(crate) const REMOVAL_DELAY: Duration = Duration::from_secs(15);

/// The contents of the manifests in a directory, by the names of their Addons.
pub(crate) type AddonFiles = BTreeMap<String, Result<String, String>>;

/// `None` if the directory does not exist.
pub(crate) fn read(dirs: &UpdaterDirs) -> Option<AddonFiles> {
    let entries = std::fs::read_dir(dirs.config.join(ADDONS_DIR)).ok()?;
    let read = |path: &Path| {
        let is_manifest = ["yaml", "yml", "json"].contains(&path.extension()?.to_str()?);
        let name = path
            .file_stem()?
            .to_str()
            .filter(|name| is_manifest && !name.starts_with('.'))?;
        Some((
            name.to_owned(),
            std::fs::read_to_string(path).map_err(|e| e.to_string()),
        ))
    };
    Some(
        entries
            .flatten()
            .filter_map(|entry| read(&entry.path()))
            .collect(),
    )
}

/// The text of an Addon that has the form of one from a file.
fn only_manifest(addon: &Addon) -> Option<&String> {
    match &addon.spec.manifests[..] {
        [only] => only.inline.as_ref(),
        _ => None,
    }
}

/// Returns the files that have no effect, each with the reason. Changes that delete objects are
/// left for a later call unless the files have been the same for [`REMOVAL_DELAY`].
pub(crate) async fn sync(
    files: &AddonFiles,
    unchanged_for: Duration,
    dirs: &UpdaterDirs,
    client: &Client,
) -> Result<Vec<String>, CallError> {
    let mut synced: BTreeMap<String, String> = dirs.read(SYNCED).unwrap_or_default();
    let mut ignored = Vec::new();
    let may_remove = unchanged_for >= REMOVAL_DELAY;
    for (name, content) in files {
        let mut ignore = |why: &str| ignored.push(format!("{ADDONS_DIR}/{name} ({why})"));
        let text = match content {
            Ok(text) => text,
            Err(why) => {
                ignore(why);
                continue;
            }
        };
        let present = client.get_opt::<Addon>(addons(), "", name).await?;
        let hash = hex::encode(Sha256::digest(text));
        let is_new = synced
            .get(name)
            .map_or(present.is_none(), |earlier| *earlier != hash);
        if is_new {
            let addon = json!({"apiVersion": API_VERSION, "kind": "Addon", "metadata": {"name": name}, "spec": {"manifests": [{"inline": text}]}});
            let drops = parse_manifests(text)
                .map(|objects| present.as_ref().is_some_and(|p| drops_objects(p, &objects)));
            let refusal = match drops {
                Err(why) => Some(why),
                Ok(true) if !may_remove => Some(format!(
                    "it has lost objects, and is applied when the directory has not changed for {REMOVAL_DELAY:?}"
                )),
                Ok(_) => match client.force_apply(addons(), ("", name), &addon).await {
                    Err(CallError::Refused(e)) if e.code() < 500 && !e.is_not_found() => {
                        Some(e.to_string())
                    }
                    applied => applied.map(|()| None)?,
                },
            };
            if let Some(why) = refusal {
                ignore(&why);
                continue;
            }
        } else if present.as_ref().and_then(only_manifest) != Some(text) {
            ignore(
                "its Addon was changed or deleted in another way; a change of the file writes it again",
            );
        }
        synced.insert(name.clone(), hash);
    }
    for (name, hash) in synced.clone() {
        if files.contains_key(&name) || !may_remove {
            continue;
        }
        if let Some(addon) = client.get_opt::<Addon>(addons(), "", &name).await? {
            let present_hash = only_manifest(&addon).map(|text| hex::encode(Sha256::digest(text)));
            if present_hash == Some(hash) {
                let options = DeleteOptions::for_uid(&addon.metadata.uid)
                    .with_resource_version(&addon.metadata.resource_version);
                if_exists(client.delete(addons(), "", &name, &options).await)?;
            } else {
                tracing::warn!(
                    "the Addon {name} stays, as it differs from its deleted file; `kubectl delete addon {name}` deletes it"
                );
            }
        }
        synced.remove(&name);
    }
    ignored.extend(
        dirs.write(SYNCED, &synced)
            .err()
            .map(|e| format!("{ADDONS_DIR} ({e})")),
    );
    Ok(ignored)
}

#[cfg(test)]
mod tests {
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    const HALF: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}";

    #[tokio::test]
    async fn a_file_that_is_being_replaced_or_is_outdated_deletes_nothing() {
        let whole = format!("{HALF}\n---\n{}", HALF.replace("ConfigMap", "Secret"));
        let whole = whole.as_str();
        let files = |text: Option<&str>| {
            AddonFiles::from_iter(text.map(|text| ("shop".to_owned(), Ok(text.to_owned()))))
        };
        for (before, after, unchanged_for, report, stays) in [
            (whole, Some("# nothing"), REMOVAL_DELAY, "no objects", true),
            (whole, Some(HALF), Duration::ZERO, "lost objects", true),
            (whole, None, Duration::ZERO, "", true),
            (HALF, None, REMOVAL_DELAY, "", true),
            (whole, None, REMOVAL_DELAY, "", false),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let dirs = UpdaterDirs {
                config: dir.path().into(),
                data: dir.path().into(),
                run: dir.path().into(),
                is_image: false,
            };
            let api = FakeApi::default();
            let client = Client::new(api.api(), "test");
            let spec = json!({"manifests": [{"inline": whole}]});
            api.put(
                addons(),
                json!({"metadata": {"name": "shop"}, "spec": spec}),
            );
            let first = sync(&files(Some(before)), REMOVAL_DELAY, &dirs, &client).await;
            first.expect("synced");
            let ignored = sync(&files(after), unchanged_for, &dirs, &client).await;
            assert!(ignored.expect("synced").concat().contains(report));
            assert_eq!(api.object(addons(), "", "shop").is_some(), stays);
        }
    }
}

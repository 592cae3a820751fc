//! Turns the files in a master's directory `addons` into Addons.
//!
//! A master writes an Addon when its file changes, and deletes it when its file goes. So a master
//! that joins with an outdated copy, or without the directory, changes nothing.

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_cluster::{API_VERSION, Addon, addons};
use kontiki_json::json;
use kontiki_machine::launch::ADDONS_DIR;
use kontiki_reconcile::{CallError, Client, DeleteOptions, if_exists};
use sha2::{Digest, Sha256};

use crate::dirs::UpdaterDirs;

/// The hash of each file as this master has last written it to the cluster.
const SYNCED: &str = "addon-files.json";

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

/// Returns the files that have no effect, each with the reason.
pub(crate) async fn sync(
    files: &AddonFiles,
    dirs: &UpdaterDirs,
    client: &Client,
) -> Result<Vec<String>, CallError> {
    let mut synced: BTreeMap<String, String> = dirs.read(SYNCED).unwrap_or_default();
    let mut ignored = Vec::new();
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
            let checked = kontiki_cluster::admission::parse_manifests(text);
            let refusal = match checked {
                Err(why) => Some(why),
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
        } else if !present.is_some_and(
            |p| matches!(&p.spec.manifests[..], [only] if only.inline.as_ref() == Some(text)),
        ) {
            ignore(
                "its Addon was changed or deleted in another way; a change of the file writes it again",
            );
        }
        synced.insert(name.clone(), hash);
    }
    for name in synced.keys().filter(|name| !files.contains_key(*name)) {
        let options = DeleteOptions::default();
        if_exists(client.delete(addons(), "", name, &options).await)?;
    }
    synced.retain(|name, _| files.contains_key(name));
    ignored.extend(
        dirs.write(SYNCED, &synced)
            .err()
            .map(|e| format!("{ADDONS_DIR} ({e})")),
    );
    Ok(ignored)
}

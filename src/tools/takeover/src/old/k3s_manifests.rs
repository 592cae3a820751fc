//! Translates the folder of manifests that k3s applies into files of Addons.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_api::view;
use kontiki_json::Value;
use kontiki_machine::launch::FileSpec;
use kontiki_schema::yaml;
use serde::Deserialize;

use super::{Root, secret_file};
use crate::finding::{Findings, Outcome, names};

/// What k3s writes there at each start. The plan looks at their objects.
const PACKAGED: [&str; 8] = [
    "ccm",
    "coredns",
    "gateway-api-crd",
    "local-storage",
    "metrics-server",
    "rolebindings",
    "runtimes",
    "traefik",
];

#[view(unchecked)]
struct TypeMeta {
    api_version: String,
}

pub(super) struct Manifests<'a> {
    pub(super) root: &'a Root,
    pub(super) dir: PathBuf,
    /// The values of `--disable`.
    pub(super) disabled: Vec<String>,
}

impl Manifests<'_> {
    /// Whether k3s applies a file, and does not bring it itself.
    fn is_users(&self, file: &Path) -> bool {
        let name = file.with_extension("");
        let is_left_out = |part: &str| name.starts_with(part) || name.ends_with(part);
        let skip_file = self.dir.join(file).with_added_extension("skip");
        let ending = file.extension().unwrap_or_default();
        ["yaml", "yml", "json"].iter().any(|known| ending == *known)
            && !PACKAGED.iter().any(|packaged| name.starts_with(packaged))
            && !self.disabled.iter().any(|disabled| is_left_out(disabled))
            && !file
                .iter()
                .any(|part| part.to_string_lossy().starts_with('.'))
            && !self.root.path(skip_file).exists()
    }

    pub(super) fn translate(
        &self,
        config_dir: &Path,
        findings: &mut Findings,
    ) -> Result<Vec<FileSpec>> {
        let dir = config_dir.join("addons");
        let mut files = Vec::new();
        let mut carried = Vec::new();
        for name in self.root.files_below(&self.dir)? {
            if !self.is_users(&name) {
                continue;
            }
            let path = self.dir.join(&name);
            let text = self.root.text(&path)?;
            let all = yaml::parse_documents(&text).collect::<Result<Vec<_>, _>>();
            let mut objects = all.with_context(|| path.display().to_string())?;
            objects.retain(Value::is_object);
            let count = objects.len();
            // The plan translates the charts from their objects in the store.
            objects.retain(|object| {
                let of = TypeMeta::deserialize(object).unwrap_or_default();
                !of.api_version.starts_with("helm.cattle.io/")
            });
            if objects.is_empty() {
                continue;
            }
            let text = match objects.len() == count {
                true => text,
                false => Vec::from_iter(objects.iter().map(yaml::encode)).join("---\n"),
            };
            files.push(secret_file(dir.join(&name), text));
            carried.push(name.display().to_string());
        }
        if !carried.is_empty() {
            let text = format!("{}, as Addons in {}", names(carried), dir.display());
            findings.add(Outcome::CarriedOver, "manifests", text);
        }
        Ok(files)
    }
}

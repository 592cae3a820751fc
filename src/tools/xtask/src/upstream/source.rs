//! Finds the packages of API types in a source tree of Kubernetes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::go::{Declaration, Package};

pub(super) const META: &str = "k8s.io/apimachinery/pkg/apis/meta/v1";
/// The packages of API types outside `k8s.io/api`.
const OTHER_PACKAGES: [&str; 3] = [
    META,
    "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1",
    "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1",
];

pub(super) struct Source {
    /// The root of the tree.
    pub(super) root: PathBuf,
    /// By import path.
    pub(super) packages: BTreeMap<String, Package>,
}

impl Source {
    pub(super) fn read(root: &Path) -> Result<Source> {
        let mut source = Source {
            root: root.into(),
            packages: BTreeMap::new(),
        };
        let api = source.dir_of("k8s.io/api");
        ensure!(
            api.is_dir(),
            "{} is missing; name the root of a source tree of Kubernetes",
            api.display()
        );
        let mut paths = Vec::from(OTHER_PACKAGES.map(String::from));
        for group in dir_names(&api)? {
            let versions = dir_names(&api.join(&group))?.into_iter();
            let versions = versions.filter(|v| v.starts_with('v'));
            paths.extend(versions.map(|version| format!("k8s.io/api/{group}/{version}")));
        }
        for path in paths {
            let package = Package::read(&source.dir_of(&path), &path)?;
            source.packages.insert(path, package);
        }
        Ok(source)
    }

    pub(super) fn dir_of(&self, import_path: &str) -> PathBuf {
        self.root.join("staging/src").join(import_path)
    }

    pub(super) fn declaration(&self, package: &str, name: &str) -> Result<&Declaration> {
        let found = self.packages.get(package).and_then(|p| p.types.get(name));
        found.with_context(|| format!("{package} does not declare {name}"))
    }

    /// The values of the constants of a type, without repetitions.
    pub(super) fn values_of(&self, package: &str, name: &str) -> Vec<&str> {
        let mut values = Vec::new();
        for (_, ty, value) in &self.packages[package].constants {
            if ty == name && !values.contains(&value.as_str()) {
                values.push(value.as_str());
            }
        }
        values
    }
}

fn dir_names(dir: &Path) -> Result<Vec<String>> {
    let entries = std::fs::read_dir(dir)?.flatten();
    let dirs = entries.filter(|entry| entry.path().is_dir());
    Ok(dirs
        .map(|e| e.file_name().to_string_lossy().into())
        .collect())
}

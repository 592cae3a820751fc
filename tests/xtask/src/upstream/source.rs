//! Finds the packages of API types in a source tree of Kubernetes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::go::{Declaration, Package};

pub(super) const META: &str = "k8s.io/apimachinery/pkg/apis/meta/v1";
/// The package with `UID` and `NodeName`.
const NAMES: &str = "k8s.io/apimachinery/pkg/types";
/// The package with the response of `/version`, which has no protobuf form.
pub(super) const VERSION: &str = "k8s.io/apimachinery/pkg/version";
/// The packages of API types outside `k8s.io/api`.
const OTHER_PACKAGES: [&str; 5] = [
    META,
    VERSION,
    NAMES,
    "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1",
    "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1",
];

pub(super) struct Source {
    /// The root of the tree.
    pub(super) root: PathBuf,
    /// By import path.
    pub(super) packages: BTreeMap<String, Package>,
    /// The documents of discovery, one for each version of an API group.
    pub(super) discovery: Vec<Value>,
}

impl Source {
    pub(super) fn read(root: &Path) -> Result<Source> {
        let mut source = Source {
            root: root.into(),
            packages: BTreeMap::new(),
            discovery: Vec::new(),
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
        let discovery = root.join("api/discovery");
        let files =
            std::fs::read_dir(&discovery).with_context(|| discovery.display().to_string())?;
        for file in files {
            let document: Value = serde_json::from_slice(&std::fs::read(file?.path())?)?;
            if document["kind"] == "APIResourceList" {
                source.discovery.push(document);
            }
        }
        Ok(source)
    }

    pub(super) fn dir_of(&self, import_path: &str) -> PathBuf {
        self.root.join("staging/src").join(import_path)
    }

    /// Whether a package has types that API servers serve, or send to webhooks and in discovery.
    pub(super) fn is_served(&self, import_path: &str) -> bool {
        let Some(package) = import_path.strip_prefix("k8s.io/api/") else {
            return import_path != NAMES;
        };
        let is_package = |document: &Value| {
            let group_version = document["groupVersion"].as_str().unwrap_or_default();
            let (group, version) = group_version
                .split_once('/')
                .unwrap_or(("core", group_version));
            let group = group.replace("internal.apiserver", "apiserverinternal");
            package.split_once('/') == group.split('.').next().map(|dir| (dir, version))
        };
        self.discovery.iter().any(is_package)
            || ["admission/v1", "apidiscovery/v2"].contains(&package)
    }

    /// The text of a constant. One that is defined by another has it from the core group.
    pub(super) fn constant(&self, package: &str, name: &str) -> Option<&str> {
        let found = self.packages[package]
            .constants
            .iter()
            .find(|c| c.name == name)?;
        match found.value.strip_prefix('"') {
            Some(text) => text.strip_suffix('"'),
            None => self.constant("k8s.io/api/core/v1", found.value.strip_prefix("v1.")?),
        }
    }

    pub(super) fn declaration(&self, package: &str, name: &str) -> Result<&Declaration> {
        let found = self.packages.get(package).and_then(|p| p.types.get(name));
        found.with_context(|| format!("{package} does not declare {name}"))
    }

    /// The values of the constants of a type, without repetitions.
    pub(super) fn values_of(&self, package: &str, name: &str) -> Vec<&str> {
        let mut values = Vec::new();
        for constant in self.packages[package]
            .constants
            .iter()
            .filter(|c| c.ty == name)
        {
            let value = self.constant(package, &constant.name);
            values.extend(value.filter(|value| !values.contains(value)));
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

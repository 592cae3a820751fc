//! A view of Addons. `definitions.txt` describes their fields.

#![allow(missing_docs, reason = "the fields are those of the definition")]

use kontiki_api::conditions::Condition;
use kontiki_api::{ObjectMeta, view};
use serde::Serialize;

/// On an Addon that a master has made from a file: the path of that file.
pub const ADDON_FILE_ANNOTATION: &str = "kontiki.dev/file";

#[view(of = "Addon")]
pub struct Addon {
    pub metadata: ObjectMeta,
    pub spec: AddonSpec,
    pub status: AddonStatus,
}

kontiki_reconcile::impl_view!(Addon);

impl Addon {
    /// The objects that it has applied; none if a backup tool has copied the status from another
    /// Addon.
    pub fn inventory(&self) -> &[AddonObject] {
        if self.status.uid.is_empty() || self.status.uid == self.metadata.uid {
            &self.status.objects
        } else {
            &[]
        }
    }
}

#[view(of = "Addon.spec")]
pub struct AddonSpec {
    pub manifests: Vec<AddonManifest>,
    pub helm: Option<AddonChart>,
    pub prune: bool,
}

#[view(of = "Addon.spec.helm", Serialize, omit_empty)]
pub struct AddonChart {
    pub chart: String,
    pub repository: Option<String>,
    pub version: Option<String>,
    pub namespace: String,
    pub release_name: Option<String>,
    pub values: String,
    pub login_secret: Option<String>,
    pub bootstrap: bool,
    pub image: Option<String>,
}

#[view(of = "Addon.spec.manifests", PartialEq, Eq)]
pub struct AddonManifest {
    pub inline: Option<String>,
    pub url: String,
    pub sha256: String,
}

#[view(of = "Addon.status")]
pub struct AddonStatus {
    pub observed_generation: i64,
    pub uid: String,
    pub helm_hash: String,
    pub objects: Vec<AddonObject>,
    pub conditions: Vec<Condition>,
}

#[view(of = "Addon.status.objects", PartialEq, Eq, Serialize)]
pub struct AddonObject {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub existed_before: bool,
}

impl AddonObject {
    /// Whether both name one object, in any version of its API.
    pub fn is_same(&self, other: &AddonObject) -> bool {
        fn key(o: &AddonObject) -> [&str; 4] {
            [
                o.api_version
                    .rsplit_once('/')
                    .map_or("", |(group, _)| group),
                &o.kind,
                &o.namespace,
                &o.name,
            ]
        }
        key(self) == key(other)
    }
}

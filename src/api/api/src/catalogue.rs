//! The catalogue of built-in resources, as clients see them: names, scope, verbs and subresources.
//!
//! The table is `resources.tsv`, with the content of Kubernetes' discovery. What only the API
//! server needs of a kind is in `kontiki-registry`.

use std::cmp::{Ordering, Reverse};
use std::fmt;

use kontiki_cost::Lazy;

use rustc_hash::FxHashMap;

use crate::KubernetesVersion;

/// An API group and version. The core group's name is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupVersion {
    /// The group, or empty for the core group.
    pub group: &'static str,
    /// The version, as in `v1`.
    pub version: &'static str,
}

impl fmt::Display for GroupVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.group.is_empty() {
            f.write_str(self.version)
        } else {
            write!(f, "{}/{}", self.group, self.version)
        }
    }
}

/// A subresource of a resource, as discovery lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subresource {
    /// Its name, as in `status`.
    pub name: &'static str,
    /// The group of its kind, or empty.
    pub group: &'static str,
    /// The version of its kind, or empty if it equals the version of the resource.
    pub version: &'static str,
    /// The kind of its request and response bodies.
    pub kind: &'static str,
    /// The verbs that it supports.
    pub verbs: Vec<&'static str>,
    /// Whether it is an upgraded or proxied connection.
    pub is_connection: bool,
}

/// One resource of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// The group, or empty for the core group.
    pub group: &'static str,
    /// The version.
    pub version: &'static str,
    /// The plural name, as in paths.
    pub plural: &'static str,
    /// The singular name.
    pub singular: &'static str,
    /// The kind of its objects.
    pub kind: &'static str,
    /// Whether it is namespaced.
    pub namespaced: bool,
    /// The verbs that it supports, sorted.
    pub verbs: Vec<&'static str>,
    /// Its subresources, sorted by name.
    pub subresources: Vec<Subresource>,
}

impl Resource {
    /// `pods` or `deployments.apps`, as messages name a resource.
    pub fn group_resource(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_owned()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// The group and version.
    pub fn group_version(&self) -> GroupVersion {
        GroupVersion {
            group: self.group,
            version: self.version,
        }
    }

    /// The `apiVersion` of its objects.
    pub fn api_version(&self) -> String {
        self.group_version().to_string()
    }

    /// Whether it supports this verb.
    pub fn has_verb(&self, verb: &str) -> bool {
        self.verbs.contains(&verb)
    }

    /// The subresource of this name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    /// The path of the collection, or with a name of the object: `/api/v1/namespaces/ns/pods/name`.
    pub fn path(&self, namespace: Option<&str>, name: Option<&str>) -> String {
        let mut path = if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        };
        if let (true, Some(ns)) = (self.namespaced, namespace) {
            path.push_str("/namespaces/");
            path.push_str(ns);
        }
        path.push('/');
        path.push_str(self.plural);
        if let Some(n) = name {
            path.push('/');
            path.push_str(n);
        }
        path
    }
}

#[derive(Default)]
struct Catalogue {
    resources: Vec<Resource>,
    /// The index in `resources`, by group, version and plural name.
    by_name: FxHashMap<(&'static str, &'static str, &'static str), usize>,
    /// The index in `resources`, by group, version and kind.
    by_kind: FxHashMap<(&'static str, &'static str, &'static str), usize>,
    /// By group, version and plural name.
    first_versions: FxHashMap<[&'static str; 3], KubernetesVersion>,
}

static CATALOGUE: Lazy<Catalogue> = Lazy::new(|| {
    let mut catalogue = Catalogue::default();
    for line in include_str!("../resources.tsv").lines().skip(1) {
        let columns: Vec<&'static str> = line.split('\t').collect();
        let [group, version, plural, sub, kind, namespaced, verbs, since] = columns[..] else {
            panic!(
                "resources.tsv: a line has {} columns instead of 8: {line}",
                columns.len()
            );
        };
        let verbs: Vec<&str> = verbs.split(',').collect();
        let first = KubernetesVersion::all().find(|version| version.has_row(since));
        let first = first.expect("releases.tsv has each version of resources.tsv");
        let of_resource = catalogue.first_versions.entry([group, version, plural]);
        assert_eq!(
            *of_resource.or_insert(first),
            first,
            "{plural}/{sub} is newer than its resource, and would be served too early"
        );
        if sub.is_empty() {
            catalogue
                .by_name
                .insert((group, version, plural), catalogue.resources.len());
            catalogue
                .by_kind
                .insert((group, version, kind), catalogue.resources.len());
            catalogue.resources.push(Resource {
                group,
                version,
                plural,
                singular: Box::leak(kind.to_ascii_lowercase().into_boxed_str()),
                kind,
                namespaced: namespaced == "true",
                verbs,
                subresources: Vec::new(),
            });
        } else {
            // The kind column of a subresource is `group/version/Kind`.
            let mut parts = kind.rsplitn(3, '/');
            let (sub_kind, sub_version, sub_group) = (
                parts.next().unwrap_or(""),
                parts.next().unwrap_or(""),
                parts.next().unwrap_or(""),
            );
            let parent = catalogue.by_name[&(group, version, plural)];
            catalogue.resources[parent].subresources.push(Subresource {
                name: sub,
                group: sub_group,
                version: sub_version,
                kind: sub_kind,
                is_connection: verbs.contains(&"connect"),
                verbs,
            });
        }
    }
    catalogue
});

/// Every built-in resource, in the order of the table (group, version, name).
pub fn all() -> &'static [Resource] {
    &CATALOGUE.resources
}

/// The oldest of the served versions of Kubernetes that has a resource.
pub fn first_version(resource: &Resource) -> KubernetesVersion {
    let key = [resource.group, resource.version, resource.plural];
    let found = CATALOGUE.first_versions.get(&key);
    found.copied().unwrap_or(KubernetesVersion::OLDEST)
}

/// Whether a resource is built in, in any version.
pub fn is_builtin(group: &str, plural: &str) -> bool {
    all().iter().any(|r| r.group == group && r.plural == plural)
}

/// The resource of this plural name.
pub fn by_name(group: &str, version: &str, plural: &str) -> Option<&'static Resource> {
    CATALOGUE
        .by_name
        .get(&(group, version, plural))
        .map(|i| &CATALOGUE.resources[*i])
}

/// The resource whose objects are of this kind.
pub fn by_kind(group: &str, version: &str, kind: &str) -> Option<&'static Resource> {
    CATALOGUE
        .by_kind
        .get(&(group, version, kind))
        .map(|i| &CATALOGUE.resources[*i])
}

/// The resource of this kind, for an `apiVersion` as written in an object.
pub fn by_api_version(api_version: &str, kind: &str) -> Option<&'static Resource> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    by_kind(group, version, kind)
}

macro_rules! known {
    ($($(#[$doc:meta])* $name:ident = $group:literal / $version:literal / $plural:literal;)*) => {
        $($(#[$doc])*
        pub fn $name() -> &'static Resource {
            by_name($group, $version, $plural).expect(concat!($plural, " is in resources.tsv"))
        })*
    };
}

/// Resources that components refer to by name.
pub mod known {
    use super::{Resource, by_name};

    /// `podaddresses`: all pods, reduced to what NetworkPolicies select them by. Nodes list and
    /// watch it instead of `pods`. It is not in the discovery documents.
    pub fn podaddresses() -> &'static Resource {
        static RESOURCE: kontiki_cost::Lazy<Resource> = kontiki_cost::Lazy::new(|| Resource {
            plural: "podaddresses",
            verbs: vec!["list", "watch"],
            subresources: Vec::new(),
            ..*pods()
        });
        &RESOURCE
    }

    known! {
        /// `namespaces`
        namespaces = "" / "v1" / "namespaces";
        /// `nodes`
        nodes = "" / "v1" / "nodes";
        /// `pods`
        pods = "" / "v1" / "pods";
        /// `services`
        services = "" / "v1" / "services";
        /// `endpoints`
        endpoints = "" / "v1" / "endpoints";
        /// `endpointslices.discovery.k8s.io`
        endpointslices = "discovery.k8s.io" / "v1" / "endpointslices";
        /// `configmaps`
        configmaps = "" / "v1" / "configmaps";
        /// `secrets`
        secrets = "" / "v1" / "secrets";
        /// `serviceaccounts`
        serviceaccounts = "" / "v1" / "serviceaccounts";
        /// `events`
        events = "" / "v1" / "events";
        /// `leases.coordination.k8s.io`
        leases = "coordination.k8s.io" / "v1" / "leases";
        /// `certificatesigningrequests.certificates.k8s.io`
        certificatesigningrequests = "certificates.k8s.io" / "v1" / "certificatesigningrequests";
        /// `clustertrustbundles.certificates.k8s.io`
        clustertrustbundles = "certificates.k8s.io" / "v1" / "clustertrustbundles";
        /// `podcertificaterequests.certificates.k8s.io`
        podcertificaterequests = "certificates.k8s.io" / "v1" / "podcertificaterequests";
        /// `storageversionmigrations.storagemigration.k8s.io`
        storageversionmigrations = "storagemigration.k8s.io" / "v1" / "storageversionmigrations";
        /// `devicetaintrules.resource.k8s.io`
        devicetaintrules = "resource.k8s.io" / "v1" / "devicetaintrules";
        /// `subjectaccessreviews.authorization.k8s.io`
        subjectaccessreviews = "authorization.k8s.io" / "v1" / "subjectaccessreviews";
        /// `deployments.apps`
        deployments = "apps" / "v1" / "deployments";
        /// `replicasets.apps`
        replicasets = "apps" / "v1" / "replicasets";
        /// `persistentvolumes`
        persistentvolumes = "" / "v1" / "persistentvolumes";
        /// `persistentvolumeclaims`
        persistentvolumeclaims = "" / "v1" / "persistentvolumeclaims";
        /// `storageclasses.storage.k8s.io`
        storageclasses = "storage.k8s.io" / "v1" / "storageclasses";
        /// `jobs.batch`
        jobs = "batch" / "v1" / "jobs";
        /// `cronjobs.batch`
        cronjobs = "batch" / "v1" / "cronjobs";
        /// `deviceclasses.resource.k8s.io`
        deviceclasses = "resource.k8s.io" / "v1" / "deviceclasses";
        /// `resourceclaims.resource.k8s.io`
        resourceclaims = "resource.k8s.io" / "v1" / "resourceclaims";
        /// `resourceclaimtemplates.resource.k8s.io`
        resourceclaimtemplates = "resource.k8s.io" / "v1" / "resourceclaimtemplates";
        /// `resourceslices.resource.k8s.io`
        resourceslices = "resource.k8s.io" / "v1" / "resourceslices";
    }
}

/// Parses `v2beta1` into its stability (2 for generally available, 1 for beta, 0 for alpha), major
/// number and minor number.
fn parse_version(version: &str) -> Option<(u8, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    let digits = rest.find(|c: char| !c.is_ascii_digit());
    let (major, rest) = rest.split_at(digits.unwrap_or(rest.len()));
    let major = major.parse().ok()?;
    let numbered = |prefix: &str| rest.strip_prefix(prefix)?.parse().ok();
    match rest {
        "" => Some((2, major, 0)),
        _ => numbered("beta")
            .map(|minor| (1, major, minor))
            .or_else(|| numbered("alpha").map(|minor| (0, major, minor))),
    }
}

/// Compares two API versions; the greater one is preferred: `v2`, `v1`, `v2beta1`, `v1alpha3`, then
/// all other names (upstream's `pkg/version`).
pub fn compare_versions(a: &str, b: &str) -> Ordering {
    let key = |v| (parse_version(v), Reverse(v));
    match (key(a), key(b)) {
        ((Some(a), _), (Some(b), _)) => a.cmp(&b),
        (a, b) => a.cmp(&b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_versions_come_first_and_others_last() {
        let mut all = [
            "v1",
            "foo1",
            "v10beta3",
            "v3beta1",
            "v12alpha1",
            "v10",
            "v2",
            "v11alpha2",
            "foo10",
            "v11beta2",
            "v1beta",
            "v",
        ];
        all.sort_by(|a, b| compare_versions(b, a));
        let wanted = [
            "v10",
            "v2",
            "v1",
            "v11beta2",
            "v10beta3",
            "v3beta1",
            "v12alpha1",
            "v11alpha2",
            "foo1",
            "foo10",
            "v",
            "v1beta",
        ];
        assert_eq!(all, wanted);
    }

    #[test]
    fn every_line_of_the_table_is_a_resource_or_a_subresource_of_one() {
        assert!(all().len() > 60, "{} resources", all().len());
        let pods = known::pods();
        assert_eq!((pods.singular, pods.namespaced), ("pod", true));
        assert!(
            pods.subresource("exec")
                .is_some_and(|s| s.is_connection && s.kind == "PodExecOptions")
        );
        let eviction = pods.subresource("eviction").expect("pods have evictions");
        assert_eq!(
            (eviction.group, eviction.version, eviction.kind),
            ("policy", "v1", "Eviction")
        );
    }

    #[test]
    fn paths_follow_scope_and_group() {
        assert_eq!(
            known::pods().path(Some("a"), Some("b")),
            "/api/v1/namespaces/a/pods/b"
        );
        assert_eq!(known::nodes().path(Some("a"), None), "/api/v1/nodes");
        assert_eq!(
            known::deployments().path(None, None),
            "/apis/apps/v1/deployments"
        );
    }
}

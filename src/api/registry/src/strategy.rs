//! [`Strategy`]: the hooks through which a kind adds its rules to the API server's generic REST
//! engine.
//!
//! The engine calls the hooks in the order of Kubernetes (`rest.RESTCreateStrategy`,
//! `rest.RESTUpdateStrategy`): decoding → [`Strategy::default`] → the fields of disabled features
//! are dropped → [`Strategy::prepare_for_create`] or [`Strategy::prepare_for_update`] → validation
//! of the metadata → [`Strategy::validate`] or [`Strategy::validate_update`] → store. Hooks are
//! pure: they read other objects through [`Context`].

use std::borrow::Cow;

use kontiki_api::field::Error;
use kontiki_api::{GroupVersion, KubernetesVersion, ObjectReader, UserInfo};
use kontiki_json::{Map, Value};

use crate::printers::{self, Column};
use crate::unsupported::Unsupported;
use crate::validation::name_to_check;

/// The request that a hook runs for.
pub struct Context<'a> {
    /// The version of Kubernetes that is served, whose feature gates count.
    pub version: KubernetesVersion,
    /// The namespace of the request; empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// The authenticated user.
    pub user: &'a UserInfo,
    /// The subresource that is written; empty for the object itself.
    pub subresource: &'a str,
    /// The time of the request, as RFC 3339 text with seconds.
    pub now: &'a str,
    /// Whether the request is a dry run, which stores nothing.
    pub dry_run: bool,
    /// The other objects of the cluster.
    pub objects: &'a dyn ObjectReader,
    /// Takes the warnings that [`Strategy::warnings`] cannot derive from the final object.
    pub warnings: &'a dyn WarningRecorder,
}

/// Collects the warnings for the client of a request (upstream's `warning.Recorder`).
pub trait WarningRecorder: Sync {
    /// Adds warnings. One that is repeated is sent once.
    fn warn(&self, warnings: Vec<String>);
}

/// Discards them, where there is no client.
impl WarningRecorder for () {
    fn warn(&self, _: Vec<String>) {}
}

/// What happens to the dependents of a deleted object if the client states no propagation policy
/// (upstream's `rest.GarbageCollectionPolicy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageCollectionPolicy {
    /// The garbage collector deletes the dependents.
    DeleteDependents,
    /// The dependents lose their owner reference and stay.
    OrphanDependents,
    /// The kind has no dependents, and propagation policies are ignored.
    Unsupported,
}

/// The fields of the metadata that an update through a subresource may change.
#[derive(Clone, Copy, Debug)]
pub enum WritableMetadata {
    /// All but these.
    Except(&'static [&'static str]),
    /// Only these, and the client does not become their manager.
    Only(&'static [&'static str]),
}

impl WritableMetadata {
    /// What upstream's `ResetObjectMetaForStatus` leaves. Validation refuses another uid.
    pub const UNRESET: Self = Self::Only(&["uid", "generateName", "deletionGracePeriodSeconds"]);

    /// Whether a field may change.
    pub fn contains(self, field: &str) -> bool {
        match self {
            Self::Except(fields) => !fields.contains(&field),
            Self::Only(fields) => fields.contains(&field),
        }
    }
}

/// The static properties of a kind.
#[derive(Clone, Copy, Debug)]
pub struct KindOptions {
    /// Short names for kubectl, as in `po`.
    pub short_names: &'static [&'static str],
    /// Categories for kubectl, as in `all`.
    pub categories: &'static [&'static str],
    /// Whether `metadata.generation` counts the changes of everything but metadata and status.
    pub has_generation: bool,
    /// Whether a PUT creates the object if it does not exist.
    pub allow_create_on_update: bool,
    /// Whether a create stores no object, and binds the pod of that name to a node instead
    /// (Bindings).
    pub binds_pod_on_create: bool,
    /// Whether an update may leave out the resourceVersion.
    pub allow_unconditional_update: bool,
    /// Whether finalizers without a domain are allowed. Other kinds accept only the standard
    /// finalizers without a domain.
    pub allow_unqualified_finalizers: bool,
    /// The metadata that an update through `status`, `approval` or `finalize` may change.
    pub status_metadata: WritableMetadata,
    /// The finalizer that a deletion adds, for kinds whose objects are kept until a controller has
    /// cleaned up after them.
    pub deletion_finalizer: Option<&'static str>,
    /// The plural of a kind in the same group whose object of the same name is deleted after this
    /// one is removed.
    pub companion: Option<&'static str>,
    /// Whether a deletion returns the object instead of a `Status`.
    pub returns_deleted_object: bool,
    /// The default propagation policy of deletions.
    pub garbage_collection: GarbageCollectionPolicy,
    /// The warning for deletions that state no propagation policy.
    pub propagation_warning: Option<&'static str>,
    /// The warning for every request to the resource.
    pub deprecation_warning: Option<&'static str>,
    /// Whether `spec.finalizers` keep a deleted object in the phase `Terminating` (namespaces).
    pub has_spec_finalizers: bool,
    /// Whether the validation of an object can take long.
    pub has_costly_validation: bool,
    /// The version in discovery's `storageVersionHash`, if upstream stores an older version than it
    /// serves. Clients of several servers compare the hashes.
    pub storage_version_for_hash: Option<&'static str>,
    /// The features that the API accepts but Kontiki does not implement yet.
    pub unsupported: &'static [Unsupported],
}

impl Default for KindOptions {
    fn default() -> KindOptions {
        KindOptions {
            short_names: &[],
            categories: &[],
            has_generation: false,
            allow_create_on_update: false,
            binds_pod_on_create: false,
            allow_unconditional_update: true,
            allow_unqualified_finalizers: false,
            status_metadata: WritableMetadata::Except(&[]),
            deletion_finalizer: None,
            companion: None,
            returns_deleted_object: false,
            garbage_collection: GarbageCollectionPolicy::DeleteDependents,
            propagation_warning: None,
            deprecation_warning: None,
            has_spec_finalizers: false,
            has_costly_validation: false,
            storage_version_for_hash: None,
            unsupported: &[],
        }
    }
}

/// The names and values of fields.
pub type SelectableFields<'a> = Vec<(&'static str, Cow<'a, str>)>;

/// The hooks of a kind for the generic REST engine. Every hook has a default that adds no rule.
pub trait Strategy: Send + Sync + 'static {
    /// The static properties of the kind.
    fn options(&self) -> KindOptions {
        KindOptions::default()
    }

    /// The errors of a name; by default it has to be a DNS-1123 subdomain. `prefix` is true for a
    /// generateName.
    fn validate_name(&self, name: &str, prefix: bool) -> Vec<String> {
        kontiki_api::names::dns1123_subdomain_errors(name_to_check(name, prefix))
    }

    /// The group and version in which objects are stored, for a resource that is served as
    /// `served`.
    fn storage_version(&self, served: GroupVersion) -> GroupVersion {
        served
    }

    /// Converts an object from one version of the kind to another. `apiVersion` is already set to
    /// `to`.
    fn convert(&self, _object: &mut Map, _from: GroupVersion, _to: GroupVersion) {}

    /// Translates the field name in a field selector from the served version to the stored version.
    fn to_storage_field_name(&self, served: &str) -> String {
        served.to_owned()
    }

    /// Whether a change of the metadata or the status counts as a new generation.
    fn other_fields_change_generation(&self, _new: &Value, _old: &Value) -> bool {
        false
    }

    /// The fields that a write to this subresource leaves unchanged, so that it does not own them
    /// (upstream's `GetResetFields`), apart from [`KindOptions::status_metadata`]. `subresource` is
    /// empty for the object itself.
    fn reset_fields(&self, subresource: &str) -> &'static [&'static [&'static str]] {
        match subresource {
            "" => &[&["status"]],
            "status" => &[&["spec"]],
            _ => &[],
        }
    }

    /// Fills in defaults (upstream's `SetDefaults_…`). Called on every decoded body and on the
    /// result of every patch.
    fn default(&self, _object: &mut Value) {}

    /// Fills in the defaults that depend on a feature gate, after [`Strategy::default`].
    fn default_by_gates(&self, _version: KubernetesVersion, _object: &mut Value) {}

    /// Clears and sets the fields that clients do not choose on creation, such as the status.
    fn prepare_for_create(&self, _cx: &Context<'_>, _object: &mut Value) {}

    /// Allocates values such as addresses, and returns the allocation errors (upstream's
    /// `BeginCreate`).
    fn begin_create(&self, _cx: &Context<'_>, _object: &mut Value) -> Vec<Error> {
        Vec::new()
    }

    /// Whether objects of this kind have [`Strategy::allocation_keys`]. Their writes are
    /// serialized, so that two requests to one server do not allocate the same value.
    fn has_unique_allocations(&self) -> bool {
        false
    }

    /// The unique keys of the object's allocations, which no other object of the kind may have. The
    /// API server stores each key with the object (as a *claim*), and the store lets only one
    /// object hold it, whichever master writes.
    fn allocation_keys(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Group and plural of another resource whose objects compete for the same
    /// [`Strategy::allocation_keys`].
    fn shares_allocations_with(&self) -> Option<(&'static str, &'static str)> {
        None
    }

    /// The errors of a new object.
    fn validate(&self, _cx: &Context<'_>, _object: &Value) -> Vec<Error> {
        Vec::new()
    }

    /// Restores from `old` the fields that an update of the object itself may not change.
    /// The engine has restored the status of a kind that has that subresource.
    fn prepare_for_update(&self, _cx: &Context<'_>, _new: &mut Value, _old: &Value) {}

    /// The errors of an update, including those of the new object.
    fn validate_update(&self, cx: &Context<'_>, new: &Value, _old: &Value) -> Vec<Error> {
        self.validate(cx, new)
    }

    /// Restores from `old` the fields of the status that an update may not change, and sets
    /// defaults.
    fn prepare_for_status_update(&self, _cx: &Context<'_>, _new: &mut Value, _old: &Value) {}

    /// The errors of an update of the status.
    fn validate_status_update(&self, _cx: &Context<'_>, _new: &Value, _old: &Value) -> Vec<Error> {
        Vec::new()
    }

    /// The errors of an update through the subresource `finalize`.
    fn validate_finalize(&self, _cx: &Context<'_>, _new: &Value) -> Vec<Error> {
        Vec::new()
    }

    /// The reason why the object with this name cannot be deleted, if there is one.
    fn undeletable_reason(&self, _name: &str) -> Option<&'static str> {
        None
    }

    /// Warnings for a create or update, sent as `Warning` headers.
    fn warnings(&self, _new: &Value, _old: Option<&Value>) -> Vec<String> {
        Vec::new()
    }

    /// Like [`Strategy::warnings`], for a write to the status.
    fn status_warnings(&self, _new: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The grace period of a deletion in seconds; `requested` is the client's. `None` deletes at
    /// once. Only pods are deleted gracefully.
    fn deletion_grace_seconds(&self, _object: &Value, _requested: Option<i64>) -> Option<i64> {
        None
    }

    /// The fields, other than `metadata.name` and `metadata.namespace`, that field selectors may
    /// name, with their values in an object. The names are the same for all objects.
    fn selectable_fields<'a>(&self, _object: &'a Value) -> SelectableFields<'a> {
        Vec::new()
    }

    /// Whether its objects hold data that the server does not act on. The cache reads large ones
    /// from the store, as it does large custom resources.
    fn carries_data(&self) -> bool {
        false
    }

    /// The stored JSON of typical objects, if the cache is to keep the objects compressed. That
    /// suits a kind with many similar objects that are seldom read.
    fn compression_dictionary(&self) -> Option<&'static str> {
        None
    }

    /// The objects of its namespace that an object refers to, as `plural/name`. The cache keeps
    /// them beside the object.
    fn referenced_objects(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The columns of the table of this kind, as in `Pod`.
    fn columns(&self, kind: &str) -> &[Column] {
        printers::columns(kind)
    }

    /// The first minor version of Kubernetes in which the table has more than the default columns.
    fn own_columns_since_minor(&self) -> u32 {
        0
    }

    /// The conditions of an object's table row, such as `Completed`.
    fn row_conditions(&self, _object: &Value) -> Vec<Value> {
        Vec::new()
    }

    /// The cells of an object's table row other than its name and its age.
    fn cells(&self, _object: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        Vec::new()
    }

    /// An object's table row, with a cell for each column. `now` is for ages.
    fn row(&self, kind: &str, object: &Value, now: jiff::Timestamp) -> Vec<Value> {
        printers::row(kind, object, now, self.cells(object, now))
    }

    /// Annotations that upstream adds while it encodes a whole object, and that are therefore
    /// missing in its `PartialObjectMetadata`.
    fn annotations_not_in_partial_metadata(&self) -> &'static [&'static str] {
        &[]
    }
}

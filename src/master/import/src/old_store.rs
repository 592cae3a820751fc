//! [`OldStore`]: a copy of the old cluster's state, whose objects are decoded when they are read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::Resource;
use kontiki_apiserver::{OBJECT_BYTES_MAX, built_in_resources};
use kontiki_json::Value;
use kontiki_model::apiregistration_v1::APIService;
use kontiki_model::core_v1::Service;
use kontiki_model::{metadata, metadata_mut};
use kontiki_storage::{keys, stored};

use crate::contents::SourceFacts;
use crate::encryption::OldEncryption;
use crate::error::{ImportError, Result, SourceProblem};
use crate::findings::{Blocker, Count, Examples, LeftOutReason, RefusalReason};
use crate::layout::{self, KeyClass};
use crate::name::{ObjectName, ResourceName};
use crate::object;
use crate::scratch::{Extent, ScratchFile};
use crate::source::Source;

/// A thread decodes this many objects, or this many bytes, before it passes them on. At most two
/// batches of each thread are in memory.
const BATCH_OBJECTS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 256 << 10;
/// More than the longest valid `apiVersion` and kind together.
const TYPE_BYTES_MAX: usize = 512;
const THREADS_MAX: usize = 8;
const THREAD_STACK_BYTES: usize = 8 << 20;
/// The label of the identity Leases of API servers.
const IDENTITY_LABEL: &str = "apiserver.kubernetes.io/identity";
/// The label and value of the APIServices that an API server creates for its built-in versions.
const BUILT_IN_API_SERVICE: (&str, &str) = ("kube-aggregator.kubernetes.io/automanaged", "onstart");

/// An object of the old cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct OldObject {
    /// Its resource and name.
    pub name: ObjectName,
    /// Its content in Kontiki's storage version, with defaults and its resourceVersion.
    pub value: Value,
}

/// A copy of the old cluster's state at one revision. It keeps no file of the source open.
#[derive(Debug)]
pub struct OldStore {
    pub(crate) location: String,
    facts: SourceFacts,
    encryption: OldEncryption,
    values: ScratchFile,
    /// The most that its scratch files have taken at one time.
    pub(crate) scratch_bytes: u64,

    pub(crate) resources: BTreeMap<ResourceName, OldResource>,
    pub(crate) unserved: BTreeMap<ResourceName, Count>,
    /// The keys that are left out whatever their values are.
    pub(crate) left_out: BTreeMap<LeftOutReason, Examples<String>>,
    /// That of the cluster IPs.
    pub(crate) primary_family: &'static str,
}

#[derive(Debug)]
pub(crate) struct OldResource {
    name: ResourceName,
    /// `None` for a custom resource.
    pub(crate) built_in: Option<&'static Resource>,
    /// Sorted by key.
    pub(crate) entries: Vec<Entry>,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) key: String,
    /// Where `[NAMESPACE/]NAME` begins in the key.
    name_start: usize,
    pub(crate) revision: u64,
    pub(crate) ttl: Option<Duration>,
    pub(crate) value: Extent,
}

/// What a key of an object turns out to hold.
pub(crate) enum Decoded {
    /// The object, and its encoding for the new store.
    Object(OldObject, Bytes),
    LeftOut(LeftOutReason),
    Blocked(Box<Blocker>),
}

impl OldStore {
    /// Copies the state into an encrypted file without a name in `scratch_dir`.
    ///
    /// # Errors
    /// The source is damaged, foreign or of another version, an etcd has its directory open, or the
    /// disk is too full.
    pub fn open(
        source: &Source,
        encryption: OldEncryption,
        scratch_dir: &Path,
    ) -> Result<OldStore> {
        let contents = source.read(scratch_dir)?;
        let mut old = OldStore {
            location: source.location(),
            facts: contents.facts,
            encryption,
            scratch_bytes: contents.image_bytes + contents.values.length(),
            values: contents.values,
            resources: BTreeMap::new(),
            unserved: BTreeMap::new(),
            left_out: BTreeMap::new(),
            primary_family: object::ip_family(""),
        };
        let definitions = contents
            .records
            .keys()
            .filter_map(|key| match layout::classify(key) {
                KeyClass::BuiltIn(resource, name) if resource == ResourceName::definitions() => {
                    let (plural, group) = name.split_once('.')?;
                    Some(ResourceName::new(group, plural))
                }
                _ => None,
            });
        let definitions = BTreeSet::from_iter(definitions);
        for (key, record) in contents.records {
            let (resource, name, is_custom) = match layout::classify(&key) {
                KeyClass::BuiltIn(resource, name) => (resource, name, false),
                KeyClass::Custom(resource, name) if definitions.contains(&resource) => {
                    (resource, name, true)
                }
                KeyClass::Custom(..) => {
                    old.leave_out(LeftOutReason::NoDefinition, &key);
                    continue;
                }
                KeyClass::LeftOut(reason) => {
                    old.leave_out(reason, &key);
                    continue;
                }
            };
            let entry = Entry {
                name_start: key.len() - name.len(),
                key: String::from_utf8(key).expect("it is classified as the key of an object"),
                revision: record.metadata.mod_revision.unsigned_abs(),
                ttl: contents.leases.get(&record.metadata.lease).copied(),
                value: record.value,
            };
            old.add(resource, is_custom, entry);
        }
        if !old
            .resources
            .contains_key(&ResourceName::new("", "namespaces"))
        {
            let (location, problem) = (old.location, SourceProblem::NoCluster);
            return Err(ImportError::Source { location, problem });
        }
        // If the Service cannot be read, the survey and the import say so.
        if let Ok(Some(service)) = old.get("", "services", "default", "kubernetes") {
            old.primary_family = object::ip_family(Service::of(&service).spec().cluster_ip().get());
        }
        Ok(old)
    }

    fn leave_out(&mut self, reason: LeftOutReason, key: &[u8]) {
        let examples = self.left_out.entry(reason).or_default();
        examples.add(key.escape_ascii().to_string());
    }

    fn add(&mut self, name: ResourceName, is_custom: bool, entry: Entry) {
        let built_in = match self.resources.get(&name) {
            Some(known) => known.built_in,
            None => layout::built_in_storage(&name),
        };
        // Kontiki does not serve a custom resource with the name of a built-in one.
        if built_in.is_some() == is_custom {
            let count = self.unserved.entry(name).or_default();
            return count.add(entry.value.length as u64);
        }
        let resource = self
            .resources
            .entry(name)
            .or_insert_with_key(|name| OldResource {
                name: name.clone(),
                built_in,
                entries: Vec::new(),
            });
        resource.entries.push(entry);
    }

    /// What the source says about itself.
    pub fn facts(&self) -> &SourceFacts {
        &self.facts
    }

    /// Allows the import from a server of etcd. The caller has stopped all its API servers before
    /// it has opened the store.
    pub fn assume_idle(&mut self) {
        self.facts.is_in_use = false;
    }

    /// The object of this name. The core group and the namespace of cluster-scoped objects are
    /// empty.
    ///
    /// # Errors
    /// [`ImportError::Blocked`] if it cannot be decrypted or decoded.
    pub fn get(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>> {
        let Some(resource) = self.resources.get(&ResourceName::new(group, plural)) else {
            return Ok(None);
        };
        let name = keys::namespaced_name(namespace, name);
        let Ok(index) = resource
            .entries
            .binary_search_by(|e| e.namespaced_name().cmp(&name))
        else {
            return Ok(None);
        };
        let decoded = self.decode(resource, &resource.entries[index])?;
        Ok(decoded.into_object()?.map(|object| object.value))
    }

    /// The objects of a resource.
    ///
    /// # Errors
    /// [`ImportError::Blocked`] if one cannot be decrypted or decoded.
    pub fn list(&self, group: &str, plural: &str) -> Result<Vec<Value>> {
        let mut objects = Vec::new();
        self.for_each(group, plural, |object| objects.push(object.value))?;
        Ok(objects)
    }

    /// Visits the objects of a resource, without keeping them in memory.
    ///
    /// # Errors
    /// As [`OldStore::list`].
    pub fn for_each(&self, group: &str, plural: &str, visit: impl FnMut(OldObject)) -> Result<()> {
        self.visit(self.resources.get(&ResourceName::new(group, plural)), visit)
    }

    /// Visits all objects.
    ///
    /// # Errors
    /// As [`OldStore::list`].
    pub fn for_all(&self, visit: impl FnMut(OldObject)) -> Result<()> {
        self.visit(self.resources.values(), visit)
    }

    fn visit<'a>(
        &self,
        resources: impl IntoIterator<Item = &'a OldResource>,
        mut visit: impl FnMut(OldObject),
    ) -> Result<()> {
        self.decode_all(
            resources,
            |_, decoded| decoded,
            |_, decoded| {
                decoded.into_object()?.into_iter().for_each(&mut visit);
                Ok(())
            },
        )
    }

    /// Decodes objects and runs `prepare` on several threads. `consume` gets the results in order,
    /// on the caller's thread.
    pub(crate) fn decode_all<'a, T: Send>(
        &self,
        resources: impl IntoIterator<Item = &'a OldResource>,
        prepare: impl Fn(&OldResource, Decoded) -> T + Sync,
        mut consume: impl FnMut(&Entry, T) -> Result<()>,
    ) -> Result<()> {
        let batches = Vec::from_iter(resources.into_iter().flat_map(OldResource::batches));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let thread_count = cores.min(THREADS_MAX).min(batches.len());
        let decode_batch = |(resource, entries): &(&OldResource, &[Entry])| {
            let decode = |entry| Ok(prepare(resource, self.decode(resource, entry)?));
            entries.iter().map(decode).collect::<Result<Vec<T>>>()
        };
        std::thread::scope(|threads| {
            let start_thread = |first| {
                let (sender, receiver) = sync_channel(1);
                let own_batches = batches.iter().skip(first).step_by(thread_count);
                // The receiver is gone after an error.
                let work = move || {
                    let mut results = own_batches.map(decode_batch);
                    results.all(|result| sender.send(result).is_ok())
                };
                let thread = std::thread::Builder::new().stack_size(THREAD_STACK_BYTES);
                thread.spawn_scoped(threads, work).expect("a thread starts");
                receiver
            };
            let receivers = Vec::from_iter((0..thread_count).map(start_thread));
            for ((_, entries), receiver) in batches.iter().zip(receivers.iter().cycle()) {
                let results = receiver.recv().expect("each batch is decoded")?;
                for (entry, result) in entries.iter().zip(results) {
                    consume(entry, result)?;
                }
            }
            Ok(())
        })
    }

    fn decode(&self, resource: &OldResource, entry: &Entry) -> Result<Decoded> {
        let (namespace, name) = keys::split_namespaced_name(entry.namespaced_name());
        let name = ObjectName {
            resource: resource.name.clone(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        let value = self.values.read(entry.value)?;
        let value = match self.encryption.decrypt(&name, entry.key.as_bytes(), value) {
            Err(ImportError::Blocked(blocker)) => return Ok(Decoded::Blocked(blocker)),
            other => other?,
        };
        let decoded = object::decode(&value, &name, resource.built_in, self.primary_family);
        let decoded = decoded.and_then(|value| Ok((encode(&name.resource, &value)?, value)));
        Ok(match decoded {
            Ok((encoded, mut value)) => match reason_to_leave_out(&name, &value) {
                Some(reason) => Decoded::LeftOut(reason),
                None => {
                    let revision = entry.revision.to_string();
                    metadata_mut(&mut value).resource_version().set(&revision);
                    Decoded::Object(OldObject { name, value }, encoded)
                }
            },
            Err(_) if name.resource.is("", "events") => {
                Decoded::LeftOut(LeftOutReason::UnreadableEvents)
            }
            Err(reason) => Decoded::Blocked(Box::new(Blocker::Refused {
                object: name,
                reason,
            })),
        })
    }
}

impl OldResource {
    fn batches(&self) -> impl Iterator<Item = (&OldResource, &[Entry])> {
        let mut rest = self.entries.as_slice();
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let fitting = rest.iter().take(BATCH_OBJECTS_MAX).take_while(|entry| {
                let has_room = bytes < BATCH_BYTES_MAX;
                bytes += entry.value.length;
                has_room
            });
            let count = fitting.count();
            let batch = rest.split_off(..count).filter(|batch| !batch.is_empty())?;
            Some((self, batch))
        })
    }
}

impl Entry {
    fn namespaced_name(&self) -> &str {
        &self.key[self.name_start..]
    }
}

impl Decoded {
    fn into_object(self) -> Result<Option<OldObject>> {
        match self {
            Decoded::Object(object, _) => Ok(Some(object)),
            Decoded::LeftOut(_) => Ok(None),
            Decoded::Blocked(blocker) => Err(ImportError::Blocked(blocker)),
        }
    }
}

/// Encodes an object with a name for the new store, if the API server could serve and update it.
pub(crate) fn encode(resource: &ResourceName, object: &Value) -> Result<Bytes, RefusalReason> {
    kontiki_schema::check_storable(object).map_err(RefusalReason::Limit)?;
    if object::api_version(object).len() + object::kind(object).len() > TYPE_BYTES_MAX {
        return Err(RefusalReason::Malformed);
    }
    if *resource == ResourceName::definitions() {
        let parsed = kontiki_apiextensions::Definition::parse(object);
        parsed.map_err(RefusalReason::Definition)?;
    }
    let encoded = stored::encode(object);
    if encoded.len() > OBJECT_BYTES_MAX {
        // An update drops the managers of an object that is too large with them.
        let mut without_managers = object.clone();
        metadata_mut(&mut without_managers)
            .managed_fields()
            .remove();
        let bytes = stored::encode(&without_managers).len();
        if bytes > OBJECT_BYTES_MAX {
            return Err(RefusalReason::TooLarge(bytes));
        }
    }
    Ok(encoded)
}

/// Nothing in Kontiki would remove these objects, which describe the old API servers.
fn reason_to_leave_out(name: &ObjectName, object: &Value) -> Option<LeftOutReason> {
    let labels = metadata(object).labels();
    if name.resource.is("coordination.k8s.io", "leases") {
        let is_identity = labels.entry(IDENTITY_LABEL).get() == "kube-apiserver";
        return is_identity.then_some(LeftOutReason::ApiServerLeases);
    }
    let (label, value) = BUILT_IN_API_SERVICE;
    if name.resource.is("apiregistration.k8s.io", "apiservices")
        && labels.entry(label).get() == value
    {
        let spec = APIService::of(object).spec();
        let group_version = (spec.group().get(), spec.version().get());
        let is_served = built_in_resources().any(|r| (r.group, r.version) == group_version);
        return (!is_served).then_some(LeftOutReason::UnservedApiVersions);
    }
    None
}

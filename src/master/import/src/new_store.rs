//! [`import`]: creates the store of a new cluster's only master from an [`OldStore`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::{catalogue, object as fields, own_kinds};
use kontiki_json::Value;
use kontiki_membership::{ClusterSettings, MembershipRecord, MembershipStage, NodeDirs};
use kontiki_model::apiextensions_v1::CustomResourceDefinition;
use kontiki_model::metadata_mut;
use kontiki_pki::ClusterKeys;
use kontiki_raft::backup::{self, RestoreError, StoreBuilder};
use kontiki_raft::{Member, Revision};
use kontiki_storage::encryption::ObjectEncoder;
use kontiki_storage::keys;

use crate::error::{ImportError, Result, io_error};
use crate::findings::Blocker;
use crate::name::{ObjectName, ResourceName};
use crate::old_store::{Decoded, OldObject, OldStore, encode};
use crate::scratch::check_free_space;
use crate::survey::Claims;
use crate::{front_proxy, layout, object};

/// The master that gets the state.
#[derive(Clone, Debug)]
pub struct Destination {
    /// Its directories. The cluster's keys are in [`NodeDirs::pki`] already.
    pub dirs: NodeDirs,
    /// Its name.
    pub member_name: String,
    /// The `HOST:PORT` at which later masters reach its store.
    pub peer_address: String,
    /// The settings of the cluster.
    pub settings: ClusterSettings,
    /// The resources that Kontiki does not serve, and whose objects are given up.
    pub leaves_out: Vec<ResourceName>,
}

/// What becomes of an object.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// It is imported with its resourceVersion.
    Keep,
    /// This object of the same name is imported, with a new resourceVersion.
    Replace(Value),
    /// It is not imported. The objects of a CustomResourceDefinition are still offered.
    LeaveOut,
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The number of objects in the new store.
    pub objects: u64,
    /// The number of objects with [`Edit::LeaveOut`].
    pub left_out_by_edit: u64,
    /// The id of the new cluster.
    pub cluster: String,
    /// Its first revision. Watches from earlier ones get `410 Gone`.
    pub revision: u64,
}

/// Creates the store of the destination with the old objects, as `edit` wants them.
///
/// `additions` are further objects of a built-in kind, of a definition or of `kontiki.dev`. They
/// get a UID, a creation time and defaults, and replace old objects of their names.
///
/// As in a restore, the store appears by one rename, after the membership record. After an
/// interruption the master refuses to start, and the import can be repeated.
///
/// # Errors
/// The old server was running, the cluster has a [`Blocker`], the destination belongs to a cluster,
/// or its disk is too full. The destination is unchanged then.
pub fn import(
    old: &OldStore,
    destination: &Destination,
    edit: impl FnMut(&OldObject) -> Edit,
    additions: Vec<Value>,
) -> Result<Imported> {
    let dirs = &destination.dirs;
    check_source(old, &destination.leaves_out)?;
    let additions = name_additions(old, additions)?;
    let cluster_keys = ClusterKeys::load(&dirs.pki())?;
    let cluster_keys = cluster_keys.ok_or_else(|| ImportError::NoKeys(dirs.pki()))?;
    let encoder = ObjectEncoder::new(&cluster_keys.peer_ca_keys_pem())?;
    check_destination(old, dirs)?;
    let member = Member::new(
        destination.member_name.clone(),
        destination.peer_address.clone(),
    );
    let mut counts = (0, 0);
    let fill = |store: &mut StoreBuilder| {
        let mut writer = ObjectWriter {
            store,
            primary_family: old.primary_family,
            encoder: &encoder,
            claims: Claims::default(),
            objects: 0,
            left_out_by_edit: 0,
        };
        writer.write_old_objects(old, edit, &additions)?;
        for (name, value) in &additions {
            writer.write_changed(name, value.clone(), None)?;
        }
        counts = (writer.objects, writer.left_out_by_edit);
        writer.finish()?;
        let record = MembershipRecord::new(MembershipStage::Member, destination.settings.clone());
        Ok::<_, ImportError>(record.write(&dirs.data)?)
    };
    let created = backup::create(&dirs.store(), member, Revision(old.facts().revision), fill)?;
    Ok(Imported {
        objects: counts.0,
        left_out_by_edit: counts.1,
        cluster: created.cluster,
        revision: created.revision.0,
    })
}

fn check_source(old: &OldStore, leaves_out: &[ResourceName]) -> Result<()> {
    if old.facts().is_in_use {
        let location = old.location.clone();
        return Err(ImportError::StillRunning { location });
    }
    let is_accepted = |blocker: &Blocker| matches!(blocker, Blocker::Unserved { resource, .. } if leaves_out.contains(resource));
    let blocker = old
        .cluster_blockers()?
        .into_iter()
        .find(|b| !is_accepted(b));
    blocker.map_or(Ok(()), |blocker| Err(blocker.into()))
}

fn check_destination(old: &OldStore, dirs: &NodeDirs) -> Result<()> {
    // An interrupted import leaves the record of a master, but no list of its peers.
    let record = MembershipRecord::read(&dirs.data)?;
    let has_store = kontiki_raft::directory_owner(&dirs.store()).map_err(RestoreError::from)?;
    if has_store.is_some()
        || dirs.store_peers().exists()
        || record.is_some_and(|record| record.stage != MembershipStage::Member)
    {
        return Err(ImportError::Occupied(dirs.data.clone()));
    }
    let existing = dirs.data.ancestors().find(|dir| dir.exists());
    check_free_space(existing.unwrap_or(".".as_ref()), old.store_bytes_needed())?;
    std::fs::create_dir_all(&dirs.data).map_err(io_error("create", &dirs.data))
}

struct ObjectWriter<'a> {
    store: &'a mut StoreBuilder,
    encoder: &'a ObjectEncoder,
    primary_family: &'static str,
    claims: Claims,
    objects: u64,
    left_out_by_edit: u64,
}

impl ObjectWriter<'_> {
    fn write_old_objects(
        &mut self,
        old: &OldStore,
        mut edit: impl FnMut(&OldObject) -> Edit,
        additions: &BTreeMap<ObjectName, Value>,
    ) -> Result<()> {
        old.decode_all(
            old.resources.values(),
            |_, decoded| decoded,
            |entry, decoded| {
                let (object, encoded) = match decoded {
                    Decoded::Object(object, encoded) => (object, encoded),
                    Decoded::LeftOut(_) => return Ok(()),
                    Decoded::Blocked(blocker) => return Err(ImportError::Blocked(blocker)),
                };
                let edited = edit(&object);
                let value = match &edited {
                    Edit::Replace(value) => value,
                    Edit::Keep | Edit::LeaveOut => &object.value,
                };
                let adapted = front_proxy::with_own_name(&object.name, value);
                let adapted = adapted.filter(|_| !matches!(edited, Edit::LeaveOut));
                match adapted.map_or(edited, Edit::Replace) {
                    _ if additions.contains_key(&object.name) => {}
                    Edit::Keep => {
                        self.write(&object, encoded, Revision(entry.revision), entry.ttl)?;
                    }
                    Edit::Replace(value) => self.write_changed(&object.name, value, entry.ttl)?,
                    Edit::LeaveOut => self.left_out_by_edit += 1,
                }
                Ok(())
            },
        )
    }

    /// A client that has the old object sees by the revision that it has changed.
    fn write_changed(
        &mut self,
        name: &ObjectName,
        value: Value,
        ttl: Option<Duration>,
    ) -> Result<()> {
        let refused = |reason| Blocker::Refused {
            object: name.clone(),
            reason,
        };
        let storage = layout::built_in_storage(&name.resource);
        let value = object::adopt(value, name, storage, self.primary_family).map_err(refused)?;
        let encoded = encode(&name.resource, &value).map_err(refused)?;
        let name = name.clone();
        self.write(
            &OldObject { name, value },
            encoded,
            self.store.revision(),
            ttl,
        )
    }

    fn write(
        &mut self,
        OldObject { name, value }: &OldObject,
        encoded: Bytes,
        revision: Revision,
        ttl: Option<Duration>,
    ) -> Result<()> {
        self.claims.add(name, value).map_err(ImportError::Blocked)?;
        let prefix = keys::resource_prefix(&name.resource.group, &name.resource.plural);
        let key = keys::object(&prefix, &name.namespace, &name.name);
        let stored = self.encoder.encrypt_if_needed(&key, encoded)?;
        self.objects += 1;
        Ok(self.store.put(key, stored, revision, ttl)?)
    }

    /// Writes the claims, and the key of the Secrets.
    fn finish(self) -> Result<()> {
        let revision = self.store.revision();
        for (key, holder) in self.claims.0 {
            let holder = keys::namespaced_name(&holder.namespace, &holder.name);
            self.store.put(key, holder.into(), revision, None)?;
        }
        let (key, record) = self.encoder.keys_record(revision);
        Ok(self.store.put(key, record, revision, None)?)
    }
}

/// Finds the resources of added objects, and gives them what a creation would.
fn name_additions(old: &OldStore, additions: Vec<Value>) -> Result<BTreeMap<ObjectName, Value>> {
    let now = fields::time_text(jiff::Timestamp::now());
    let mut resources = Vec::new();
    for value in &additions {
        let resource = resource_of(old, &additions, value)?;
        let resource = resource.filter(|_| !fields::name(value).is_empty());
        resources.push(resource.ok_or_else(|| ImportError::UnknownAddition {
            api_version: object::api_version(value).to_owned(),
            kind: object::kind(value).to_owned(),
            name: fields::name(value).to_owned(),
        })?);
    }
    let complete = |(resource, mut value): (ResourceName, Value)| {
        let strategy = kontiki_registry::strategy(&resource.group, &resource.plural);
        let is_custom = layout::built_in_storage(&resource).is_none();
        let mut meta = metadata_mut(&mut value);
        meta.uid().default_zero_to(&kontiki_storage::uid::random());
        if !meta.read().creation_timestamp().is_set() {
            meta.creation_timestamp().set_json(now.as_str());
        }
        if is_custom || strategy.options().has_generation {
            meta.generation().default_zero_to(1);
        }
        let name = ObjectName {
            resource,
            namespace: fields::namespace(&value).to_owned(),
            name: fields::name(&value).to_owned(),
        };
        (name, value)
    };
    Ok(resources.into_iter().zip(additions).map(complete).collect())
}

fn resource_of(old: &OldStore, additions: &[Value], value: &Value) -> Result<Option<ResourceName>> {
    let (api_version, kind) = (object::api_version(value), object::kind(value));
    if let Some(resource) = catalogue::by_api_version(api_version, kind) {
        let stored = layout::built_in_storage(&ResourceName::new(resource.group, resource.plural));
        return Ok(stored.map(|r| ResourceName::new(r.group, r.plural)));
    }
    let group = api_version.split('/').next().unwrap_or_default();
    if group == own_kinds::GROUP {
        return Ok(Some(ResourceName::new(
            group,
            &format!("{}s", kind.to_lowercase()),
        )));
    }
    let defined_by = |definition: &Value| {
        let spec = CustomResourceDefinition::of(definition).spec();
        let is_match = spec.group().get() == group && spec.names().kind().get() == kind;
        is_match.then(|| ResourceName::new(group, spec.names().plural().get()))
    };
    let mut found = additions.iter().find_map(defined_by);
    if found.is_none() {
        let definitions = ResourceName::definitions();
        old.for_each(&definitions.group, &definitions.plural, |definition| {
            found = found.take().or_else(|| defined_by(&definition.value));
        })?;
    }
    Ok(found)
}

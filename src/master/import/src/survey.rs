//! [`Survey`]: what an import of an [`OldStore`] would do, and the checks that both share.

use std::collections::BTreeMap;
use std::mem::discriminant;

use bytes::Bytes;
use kontiki_api::{KubernetesVersion, Resource, UserInfo, field};
use kontiki_json::Value;
use kontiki_model::core_v1::Node;
use kontiki_model::{FakeObjectReader, metadata, object_meta};
use kontiki_registry::{Context, strategy};
use kontiki_storage::keys;

use crate::error::{ImportError, Result};
use crate::findings::{
    Blocker, Count, Examples, KUBERNETES_MINOR_MIN, LeftOutReason, Remark, RemarkKind,
};
use crate::name::{ObjectName, ResourceName};
use crate::object::schema_of;
use crate::old_store::{Decoded, OldObject, OldResource, OldStore};

/// JSON is up to twice as large as protobuf, and the store has it in its log and in its tables.
const STORE_BYTES_PER_OLD_BYTE: u64 = 4;
/// The room that the new master needs beyond its state to start.
const FREE_BYTES_MIN: u64 = 256 << 20;
const DETAIL_BYTES_MAX: usize = 300;

/// What an import would do.
#[derive(Debug, Default)]
pub struct Survey {
    /// What is carried over.
    pub resources: BTreeMap<ResourceName, Count>,
    /// The free space that [`OldStore::open`] and the import need together.
    pub disk_bytes_needed: u64,
    /// The keys that are not carried over.
    pub left_out: BTreeMap<LeftOutReason, Examples<String>>,
    /// The resources with objects that Kontiki does not serve. Each is a blocker too, unless the
    /// import is told to leave it out.
    pub unserved: BTreeMap<ResourceName, Count>,
    /// What makes the import fail.
    pub blockers: Examples<Blocker>,
    /// Objects that are imported, and that the user should know about.
    pub remarks: Examples<Remark>,
}

impl OldStore {
    /// Decodes and validates all objects.
    ///
    /// # Errors
    /// The scratch file cannot be read. Blockers are part of the result.
    pub fn survey(&self) -> Result<Survey> {
        let mut survey = Survey {
            disk_bytes_needed: self.scratch_bytes + self.store_bytes_needed(),
            left_out: self.left_out.clone(),
            unserved: self.unserved.clone(),
            ..Survey::default()
        };
        let mut blockers = Examples::default();
        let mut block = |blocker| {
            blockers.add_with_similar(blocker, |a, b| discriminant(a) == discriminant(b));
        };
        self.cluster_blockers()?.into_iter().for_each(&mut block);
        let mut claims = Claims::default();
        let prepare = |resource: &OldResource, decoded: Decoded| {
            let remarks = match (&decoded, resource.built_in) {
                (Decoded::Object(object, _), Some(resource)) => remarks(object, resource),
                _ => Vec::new(),
            };
            (decoded, remarks)
        };
        self.decode_all(
            self.resources.values(),
            prepare,
            |entry, (decoded, remarks)| {
                for remark in remarks {
                    survey
                        .remarks
                        .add_with_similar(remark, |a, b| a.detail == b.detail);
                }
                match decoded {
                    Decoded::Object(OldObject { name, value }, _) => {
                        if let Err(blocker) = claims.add(&name, &value) {
                            block(*blocker);
                        }
                        let count = survey.resources.entry(name.resource).or_default();
                        count.add(entry.value.length as u64);
                    }
                    Decoded::LeftOut(reason) => {
                        let examples = survey.left_out.entry(reason).or_default();
                        examples.add(entry.key.clone());
                    }
                    Decoded::Blocked(blocker) => block(*blocker),
                }
                Ok(())
            },
        )?;
        Ok(Survey { blockers, ..survey })
    }

    /// The free space that the new store needs.
    pub(crate) fn store_bytes_needed(&self) -> u64 {
        let entries = self.resources.values().flat_map(|r| &r.entries);
        let bytes: usize = entries.map(|e| e.key.len() + e.value.length).sum();
        bytes as u64 * STORE_BYTES_PER_OLD_BYTE + FREE_BYTES_MIN
    }

    /// The blockers that do not belong to one object.
    pub(crate) fn cluster_blockers(&self) -> Result<Vec<Blocker>> {
        let mut blockers = Vec::from_iter(self.version_blocker()?);
        for (resource, count) in &self.unserved {
            blockers.push(Blocker::Unserved {
                resource: resource.clone(),
                objects: count.objects,
            });
        }
        Ok(blockers)
    }

    /// The store does not have the version of its API server. Kubelets are never newer, and those
    /// of the masters are upgraded with it.
    fn version_blocker(&self) -> Result<Option<Blocker>> {
        let mut newest = None;
        let visited = self.for_each("", "nodes", |node| {
            let version = Node::of(&node.value).status().node_info().kubelet_version();
            let minor = version.get().split('.').nth(1);
            let minor = minor.and_then(|minor| minor.parse::<u32>().ok());
            newest = newest
                .take()
                .max(minor.map(|minor| (minor, node.name.name)));
        });
        match visited {
            // That Node is a blocker of its own.
            Err(ImportError::Blocked(_)) => return Ok(None),
            other => other?,
        }
        let supported = KUBERNETES_MINOR_MIN..=KubernetesVersion::newest().minor();
        let unsupported = newest.filter(|(minor, _)| !supported.contains(minor));
        Ok(unsupported.map(|(minor, node)| Blocker::KubernetesVersion { node, minor }))
    }
}

/// The keys that reserve cluster IPs and node ports, with the objects that hold them.
#[derive(Default)]
pub(crate) struct Claims(pub(crate) BTreeMap<Bytes, ObjectName>);

impl Claims {
    pub(crate) fn add(&mut self, name: &ObjectName, object: &Value) -> Result<(), Box<Blocker>> {
        let ResourceName { group, plural } = &name.resource;
        let strategy = strategy(group, plural);
        if !strategy.has_unique_allocations() {
            return Ok(());
        }
        let shared = strategy.shares_allocations_with();
        let (group, plural) = shared.unwrap_or((group, plural));
        let prefix = keys::resource_prefix(group, plural);
        for allocation in strategy.allocation_keys(object) {
            let holder = self.0.entry(keys::claim(&prefix, &allocation));
            let holder = holder.or_insert_with(|| name.clone());
            // As in a running cluster, a Service keeps the claim that an IPAddress has too.
            if holder.resource != name.resource {
                if shared.is_none() {
                    holder.clone_from(name);
                }
            } else if holder != name {
                return Err(Box::new(Blocker::SharedAllocation {
                    allocation,
                    first: holder.clone(),
                    second: name.clone(),
                }));
            }
        }
        Ok(())
    }
}

/// The first validation error of an object, and its fields without an effect.
fn remarks(object: &OldObject, resource: &Resource) -> Vec<Remark> {
    let OldObject { name, value } = object;
    let remark = |kind, detail: &str| Remark {
        object: name.clone(),
        kind,
        detail: field::abbreviate(detail, DETAIL_BYTES_MAX).into_owned(),
    };
    let errors = validate(object, resource);
    let invalid = errors.first().map(ToString::to_string);
    let mut remarks = Vec::from_iter(invalid.map(|error| remark(RemarkKind::Invalid, &error)));
    for warning in kontiki_registry::unsupported_feature_warnings(resource, "", value) {
        remarks.push(remark(RemarkKind::NoEffect, &warning));
    }
    let mut enabled = value.clone();
    kontiki_schema::drop_disabled_fields(schema_of(resource), &mut enabled, &Value::Null);
    if let Some(path) = first_difference(value, &enabled) {
        let detail = format!("{}: its feature gate is off in Kontiki", &path[1..]);
        remarks.push(remark(RemarkKind::NoEffect, &detail));
    }
    remarks
}

/// The errors of an update that changes nothing. They leave out what upstream tolerates too.
fn validate(object: &OldObject, resource: &Resource) -> Vec<field::Error> {
    let OldObject { name, value } = object;
    let version = KubernetesVersion::newest();
    let context = Context {
        version,
        namespace: &name.namespace,
        user: &UserInfo::api_server(),
        subresource: "",
        now: "",
        dry_run: true,
        objects: &FakeObjectReader(Vec::new()),
        warnings: &(),
    };
    let strategy = strategy(resource.group, resource.plural);
    let mut errors = strategy.validate_update(&context, value, value);
    object_meta::validate_mutable_fields(&mut errors, metadata(value));
    errors.extend(kontiki_registry::disabled_value_errors(
        resource, version, value,
    ));
    errors
}

/// The path of a field that `part` lacks, as `.spec.containers[0].name`.
fn first_difference(whole: &Value, part: &Value) -> Option<String> {
    match (whole, part) {
        // Upstream writes some structs even if they are empty.
        (Value::Object(all), _) if all.is_empty() => None,
        (Value::Object(all), Value::Object(kept)) if all.is_same_as(kept) => None,
        (Value::Object(fields), Value::Object(_)) => fields.iter().find_map(|(name, field)| {
            Some(format!(".{name}{}", first_difference(field, &part[name])?))
        }),
        (Value::Array(items), Value::Array(_)) => items
            .iter()
            .enumerate()
            .find_map(|(i, item)| Some(format!("[{i}]{}", first_difference(item, &part[i])?))),
        _ => (whole != part).then(String::new),
    }
}

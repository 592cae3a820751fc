//! Questions about objects that several components ask.

use std::net::SocketAddr;

use kontiki_api::labels::{self, Labels, Selector, SelectorError};
use kontiki_api::pod::InitContainer;
use kontiki_api::well_known::{MIRROR_POD_ANNOTATION, STORAGE_CLASS_ANNOTATION};
use kontiki_json::Value;
use serde::Deserialize;

use crate::field::Field;
use crate::field_mut::FieldMut;
use crate::generated::core_v1::{
    ConditionStatus, Container, ContainerRestartPolicy, ContainerStatus, Node, NodeCondition,
    NodeConditionType, PersistentVolume, PersistentVolumeClaim, Pod, PodCondition,
    PodConditionType, PodPhase, PodSpec, PodStatus,
};
use crate::generated::discovery_v1::EndpointSlice;
use crate::generated::meta_v1::{LabelSelector, ObjectMeta, OwnerReference};
use crate::types::Map;

/// The metadata of an object of any kind.
pub fn metadata(object: &Value) -> Field<'_, ObjectMeta> {
    Pod::of(object).metadata()
}

/// Like [`metadata`], to change it. It is created if it is missing.
pub fn metadata_mut(object: &mut Value) -> FieldMut<'_, ObjectMeta> {
    let fields = kontiki_api::object::map_mut(object, &[]);
    FieldMut::root(fields.entry("metadata").or_insert(Value::Null)).ensure()
}

impl<'a> Field<'a, ObjectMeta> {
    /// The owner that controls the object; not set if there is none.
    pub fn controller(&self) -> Field<'a, OwnerReference> {
        self.owner_references().find(|o| o.controller().get())
    }

    /// Whether the object's deletion has begun.
    pub fn is_deleting(&self) -> bool {
        self.deletion_timestamp().is_set()
    }

    /// Whether the object has the annotation of mirror pods, with any value.
    pub fn is_of_mirror_pod(&self) -> bool {
        self.annotations().entry(MIRROR_POD_ANNOTATION).is_set()
    }

    /// Whether one of these annotations is `true`.
    pub fn is_marked_by(&self, keys: &[&'a str]) -> bool {
        let annotations = self.annotations();
        keys.iter()
            .any(|key| annotations.entry(key).get() == "true")
    }
}

impl Labels for Field<'_, Map<str>> {
    fn label(&self, key: &str) -> Option<&str> {
        self.json()?.label(key)
    }
}

impl Field<'_, LabelSelector> {
    /// The selector to match with, if it is set.
    ///
    /// # Errors
    /// It has an unknown operator, or too many requirements.
    pub fn parse(&self) -> Result<Option<Selector>, SelectorError> {
        let malformed = |e: &dyn std::fmt::Display| SelectorError::Malformed(e.to_string());
        let parse =
            |json: &Value| labels::LabelSelector::deserialize(json).map_err(|e| malformed(&e));
        self.json().map(|j| parse(j)?.to_selector()).transpose()
    }
}

impl<'a> Field<'a, Pod> {
    /// The condition of this type; not set if there is none.
    pub fn condition(&self, kind: PodConditionType) -> Field<'a, PodCondition> {
        self.status().conditions().find(|c| c.type_().is(kind))
    }

    /// Whether the condition of this type is true.
    pub fn has_condition(&self, kind: PodConditionType) -> bool {
        self.condition(kind).status().is(ConditionStatus::True)
    }

    /// Whether the pod has succeeded or failed.
    pub fn has_finished(&self) -> bool {
        let phase = self.status().phase();
        phase.is(PodPhase::Succeeded) || phase.is(PodPhase::Failed)
    }
}

impl FieldMut<'_, Pod> {
    /// Replaces the condition of the same type, or appends it. The time of the transition stays if
    /// the status does (upstream's `UpdatePodCondition`).
    pub fn set_condition(&mut self, condition: Value) {
        let new = PodCondition::of(&condition);
        let mut status = self.status();
        let is_same = |old: &FieldMut<'_, PodCondition>| old.read().type_().equals(new.type_());
        if let Some(mut old) = status.conditions().items().find(is_same) {
            let mut updated = condition.clone();
            if old.read().status().equals(new.status()) {
                let time = old.read().last_transition_time();
                PodCondition::of_mut(&mut updated)
                    .last_transition_time()
                    .copy_from(time);
            }
            return old.set_json(updated);
        }
        status.conditions().push_json(condition);
    }
}

impl<'a> Field<'a, PodSpec> {
    /// The init containers, the regular ones and the ephemeral ones.
    pub fn all_containers(&self) -> impl Iterator<Item = Field<'a, Container>> + use<'a> {
        let ephemeral = self.ephemeral_containers().iter().map(|c| c.cast());
        self.lasting_containers().chain(ephemeral)
    }

    /// The init containers and the regular ones.
    pub fn lasting_containers(&self) -> impl Iterator<Item = Field<'a, Container>> + use<'a> {
        let regular = self.containers().iter();
        self.init_containers().iter().chain(regular)
    }
}

impl FieldMut<'_, PodSpec> {
    /// Changes the init containers, the regular ones and the ephemeral ones.
    pub fn change_all_containers(&mut self, mut change: impl FnMut(FieldMut<'_, Container>)) {
        self.change_lasting_containers(&mut change);
        for mut container in self.ephemeral_containers().items() {
            change(container.cast());
        }
    }

    /// Changes the init containers and the regular ones.
    pub fn change_lasting_containers(&mut self, mut change: impl FnMut(FieldMut<'_, Container>)) {
        self.init_containers().items().for_each(&mut change);
        self.containers().items().for_each(change);
    }
}

impl<'a> Field<'a, PodStatus> {
    /// The statuses of the init containers and of the regular ones.
    pub fn lasting_containers(&self) -> impl Iterator<Item = Field<'a, ContainerStatus>> + use<'a> {
        let regular = self.container_statuses().iter();
        self.init_container_statuses().iter().chain(regular)
    }
}

impl InitContainer for Field<'_, Container> {
    fn own_restart_policy(&self) -> Option<ContainerRestartPolicy> {
        self.restart_policy().variant()
    }
}

impl<'a> Field<'a, Node> {
    /// The condition of this type; not set if there is none.
    pub fn condition(&self, kind: NodeConditionType) -> Field<'a, NodeCondition> {
        self.status().conditions().find(|c| c.type_().is(kind))
    }
}

impl<'a> Field<'a, EndpointSlice> {
    /// The first IP address of each endpoint, ready or not, with the first port.
    pub fn socket_addresses(&self) -> impl Iterator<Item = SocketAddr> + use<'a> {
        let port = self.ports().item(0).port().opt();
        self.endpoints().iter().filter_map(move |endpoint| {
            let ip = endpoint.addresses().item(0).get().parse().ok()?;
            Some(SocketAddr::new(ip, port?.try_into().ok()?))
        })
    }
}

impl<'a> Field<'a, PersistentVolume> {
    /// The StorageClass, by the same rule as that of a claim.
    pub fn class(&self) -> &'a str {
        self.cast::<PersistentVolumeClaim>().class()
    }
}

impl<'a> Field<'a, PersistentVolumeClaim> {
    /// The StorageClass. The deprecated annotation takes precedence over the field.
    pub fn class(&self) -> &'a str {
        let annotations = self.metadata().annotations();
        let class = annotations.entry(STORAGE_CLASS_ANNOTATION).opt();
        class.unwrap_or(self.spec().storage_class_name().get())
    }
}

//! Objects of which the rules read more than the shared views have, and so through the model.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kontiki_api::ObjectMeta;
use kontiki_api::conditions::{self, Condition};
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::core_v1::{
    self, Container, ContainerPort, PodConditionType, PodPhase, PodSpec, PodStatus,
};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// An object of any kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Object {
    pub(crate) metadata: ObjectMeta,
    pub(crate) conditions: Vec<Condition>,
    json: Value,
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Object, D::Error> {
        // Lists can be long, so the tree decodes only the parts that are read.
        let text = String::from(Box::<str>::from(Box::<RawValue>::deserialize(from)?));
        let json = Value::from_encoded(text.into()).map_err(Error::custom)?;
        let conditions = conditions::of(&json).iter().map(Condition::deserialize);
        let conditions: Result<_, _> = conditions.collect();
        Ok(Object {
            metadata: ObjectMeta::deserialize(&json["metadata"]).map_err(Error::custom)?,
            conditions: conditions.map_err(Error::custom)?,
            json,
        })
    }
}

impl Object {
    /// Its fields as those of the kind `K`. Those that its own kind lacks are not set.
    pub(crate) fn read<K>(&self) -> Field<'_, K> {
        Field::root(&self.json)
    }

    pub(crate) fn view<T: DeserializeOwned>(&self) -> Result<T, impl std::error::Error + use<T>> {
        T::deserialize(&self.json)
    }
}

pub(crate) fn created_at(metadata: &ObjectMeta) -> Timestamp {
    let time = metadata.creation_timestamp.as_ref();
    time.and_then(|time| time.parse().ok()).unwrap_or_default()
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Object")]
pub(crate) struct Pod {
    pub(crate) metadata: ObjectMeta,
    pub(crate) conditions: Vec<Condition>,
    json: Value,
}

impl From<Object> for Pod {
    fn from(object: Object) -> Pod {
        Pod {
            metadata: object.metadata,
            conditions: object.conditions,
            json: object.json,
        }
    }
}

impl Pod {
    pub(crate) fn spec(&self) -> Field<'_, PodSpec> {
        core_v1::Pod::of(&self.json).spec()
    }

    pub(crate) fn status(&self) -> Field<'_, PodStatus> {
        core_v1::Pod::of(&self.json).status()
    }

    /// Empty until it is scheduled.
    pub(crate) fn node_name(&self) -> &str {
        self.spec().node_name().get()
    }

    pub(crate) fn is_in(&self, phase: PodPhase) -> bool {
        self.status().phase().is(phase)
    }

    pub(crate) fn is_ready(&self) -> bool {
        conditions::is_true(&self.conditions, PodConditionType::Ready)
            && !self.metadata.is_deleting()
    }

    pub(crate) fn created_at(&self) -> Timestamp {
        created_at(&self.metadata)
    }

    /// The last start of a container that runs; without one, the pod's creation.
    pub(crate) fn started_at(&self) -> Timestamp {
        let all = self.status().lasting_containers();
        let starts = all.filter_map(|c| c.state().running().started_at().timestamp());
        starts.fold(self.created_at(), Timestamp::max)
    }

    /// The start of the last run that a restart of its container has followed.
    pub(crate) fn previous_start(&self) -> Option<Timestamp> {
        let all = self.status().lasting_containers();
        all.filter_map(|c| c.last_state().terminated().started_at().timestamp())
            .max()
    }

    pub(crate) fn readiness_changed_at(&self) -> Option<Timestamp> {
        let ready = core_v1::Pod::of(&self.json).condition(PodConditionType::Ready);
        ready.last_transition_time().timestamp()
    }

    pub(crate) fn has_ended(&self) -> bool {
        core_v1::Pod::of(&self.json).has_finished()
    }

    pub(crate) fn containers(&self) -> impl Iterator<Item = Field<'_, Container>> {
        self.spec().lasting_containers()
    }

    pub(crate) fn ports(&self) -> Vec<Field<'_, ContainerPort>> {
        self.containers().flat_map(|c| c.ports().iter()).collect()
    }

    /// The view that the scheduler has of it.
    pub(crate) fn for_scheduler(&self) -> kontiki_reconcile::pod::Pod {
        Deserialize::deserialize(&self.json).unwrap_or_default()
    }
}

#[derive(Debug, Deserialize)]
#[serde(from = "Object")]
pub(crate) struct Event {
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) is_warning: bool,
    /// When it has last happened.
    pub(crate) time: Timestamp,
    pub(crate) count: i64,
    pub(crate) revision: Option<u64>,
    field_path: String,
}

impl From<Object> for Event {
    fn from(object: Object) -> Event {
        let event = object.read::<core_v1::Event>();
        let times = [
            event.series().last_observed_time(),
            event.last_timestamp(),
            event.event_time(),
        ];
        Event {
            reason: event.reason().get().to_owned(),
            message: event.message().get().to_owned(),
            is_warning: event.type_().get() == "Warning",
            time: times.iter().find_map(Field::timestamp).unwrap_or_default(),
            count: event.count().get().max(event.series().count().get()),
            revision: object.metadata.resource_version.parse().ok(),
            field_path: event.involved_object().field_path().get().to_owned(),
        }
    }
}

impl Event {
    pub(crate) fn is_about_container(&self, name: &str) -> bool {
        self.field_path.ends_with(&format!("{{{name}}}"))
    }
}

/// Labels as in a selector: `a=b,c=d`.
pub(crate) fn labels_text(labels: &BTreeMap<String, String>) -> String {
    Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}

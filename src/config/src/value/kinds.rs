//! Types of settings that the standard library does not have.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use kontiki_api::meta::is_default;
use kontiki_api::{Quantity, names};
use kontiki_json::{Value, json};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{SettingValue, choice, is_not, text_value};
use crate::field_error::FieldErrors;
use crate::{decode, forms, json_schema};

const BGP_PORT: u16 = 179;

/// A number of bytes, written as `500Mi`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub i64);

text_value!(
    Size,
    "SIZE",
    "a size such as 500Mi or 8Gi",
    |text| Some(Size(Quantity::read(&text.into()).ok()?.to_int_rounded_up())),
    |size| Quantity::from_bytes(size.0).to_string(),
    {"x-kubernetes-int-or-string": true}
);

/// Ports from the first to the last, written as `30000-32767`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortRange(pub u16, pub u16);

impl PortRange {
    /// `None` if the text has another form, or the range is empty.
    pub fn parse(text: &str) -> Option<PortRange> {
        let (first, last) = text.split_once('-')?;
        let range = PortRange(first.trim().parse().ok()?, last.trim().parse().ok()?);
        (1..=range.1).contains(&range.0).then_some(range)
    }
}

impl From<PortRange> for (u16, u16) {
    fn from(range: PortRange) -> (u16, u16) {
        (range.0, range.1)
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

impl Serialize for PortRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PortRange {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<PortRange, D::Error> {
        PortRange::read(&Value::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}

text_value!(
    PortRange,
    "FIRST-LAST",
    "a range of ports; write it as 30000-32767",
    PortRange::parse,
    PortRange::to_string
);

/// A router, written as `ADDRESS=AS-NUMBER`. The address can have a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BgpPeer {
    /// The address of the router.
    pub address: SocketAddr,
    /// The AS number of the router. The session is internal if it equals the node's.
    pub asn: u32,
}

text_value!(
    BgpPeer,
    "ADDRESS=AS-NUMBER",
    "a router with its AS number; write it as 192.0.2.1=64512",
    |text| {
        let (address, asn) = text.split_once('=')?;
        let without_port = address.parse().map(|ip| SocketAddr::new(ip, BGP_PORT));
        Some(BgpPeer {
            address: without_port.or_else(|_| address.parse()).ok()?,
            asn: asn.parse().ok().filter(|asn| *asn > 0)?,
        })
    },
    |peer| match peer.address.port() {
        BGP_PORT => format!("{}={}", peer.address.ip(), peer.asn),
        _ => format!("{}={}", peer.address, peer.asn),
    }
);

/// An amount of a resource, or a share of its capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ThresholdValue {
    /// Bytes, inodes or processes.
    Quantity(i64),
    /// A fraction of the capacity, between 0 and 1.
    Share(f32),
}

impl ThresholdValue {
    /// False for 0% and 100%, which turn a threshold off.
    pub fn is_in_effect(self) -> bool {
        ![ThresholdValue::Share(0.0), ThresholdValue::Share(1.0)].contains(&self)
    }

    /// The amount for this capacity.
    pub fn amount_for_capacity(self, capacity: i64) -> i64 {
        match self {
            ThresholdValue::Quantity(n) => n,
            ThresholdValue::Share(share) => (capacity as f64 * f64::from(share)) as i64,
        }
    }
}

text_value!(
    ThresholdValue,
    "AMOUNT",
    "a quantity such as 100Mi, or a percentage up to 100%",
    |text| match text.strip_suffix('%') {
        Some(percent) => {
            let percent = percent.parse().ok().filter(|p| (0.0..=100.0).contains(p));
            percent.map(|percent: f32| ThresholdValue::Share(percent / 100.0))
        }
        None => Some(ThresholdValue::Quantity(Size::read(&text.into()).ok()?.0)),
    },
    |value| match *value {
        ThresholdValue::Quantity(n) => Quantity::from_bytes(n).to_string(),
        // Four decimals hide the error of the `f32`, which would turn 15% into 15.000001%.
        ThresholdValue::Share(share) => format!("{}%", (f64::from(share) * 1e6).round() / 1e4),
    },
    {"x-kubernetes-int-or-string": true}
);

choice! {
    /// A resource that can be reserved.
    pub enum ReservedResource as "RESOURCE" {
        Cpu = "cpu",
        Memory = "memory",
        Storage = "ephemeral-storage",
        Pids = "pid",
    }
}

/// Resources that pods do not get, written as `{cpu: 100m, memory: 500Mi}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// Thousandths of a core.
    pub cpu_millis: i64,
    /// Memory.
    pub memory_bytes: i64,
    /// Space on the disk with the pods' files.
    pub storage_bytes: i64,
    /// Processes and threads.
    pub pids: i64,
    /// Whether the setting names each resource, in the order of [`ReservedResource`].
    is_named: [bool; 4],
}

impl Reserved {
    /// Whether the resource has an amount, which can be an explicit 0.
    pub fn has(&self, resource: ReservedResource) -> bool {
        let amounts = [
            self.cpu_millis,
            self.memory_bytes,
            self.storage_bytes,
            self.pids,
        ];
        self.is_named[resource as usize] || amounts[resource as usize] != 0
    }
}

impl std::ops::Add for Reserved {
    type Output = Reserved;

    fn add(self, other: Reserved) -> Reserved {
        Reserved {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            storage_bytes: self.storage_bytes.saturating_add(other.storage_bytes),
            pids: self.pids.saturating_add(other.pids),
            is_named: std::array::from_fn(|i| self.is_named[i] || other.is_named[i]),
        }
    }
}

type Amounts = BTreeMap<ReservedResource, Quantity>;

impl SettingValue for Reserved {
    const PLACEHOLDER: &'static str = Amounts::PLACEHOLDER;

    fn read(value: &Value) -> Result<Reserved, FieldErrors> {
        let all = Amounts::read(value)?;
        let whole = |resource| all.get(&resource).map_or(0, |q| q.to_int_rounded_up());
        Ok(Reserved {
            cpu_millis: all.get(&ReservedResource::Cpu).map_or(0, |q| q.millis()),
            memory_bytes: whole(ReservedResource::Memory),
            storage_bytes: whole(ReservedResource::Storage),
            pids: whole(ReservedResource::Pids),
            is_named: std::array::from_fn(|i| all.contains_key(&ReservedResource::ALL[i])),
        })
    }

    fn write(&self) -> Value {
        let mut all = Amounts::from([
            (
                ReservedResource::Cpu,
                Quantity::from_millis(self.cpu_millis),
            ),
            (
                ReservedResource::Memory,
                Quantity::from_bytes(self.memory_bytes),
            ),
            (
                ReservedResource::Storage,
                Quantity::from_bytes(self.storage_bytes),
            ),
            (ReservedResource::Pids, Quantity::from_units(self.pids)),
        ]);
        all.retain(|resource, _| self.has(*resource));
        all.write()
    }

    fn schema() -> Value {
        Amounts::schema()
    }

    fn unset() -> Option<Reserved> {
        Some(Reserved::default())
    }
}

/// A taint, which keeps pods away that do not tolerate it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Taint {
    /// The key, as in `example.com/gpu`.
    pub key: String,
    /// The value.
    #[serde(default, skip_serializing_if = "is_default")]
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: TaintEffect,
}

/// The effect of a taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TaintEffect {
    /// No new pods are scheduled.
    NoSchedule,
    /// New pods are scheduled to other nodes if possible.
    PreferNoSchedule,
    /// No pods run on the node.
    NoExecute,
}

impl SettingValue for Taint {
    const PLACEHOLDER: &'static str = "KEY=VALUE:EFFECT";

    fn read(value: &Value) -> Result<Taint, FieldErrors> {
        let mut fields = value.clone();
        if let Some(text) = value.as_str() {
            let parts = text.rsplit_once(':');
            let form = "a taint; write it as KEY=VALUE:NoSchedule";
            let (pair, effect) = parts.ok_or_else(|| is_not(value, form))?;
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            fields = json!({"key": key, "value": value, "effect": effect});
        }
        let mut errors = FieldErrors::default();
        let Some(taint) = decode::decode::<Taint>(fields, &mut errors) else {
            return Err(errors);
        };
        if let Err(why) = forms::upstream(&taint.key, names::qualified_name_errors) {
            errors.add("key", why);
        }
        if let Err(why) = forms::upstream(&taint.value, names::label_value_errors) {
            errors.add("value", why);
        }
        errors.or(taint)
    }

    fn write(&self) -> Value {
        json!(self)
    }

    fn schema() -> Value {
        json_schema::of::<Taint>()
    }
}

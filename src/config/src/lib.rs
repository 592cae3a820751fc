//! Every setting of Kontiki, declared once in [`sections`] with its type, default, description,
//! [`Scope`] and [`Effect`]. Flags, `config.yaml`, the machine config, the schemas of
//! `kontiki.dev`, diffs and the reference are derived from that.
//!
//! Entry points: [`Settings`] has the values of one source, [`Layers`] stacks sources, and
//! [`Layers::resolve`] gives the checked [`Config`], whose sections go to the components.
//! [`machine`] is the document of the node image.
//!
//! ```
//! use kontiki_config::{HostFacts, KubeletSettings, Layers, Origin, Settings};
//!
//! let file = Settings::parse("kubelet: {maxPods: 20}")?;
//! assert_eq!(file.get(KubeletSettings::max_pods), Some(20));
//! let resolved = Layers::of(Origin::Flag, file).resolve(&HostFacts::fake())?;
//! assert_eq!(resolved.config.kubelet.max_pods, 20);
//! assert_eq!(resolved.config.api.port, 6443);
//! # Ok::<(), kontiki_config::FieldErrors>(())
//! ```
//!
//! Invariants: a setting has one path, such as `kubelet.maxPods`, in all documents, and its flag is
//! that path with hyphens. A document is accepted as a whole, or refused with all of its errors.
//! Messages never contain secrets. Only the parsing of flags and of `config.yaml` reads files.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

mod check;
mod declare;
mod decode;
mod defaults;
mod field_error;
pub mod flags;
pub mod forms;
mod json_schema;
mod layers;
pub mod machine;
#[cfg(test)]
mod reference;
mod registry;
pub mod schema;
mod secret;
pub mod sections;
mod setting;
mod settings;
#[cfg(test)]
mod tests;
mod value;

pub use defaults::HostFacts;
pub use field_error::{FieldError, FieldErrors, closest_name};
pub use layers::{Layers, Origin, Resolved};
pub use registry::RegistryConfig;
pub use secret::SecretString;
pub use sections::*;
pub use setting::{Audience, Catalogue, Effect, Key, Scope, Section, Setting};
pub use settings::Settings;
pub use value::documents::{Document, PodSecurity};
pub use value::kinds::{
    BgpPeer, PortRange, Reserved, ReservedResource, Size, Taint, TaintEffect, ThresholdValue,
};
pub use value::{SettingValue, parse_duration};

#[doc(hidden)]
pub use kontiki_json::Map;

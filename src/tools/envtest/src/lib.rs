//! Stands in for `kube-apiserver` and `etcd`, which controller-runtime's envtest starts.
//!
//! Entry points: [`write_assets`] writes the directory for `KUBEBUILDER_ASSETS`. Its scripts run
//! [`run_apiserver`] with [`ApiServerFlags`], and [`run_etcd`] with [`EtcdFlags`].
//!
//! Invariants: a flag is honoured, refused or reported. Without [`Extras`] only the API server
//! runs, with upstream's admission plugins and none of Kontiki's. Nothing needs root, and files are
//! written only to the directories that envtest names.

mod apiserver;
mod apiserver_flags;
mod arguments;
mod assets;
mod error;
mod etcd;
mod extras;
mod feature_gates;
mod runtime_config;

pub use apiserver::run_apiserver;
pub use apiserver_flags::ApiServerFlags;
pub use assets::write_assets;
pub use error::Error;
pub use etcd::{EtcdFlags, run_etcd};
pub use extras::Extras;

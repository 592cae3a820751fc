//! The version of the program.

use std::sync::{LazyLock, OnceLock};

use kontiki_api::KubernetesVersion;
use kontiki_base::BuildInfo;
use kontiki_machine::release::program_version;

/// The newest version of Kubernetes that it serves, with Kontiki's own version as build metadata.
pub static VERSION: LazyLock<&str> = LazyLock::new(|| {
    format!(
        "{}+kontiki{}",
        KubernetesVersion::newest(),
        program_version()
    )
    .leak()
});

/// Set by the main crate, so that a new commit compiles no other crate again.
pub static BUILD: OnceLock<BuildInfo> = OnceLock::new();

/// The sources of this program; empty in tests of a library.
pub fn build() -> BuildInfo {
    BUILD.get().copied().unwrap_or(BuildInfo {
        commit: "",
        tree_state: "",
        date: "",
    })
}

/// The name and version of this program, as snapshots record them.
pub fn program() -> String {
    format!("kontiki {}", *VERSION)
}

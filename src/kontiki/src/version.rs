//! The version of the program.

use std::sync::LazyLock;

use kontiki_api::KUBERNETES_VERSION;
use kontiki_apiserver::BuildInfo;
use kontiki_machine::release::program_version;

/// The version of Kubernetes whose API is served, with Kontiki's own version as build metadata.
pub(crate) static VERSION: LazyLock<&str> =
    LazyLock::new(|| format!("{KUBERNETES_VERSION}+kontiki{}", program_version()).leak());

/// The sources of this program, as `build.rs` has found them.
pub(crate) const BUILD: BuildInfo = BuildInfo {
    commit: env!("KONTIKI_COMMIT"),
    tree_state: env!("KONTIKI_TREE_STATE"),
    date: env!("KONTIKI_BUILD_DATE"),
};

/// The name and version of this program, as snapshots record them.
pub(crate) fn program() -> String {
    format!("kontiki {}", *VERSION)
}

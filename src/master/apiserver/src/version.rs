//! The served Kubernetes version and the build information, for `/version` and the metric
//! `kubernetes_build_info`. No I/O.

use kontiki_api::KubernetesVersion;
use kontiki_base::{Architecture, BuildInfo, Metrics};
use kontiki_json::{Value, json};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

const COMPILER: &str = "rustc";
const MAJOR: &str = "1";

/// The labels of `kubernetes_build_info`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BuildLabels {
    major: &'static str,
    minor: u32,
    git_version: String,
    git_commit: &'static str,
    git_tree_state: &'static str,
    build_date: &'static str,
    go_version: &'static str,
    compiler: &'static str,
    platform: String,
}

/// Registers the metric `kubernetes_build_info`, which describes the binary.
pub fn register_build_info(metrics: &Metrics, build: BuildInfo) {
    let version = KubernetesVersion::newest();
    let info: Family<BuildLabels, Gauge> = metrics.register(
        "kubernetes_build_info",
        "Always 1, with the version as labels",
        Family::default(),
    );
    let labels = BuildLabels {
        major: MAJOR,
        minor: version.minor(),
        git_version: git_version(version),
        git_commit: build.commit,
        git_tree_state: build.tree_state,
        build_date: build.date,
        go_version: "",
        compiler: COMPILER,
        platform: platform(),
    };
    info.get_or_create(&labels).set(1);
}

/// The response of `/version`, which `kubectl version` shows.
pub(crate) fn info(build: BuildInfo, version: KubernetesVersion) -> Value {
    json!({
        "major": MAJOR,
        "minor": version.minor().to_string(),
        "emulationMajor": "1",
        "emulationMinor": version.minor().to_string(),
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": (version.minor() - 1).to_string(),
        "gitVersion": git_version(version),
        "gitCommit": build.commit,
        "gitTreeState": build.tree_state,
        "buildDate": build.date,
        "goVersion": "",
        "compiler": COMPILER,
        "platform": platform(),
    })
}

fn platform() -> String {
    format!("{}/{}", std::env::consts::OS, Architecture::CURRENT)
}

/// The Kubernetes version with Kontiki's version appended, as in `v1.37.4+kontiki0.2.0`.
pub(crate) fn git_version(version: KubernetesVersion) -> String {
    format!("{version}+kontiki{}", env!("CARGO_PKG_VERSION"))
}

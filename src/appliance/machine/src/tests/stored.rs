//! Tests of the machine configs that earlier programs and their terraform modules have written.

use std::path::{Path, PathBuf};

use kontiki_config::machine::{MachineConfig, parse};
use kontiki_config::{
    AdmissionSettings, HostFacts, KubeletSettings, Layers, NodeSettings, Origin, Settings,
};
use kontiki_json::{Value, json};

fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/machine-configs")
}

fn read(file: impl AsRef<Path>) -> String {
    let text = std::fs::read_to_string(dir().join(file)).expect("a fixture");
    text.replace("REMOVED KEY", "PRIVATE KEY")
}

fn config(file: impl AsRef<Path>) -> MachineConfig {
    let file = file.as_ref();
    parse(&read(file)).unwrap_or_else(|e| panic!("{}: {e}", file.display()))
}

#[test]
fn the_machine_configs_of_every_format_open() {
    for commit in ["d9b86f05", "ed9b1446", "de2cc55b", "34124078"] {
        for file in std::fs::read_dir(dir().join(commit)).expect("a directory") {
            let file = file.expect("a file").path();
            if !file.ends_with("config.yaml") {
                let config = config(&file);
                assert!(config.machine_api.is_some() || config.cluster.init.is_some());
                assert_eq!(parse(&config.to_yaml()).as_ref(), Ok(&config));
            }
        }
        let settings = config(format!("{commit}/terraform.yaml")).settings;
        assert_eq!(settings.get(KubeletSettings::max_pods), Some(42));
        let node = json!({
            "name": "m1", "ip": "192.0.2.1", "labels": {"rack": "4"},
            "taints": [{"key": "gpu", "value": "yes", "effect": "NoSchedule"}],
        });
        assert_eq!(settings.document().get("node"), Some(&node), "{commit}");
    }
}

#[test]
fn no_option_of_a_node_image_is_lost() {
    let stored = config("de2cc55b/stored.yaml");
    assert_eq!(stored, config("de2cc55b/terraform.yaml"));
    let document: Value =
        kontiki_schema::yaml::decode(&read("de2cc55b/stored.yaml")).expect("YAML");
    let options = document["options"].as_object().expect("options").len();
    let of_node = |s: &kontiki_config::Setting| s.section == NodeSettings::name.section;
    assert_eq!(
        stored.settings.filter(|s| !of_node(s)).iter().count(),
        options
    );
    let layers = Layers::of(Origin::Flag, stored.process_settings());
    let resolved = layers.resolve(&HostFacts::fake()).expect("valid").config;
    assert_eq!(resolved.kubelet.reserved_memory.len(), 2);
    let pod_security = stored.settings.value(&AdmissionSettings::pod_security);
    assert_eq!(
        pod_security,
        Some(&json!({"defaults": {"enforce": "baseline"}}))
    );

    // The image has written a `config.yaml` from it, which names the files of the machine config.
    let files = tempfile::tempdir().expect("a directory");
    let mut text = read("de2cc55b/config.yaml");
    for file in &stored.files {
        let path = files.path().join(file.path.file_name().expect("a name"));
        std::fs::write(&path, &file.content).expect("written");
        text = text.replace(&*file.path.to_string_lossy(), &path.to_string_lossy());
    }
    assert_eq!(Settings::parse_file(&text), Ok(stored.process_settings()));
}

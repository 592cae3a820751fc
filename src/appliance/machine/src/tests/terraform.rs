//! Tests of the terraform modules without terraform, as not all providers can be installed: all
//! references resolve, and the rendered machine configs are valid.

// Evaluates terraform modules far enough to render their machine configs.
mod evaluate;
// Parses a terraform module, and checks its declarations and references.
mod module;

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::MachineRole;
use evaluate::RenderedConfig;
use hcl::{Map, Value, value};
use module::Module;

fn terraform_directory(name: &str) -> PathBuf {
    let top = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../terraform");
    top.join(name).canonicalize().expect(name)
}

fn terraform_subdirectories(kind: &str) -> Vec<PathBuf> {
    let dirs = std::fs::read_dir(terraform_directory(kind)).expect("modules");
    let mut dirs: Vec<PathBuf> = dirs.map(|d| d.expect("a directory").path()).collect();
    dirs.sort();
    dirs
}

/// The variables of an example, as `kontiki machine init --terraform` and a user set them.
fn variables() -> Map<String, Value> {
    let pem = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
    let variables = value!({
        secrets = {
            api_certificate = (pem("CERTIFICATE"))
            api_key = (pem("PRIVATE KEY"))
            ca_certificate = (pem("CERTIFICATE"))
            ca_pin = (format!("sha256:{}", "ab".repeat(32)))
            master_api_certificate = (pem("CERTIFICATE"))
            master_api_key = (pem("PRIVATE KEY"))
            master_token = "123456.1234567890123456"
            worker_token = "true00.0123456789abcdef"
        }
        image = "image"
        release = "release"
        admins = ["198.51.100.7/32"]
    });
    variables.as_object().expect("an object").clone()
}

#[test]
fn all_references_resolve_and_all_declarations_are_used() {
    let (modules, examples) = (
        terraform_subdirectories("modules"),
        terraform_subdirectories("examples"),
    );
    assert!(modules.len() >= 7 && examples.len() >= 6);
    let problems: Vec<String> = modules
        .iter()
        .chain(&examples)
        .flat_map(|dir| Module::read(dir).problems())
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn the_machine_configs_of_the_examples_are_valid() {
    // Terraform itself evaluates the others, in `tests/vm`.
    for example in ["hetzner", "libvirt", "one-node", "openstack"] {
        let dir = terraform_directory(&format!("examples/{example}"));
        let rendered = evaluate::render_machine_configs(&dir, &variables());
        let configs: Vec<_> = rendered
            .iter()
            .map(|RenderedConfig { text, .. }| {
                crate::parse(text).unwrap_or_else(|e| panic!("{}:\n{e}\n{text}", dir.display()))
            })
            .collect();
        for config in &configs {
            assert!(!config.cluster.endpoints.is_empty());
            // User data is readable on the machine and must not contain the CA's key.
            assert_eq!(config.cluster.init, None, "{}", dir.display());
            // How the machine starts `kontiki`; the first argument is the subcommand.
            let launch = config.launch_spec();
            assert_eq!(launch.arguments[0], "join", "{}", dir.display());
        }
        let single_node = configs.iter().any(|c| c.role == MachineRole::MasterWorker);
        assert_eq!(single_node, dir.ends_with("one-node"));
    }
}

#[test]
fn the_config_variable_applies_to_all_machines() {
    let rendered =
        evaluate::render_machine_configs(&terraform_directory("examples/hetzner"), &variables());
    // Each machine has an address in the private network.
    let addresses: Vec<_> = rendered
        .iter()
        .map(|r| crate::parse(&r.text).expect("valid"))
        .map(|c| {
            assert!(c.registries.contains_key("docker.io"));
            c.node.address.expect("an address").to_string()
        })
        .collect();
    let want = [
        "10.0.0.10",
        "10.0.0.11",
        "10.0.0.12",
        "10.0.0.20",
        "10.0.0.21",
        "10.0.0.22",
    ];
    assert_eq!(addresses, want);
}

#[test]
fn the_firewalls_open_the_ports_that_the_documentation_names() {
    let page = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../docs/operate/node.md");
    let page = std::fs::read_to_string(page).expect("the page");
    let outputs = evaluate::outputs(&terraform_directory("modules/ports"), &Map::new());
    let rules = outputs["rules"].as_object().expect("rules");
    let ports = |r: &Value| r.as_object()?.get("ports")?.as_str().map(str::to_owned);
    let open: BTreeSet<String> = rules.values().filter_map(ports).collect();
    // Ports on loopback and on Service addresses need no firewall rule.
    let documented: BTreeSet<String> = page
        .lines()
        .filter(|l| !l.contains("loopback") && !l.contains("10.96.0.10 only"))
        .filter_map(|l| l.strip_prefix("| ")?.split([' ', '/']).next())
        .filter(|p| p.starts_with(|c: char| c.is_ascii_digit()))
        .map(str::to_owned)
        .collect();
    assert_eq!(open, documented);
}

#[test]
fn the_machine_api_is_open_to_administrators_only() {
    let ports = terraform_directory("modules/ports");
    let open_to = |module: &Module, admins: Value| -> Vec<String> {
        let variables = value!({
            api_clients = ["api"]
            admin_clients = (admins)
            service_clients = ["services"]
            network = "network"
        });
        let clients = &module.calls["ports"].arguments["clients"];
        let mut arguments = Map::new();
        arguments.insert(
            "clients".to_owned(),
            evaluate::with_variables(clients, variables),
        );
        let outputs = evaluate::outputs(&ports, &arguments);
        let rules = outputs["outside_by_range"].as_object().expect("rules");
        let ranges = rules.keys().filter_map(|k| k.strip_prefix("machine "));
        ranges.map(str::to_owned).collect()
    };
    for cloud in ["aws", "google", "hetzner", "openstack"] {
        let module = Module::read(&terraform_directory(&format!("modules/{cloud}")));
        let admins = Value::from(vec!["admins"]);
        assert_eq!(open_to(&module, admins), ["admins"], "{cloud}");
        let is_optional = module.variables["admin_clients"].is_some();
        if is_optional {
            assert_eq!(open_to(&module, Value::Null), ["api"], "{cloud}");
        }
    }
}

/// Templates of instance groups are exempt: they apply to new machines only.
#[test]
fn a_new_image_or_token_replaces_no_machine() {
    for dir in terraform_subdirectories("modules") {
        let text = std::fs::read_to_string(dir.join("main.tf")).expect("read");
        let body = hcl::parse(&text).expect("valid");
        for block in body.blocks().filter(|b| b.identifier() == "resource") {
            let text = hcl::format::to_string(block).expect("formatted");
            let (arguments, ignored) = text.split_once("ignore_changes").unwrap_or((&text, ""));
            let ignored = ignored
                .split("replace_triggered_by")
                .next()
                .expect("a part");
            let uses = arguments.lines().filter(|l| {
                l.ends_with("= var.image")
                    || l.contains("= local.image")
                    || l.contains(".user_data")
            });
            for line in uses.filter(|_| !block.labels[0].as_str().ends_with("_template")) {
                let name = line.split_whitespace().next().expect("a name");
                let is_ignored = ignored.contains(name)
                    || name == "image" && ignored.contains("initialize_params")
                    || name.contains("user-data") && ignored.contains("metadata");
                assert!(is_ignored, "{}: {text}", dir.display());
            }
        }
    }
}

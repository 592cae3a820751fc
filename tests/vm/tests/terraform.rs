//! Runs terraform on the modules whose providers conda-forge has.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use kontiki_config::{CloudSettings, NodeSettings, machine};
use kontiki_json::{Value, json};
use kontiki_machine::LaunchSpec;
use xtask::process::{Run, command};

// Applies the module for AWS to an emulator, and boots its machines.
mod long;

/// A copy of the modules, as terraform writes into their directories.
struct Modules {
    dir: tempfile::TempDir,
    tools: PathBuf,
}

impl Modules {
    fn copy() -> Result<Modules> {
        let dir = tempfile::tempdir()?;
        let source = xtask::repository().join("terraform/.");
        command("cp", "-r").args([&source, dir.path()]).run()?;
        let tools = xtask::artefacts::terraform()?;
        Ok(Modules { dir, tools })
    }

    /// A command in the directory of a module. `namespace` is the file of a network namespace.
    fn terraform(&self, namespace: &str, module: &str, arguments: &str) -> Command {
        let mut terraform = command("nsenter", &format!("--net={namespace}"));
        terraform
            .arg(self.tools.join("bin/terraform"))
            .args(arguments.split_whitespace())
            .arg("-no-color");
        terraform
            .current_dir(self.path(module))
            .env("CHECKPOINT_DISABLE", "1")
            .env("TF_CLI_CONFIG_FILE", "/dev/null")
            .env(
                "TF_CLI_ARGS_init",
                format!("-plugin-dir={}", self.tools.join("plugins").display()),
            );
        terraform
    }

    /// The outputs of a module that has no providers.
    fn outputs(&self, module: &str, variables: &Value) -> Result<Value> {
        let lan = kontiki_vm::node_vm::Lan::new();
        let run = |arguments| {
            self.terraform(&lan.namespace().path(), module, arguments)
                .read()
        };
        std::fs::write(
            self.path(module).join("terraform.tfvars.json"),
            variables.to_string(),
        )?;
        run("apply -auto-approve -input=false")?;
        Ok(run("output -json")?.parse()?)
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }
}

#[test]
fn the_modules_are_formatted_and_valid_and_pass_their_tests() -> Result<()> {
    let (modules, lan) = (Modules::copy()?, kontiki_vm::node_vm::Lan::new());
    let run = |module: &str, arguments| {
        modules
            .terraform(&lan.namespace().path(), module, arguments)
            .run()
    };
    run(".", "fmt -check -diff -recursive")?;
    for cloud in ["aws", "google"] {
        for (kind, check) in [("examples", "validate"), ("modules", "test")] {
            modules
                .terraform(&lan.namespace().path(), &format!("{kind}/{cloud}"), "init")
                .read()?;
            run(&format!("{kind}/{cloud}"), check)?;
        }
    }
    Ok(())
}

#[test]
fn the_machine_config_is_valid_and_has_the_settings_of_the_module_and_of_the_user() -> Result<()> {
    let pem = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
    let (certificate, key) = (pem("CERTIFICATE"), pem("PRIVATE KEY"));
    let mut variables = json!({
        "endpoints": ["192.0.2.10:6443"],
        "secrets": {
            "ca_certificate": certificate, "ca_pin": format!("sha256:{}", "ab".repeat(32)),
            "api_certificate": certificate, "api_key": key,
            "master_api_certificate": certificate, "master_api_key": key,
            // YAML reads them as a number and a boolean unless they have quotes.
            "master_token": "123456.1234567890123456", "worker_token": "true00.0123456789abcdef",
        },
        "node": {"ip": "10.0.0.10"},
        "settings": {"cloud": {"name": "hetzner"}, "backups": {}},
        "config": {"cloud": {"providerID": "own"}, "registries": {"docker.io": {}}},
    });
    let modules = Modules::copy()?;
    for role in ["master", "worker"] {
        variables["role"] = role.into();
        let outputs = modules.outputs("modules/machine", &variables)?;
        let config = machine::parse(outputs["user_data"]["value"].as_str().unwrap_or_default())?;
        // User data is readable on the machine and must not contain the CA's key.
        assert_eq!(config.cluster.init, None);
        assert_eq!(LaunchSpec::of(&config).arguments[0], "join");
        assert!(config.registries.contains_key("docker.io"));
        let set = Vec::from_iter(
            config
                .settings
                .iter()
                .map(|(setting, _)| setting.to_string()),
        );
        let want = [
            *NodeSettings::ip,
            *CloudSettings::name,
            *CloudSettings::provider_id,
        ];
        assert_eq!(set, want.map(|setting| setting.to_string()));
    }
    Ok(())
}

#[test]
fn the_firewalls_open_the_ports_that_the_documentation_names() -> Result<()> {
    let clients = json!({"clients": {"api": ["a"], "admins": ["b"], "services": ["c"]}});
    let outputs = Modules::copy()?.outputs("modules/ports", &clients)?;
    let rules = &outputs["rules"]["value"];
    assert_eq!(rules["machine"]["ranges"], json!(["b"]));
    let rules = rules.as_object().into_iter().flatten();
    let open: BTreeSet<&str> = rules
        .filter_map(|(_, rule)| rule["ports"].as_str())
        .collect();
    let page = std::fs::read_to_string(xtask::repository().join("docs/operate/node.md"))?;
    // Ports on loopback and on Service addresses need no firewall rule.
    let documented: BTreeSet<&str> = page
        .lines()
        .filter(|l| !l.contains("loopback") && !l.contains("10.96.0.10 only"))
        .filter_map(|l| l.strip_prefix("| ")?.split([' ', '/']).next())
        .filter(|p| p.starts_with(|c: char| c.is_ascii_digit()))
        .collect();
    assert_eq!(open, documented);
    Ok(())
}

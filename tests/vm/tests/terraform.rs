//! Runs terraform on the modules. Only `init` runs outside of a network namespace.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kontiki_config::{CloudSettings, NodeSettings, machine};
use kontiki_json::{Value, json};
use kontiki_machine::LaunchSpec;
use xtask::process::{Run, command};

// Applies the module for AWS to an emulator, and boots its machines.
mod aws;
mod libvirt;
// Plans the modules on the state of earlier versions.
mod moved;
mod noise;
mod refusals;

/// Where `terraform init` finds providers.
#[derive(Clone, Copy)]
enum Providers {
    /// Those of AWS and Google Cloud, which come with terraform.
    Conda,
    /// The registry, or the mirror in the user's configuration of terraform.
    Registry,
}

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
            .env("CHECKPOINT_DISABLE", "1");
        terraform
    }

    fn init(&self, module: &str, providers: Providers) -> Result<()> {
        let mut init = self.terraform("/proc/self/ns/net", module, "init");
        match providers {
            Providers::Conda => init.arg("-plugin-dir").arg(self.tools.join("plugins")),
            Providers::Registry => {
                // Tests that run at the same time cannot share a cache.
                let name = module.rsplit('/').next().unwrap_or_default();
                let cache = xtask::cache_dir(&format!("terraform-providers/{name}"))?;
                // Without a lock file, terraform would download the provider all the same.
                init.env("TF_PLUGIN_CACHE_DIR", cache)
                    .env("TF_PLUGIN_CACHE_MAY_BREAK_DEPENDENCY_LOCK_FILE", "1")
            }
        };
        init.read().map(drop)
    }

    /// Validates an example, and runs the tests of the module of the same name, if there is one.
    fn check(&self, name: &str, providers: Providers) -> Result<()> {
        let lan = kontiki_vm::node_vm::Lan::new();
        let run = |dir: &str, arguments| {
            self.init(dir, providers)?;
            self.terraform(&lan.namespace().path(), dir, arguments)
                .read()
        };
        run(&format!("examples/{name}"), "validate")?;
        let module = format!("modules/{name}");
        if !self.path(&module).exists() {
            return Ok(());
        }
        let mut configs = BTreeSet::new();
        // The error of a failed test would have all states and schemas.
        let events = run(&module, "test -json -verbose").or_else(|_| run(&module, "test"))?;
        for event in events.lines() {
            collect_machine_configs(&serde_json::from_str(event)?, &mut configs);
        }
        ensure!(!configs.is_empty(), "{module} has no tests");
        for config in configs {
            let parsed = machine::parse(&with_valid_secrets(&config));
            parsed.with_context(|| format!("{module} writes\n{config}"))?;
        }
        Ok(())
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
        self.init(module, Providers::Conda)?;
        run("apply -auto-approve -input=false")?;
        Ok(run("output -json")?.parse()?)
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn collect_machine_configs(value: &Value, found: &mut BTreeSet<String>) {
    let is_config = |text: &&str| text.contains("\n\"kind\": \"MachineConfig\"\n");
    found.extend(value.as_str().filter(is_config).map(str::to_owned));
    let fields = value.as_object().into_iter().flatten();
    let items = value.as_array().into_iter().flatten();
    for child in fields.map(|(_, field)| field).chain(items) {
        collect_machine_configs(child, found);
    }
}

/// Replaces the placeholders in the variables of the modules' tests.
fn with_valid_secrets(config: &str) -> String {
    let token = "abcdef.0123456789abcdef".to_owned();
    let secrets = [
        ("certificate", pem("CERTIFICATE")),
        ("key", pem("PRIVATE KEY")),
        ("pin", format!("sha256:{}", "ab".repeat(32))),
        ("first", token.clone()),
        ("second", token),
    ];
    secrets
        .iter()
        .fold(config.to_owned(), |text, (placeholder, secret)| {
            text.replace(&format!(": {placeholder:?}\n"), &format!(": {secret:?}\n"))
        })
}

fn pem(label: &str) -> String {
    format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n")
}

#[test]
fn the_modules_are_formatted_and_valid_and_pass_their_tests() -> Result<()> {
    let modules = Modules::copy()?;
    let format = "fmt -check -diff -recursive";
    modules.terraform("/proc/self/ns/net", ".", format).run()?;
    let unused = "--only=terraform_unused_declarations --call-module-type=none --no-color";
    for dir in ["modules", "examples"].map(|kind| std::fs::read_dir(modules.path(kind))) {
        for module in dir?.flatten().filter(|entry| entry.path().is_dir()) {
            let mut tflint = Command::new(modules.tools.join("bin/tflint"));
            tflint
                .args(unused.split(' '))
                .current_dir(module.path())
                .run()?;
        }
    }
    for module in ["modules/fixed", "modules/lan"] {
        modules.init(module, Providers::Conda)?;
        (modules.terraform("/proc/self/ns/net", module, "test")).run()?;
    }
    modules.check("aws", Providers::Conda)?;
    modules.check("google", Providers::Conda)
}

#[test]
fn all_modules_are_valid_and_pass_their_tests_with_their_published_providers() -> Result<()> {
    let modules = Modules::copy()?;
    for example in std::fs::read_dir(modules.path("examples"))? {
        modules.check(&example?.file_name().to_string_lossy(), Providers::Registry)?;
    }
    Ok(())
}

#[test]
fn the_machine_config_is_valid_and_has_the_settings_of_the_module_and_of_the_user() -> Result<()> {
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
        "settings": {"node": {"ip": "10.0.0.10"}, "cloud": {"name": "hetzner"}, "backups": {}},
        "config": {
            "cloud": {"providerID": "own"}, "registries": {"docker.io": {}},
            "addons": {"shop": "kind: Namespace"},
        },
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
        assert_eq!(config.addons.contains_key("shop"), role == "master");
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
    let clients =
        json!({"clients": {"api": ["a"], "admins": ["b"], "ingress": ["c"], "node_ports": ["d"]}});
    let outputs = Modules::copy()?.outputs("modules/ports", &clients)?;
    let rules = &outputs["rules"]["value"];
    assert_eq!(rules["machine"]["ranges"], json!(["b"]));
    let rules = rules.as_object().into_iter().flatten();
    let open: BTreeSet<&str> = rules
        .filter_map(|(_, rule)| rule["ports"].as_str())
        .collect();
    let page = std::fs::read_to_string(xtask::repository().join("docs/install/requirements.md"))?;
    // Ports on loopback need no firewall rule.
    let documented: BTreeSet<&str> = page
        .lines()
        .filter(|l| !l.contains("loopback"))
        .filter_map(|l| l.strip_prefix("| ")?.split([' ', '/']).next())
        .filter(|p| p.starts_with(|c: char| c.is_ascii_digit()))
        .collect();
    assert_eq!(open, documented);
    Ok(())
}

//! Reads the configuration of a container runtime that is a service of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_machine::launch::FileSpec;
use serde::Deserialize;

use super::unit::Unit;
use super::{OldRuntime, Root};
use crate::finding::{Findings, Outcome, names};
use crate::options::Options;

const CONFIG_FILE: &str = "/etc/containerd/config.toml";
const DEFAULT_HOSTS_DIR: &str = "/etc/containerd/certs.d";
pub(crate) const UNIT: &str = "containerd.service";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Config {
    root: Option<PathBuf>,
    plugins: BTreeMap<String, toml::Table>,
}

/// The parts of the CRI plugin's section. Version 3 of the file divides them among two.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CriPlugin {
    registry: Registry,
    containerd: Runtimes,
    cni: Cni,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Registry {
    config_path: String,
    mirrors: toml::Table,
    configs: toml::Table,
    auths: toml::Table,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Runtimes {
    default_runtime_name: String,
    runtimes: toml::Table,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cni {
    bin_dir: String,
    conf_dir: String,
}

/// What is read of the runtime at a socket.
pub(super) struct HostRuntime<'a> {
    pub(super) root: &'a Root,
    pub(super) config_dir: &'a Path,
    pub(super) options: &'a mut Options,
    pub(super) files: &'a mut Vec<FileSpec>,
    pub(super) findings: &'a mut Findings,
}

impl HostRuntime<'_> {
    pub(super) fn read(mut self, endpoint: &str) -> Result<OldRuntime> {
        let socket = PathBuf::from(endpoint.trim_start_matches("unix://"));
        let root_dir = if socket.ends_with("containerd.sock") {
            Some(self.read_containerd()?)
        } else {
            let text = format!(
                "Kontiki runs containerd in place of {endpoint}, and pulls all images again"
            );
            self.findings.add_loss("runtime", text);
            None
        };
        Ok(OldRuntime {
            socket,
            root_dir,
            command: Vec::new(),
            program_dirs: Vec::new(),
        })
    }

    fn read_containerd(&mut self) -> Result<PathBuf> {
        let text = self.root.text_if_exists(CONFIG_FILE)?.unwrap_or_default();
        let config: Config = toml::from_str(&text).context(CONFIG_FILE)?;
        let mut hosts_dir = String::from(DEFAULT_HOSTS_DIR);
        for (_, section) in config
            .plugins
            .into_iter()
            .filter(|(id, _)| id.contains("cri"))
        {
            let plugin: CriPlugin = section.try_into().context(CONFIG_FILE)?;
            self.read_plugin(&plugin);
            let first = plugin.registry.config_path.split(':').next();
            hosts_dir = first
                .filter(|dir| !dir.is_empty())
                .map_or(hosts_dir, Into::into);
        }
        let registries = self.config_dir.join("registries");
        let hosts = self.root.copies(hosts_dir.as_ref(), &registries)?;
        if !hosts.is_empty() {
            let text = format!("{hosts_dir}, to {}", registries.display());
            self.findings.add(Outcome::CarriedOver, "registries", text);
        }
        self.files.extend(hosts);
        if let Some(unit) = Unit::read(self.root, UNIT)? {
            unit.carry_proxy_over(self.files, self.findings);
        }
        let root_dir = config.root.unwrap_or("/var/lib/containerd".into());
        Ok(self.root.path(root_dir))
    }

    fn read_plugin(&mut self, plugin: &CriPlugin) {
        let registry = &plugin.registry;
        let inline = [&registry.mirrors, &registry.configs, &registry.auths];
        let inline = Vec::from_iter(inline.into_iter().flat_map(toml::Table::keys));
        if !inline.is_empty() {
            let text = format!(
                "{CONFIG_FILE} has mirrors or logins for {}; write them to {}",
                names(inline),
                self.config_dir.join("registries").display()
            );
            self.findings.add_loss("containerd/registry", text);
        }
        for name in plugin.containerd.runtimes.keys().filter(|n| *n != "runc") {
            let text = "Kontiki finds the usual runtimes in the PATH, without the options of \
                        containerd's file; name others in runtime.handlers";
            (self.findings).add(Outcome::Changes, format!("runtime {name}"), text);
        }
        for (name, value) in [
            (
                "default_runtime_name",
                &plugin.containerd.default_runtime_name,
            ),
            ("bin_dir", &plugin.cni.bin_dir),
            ("conf_dir", &plugin.cni.conf_dir),
        ] {
            let is_default = ["", "runc", "/opt/cni/bin", "/etc/cni/net.d"].contains(&&**value);
            if !is_default {
                self.options.push("containerd", name, value);
            }
        }
    }
}

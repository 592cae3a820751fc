//! Reads a machine that runs k3s: its service, its configuration files and its data directory.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_json::Value;
use kontiki_schema::yaml;

use super::containerd::HostRuntime;
use super::unit::{self, Unit};
use super::{
    ControlPlane, Distribution, EtcdAccess, OldInstallation, OldMachine, OldRuntime, Root,
    further_api_names, k3s_manifests, k3s_registries, node_name, secret_file,
};
use crate::finding::{Findings, Outcome};
use crate::options::{
    API_SERVER, CONTROLLER_MANAGER, ETCD, K3S, KUBELET, Options, SCHEDULER, flag_text,
};

const CONFIG_FILE: &str = "/etc/rancher/k3s/config.yaml";
const SOCKET: &str = "/run/k3s/containerd/containerd.sock";
/// Other names of flags, and of variables without their prefix.
const ALIASES: [(&str, &str); 11] = [
    ("c", "config"),
    ("config-file", "config"),
    ("d", "data-dir"),
    ("i", "node-ip"),
    ("kube-controller-arg", "kube-controller-manager-arg"),
    ("kubeconfig-mode", "write-kubeconfig-mode"),
    ("kubeconfig-output", "write-kubeconfig"),
    ("o", "write-kubeconfig"),
    ("s", "server"),
    ("t", "token"),
    ("url", "server"),
];
/// The flags that pass arguments to components.
const COMPONENT_FLAGS: [(&str, &str); 6] = [
    ("etcd-arg", ETCD),
    ("kube-apiserver-arg", API_SERVER),
    ("kube-controller-manager-arg", CONTROLLER_MANAGER),
    ("kube-proxy-arg", "kube-proxy"),
    ("kube-scheduler-arg", SCHEDULER),
    ("kubelet-arg", KUBELET),
];

/// The service that runs `k3s server` or `k3s agent`. Its name begins with `k3s`.
pub(super) fn find_unit(root: &Root) -> Result<Option<Unit>> {
    for dir in unit::DIRS {
        let entries = std::fs::read_dir(root.path(dir)).into_iter().flatten();
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut names = Vec::from_iter(names);
        names.retain(|name| name.starts_with("k3s") && name.ends_with(".service"));
        names.sort();
        for name in names {
            let unit = Unit::read(root, &name)?;
            if let Some(unit) = unit.filter(|unit| subcommand_index(unit).is_some()) {
                return Ok(Some(unit));
            }
        }
    }
    Ok(None)
}

fn subcommand_index(unit: &Unit) -> Option<usize> {
    let is_subcommand = |word: &String| word == "server" || word == "agent";
    unit.command.iter().position(is_subcommand)
}

/// Adds the options of a configuration file. Each replaces those of earlier files, unless its name
/// ends with `+`.
fn push_file(options: &mut Options, text: &str) -> Result<()> {
    let document = yaml::parse(text.as_bytes())?;
    for (key, value) in document.as_object().into_iter().flatten() {
        let name = key.trim_end_matches('+');
        if name == key.as_str() {
            options.take(K3S, name);
        }
        match value {
            Value::Array(items) => {
                (items.iter()).for_each(|v| options.push(K3S, name, &flag_text(v)));
            }
            value => options.push(K3S, name, &flag_text(value)),
        }
    }
    Ok(())
}

/// The environment, then the files, and then the arguments, as each overrides the earlier ones.
fn read_options(root: &Root, unit: &Unit) -> Result<Options> {
    let mut options = Options::new(&root.0);
    for (variable, value) in &unit.environment {
        if let Some(name) = variable.strip_prefix("K3S_") {
            options.push(K3S, &name.to_lowercase().replace('_', "-"), value);
        }
    }
    let mut arguments = Options::new(&root.0);
    let start = subcommand_index(unit).unwrap_or_default() + 1;
    arguments.push_arguments(K3S, &unit.command[start..]);
    options.rename(K3S, &ALIASES);
    arguments.rename(K3S, &ALIASES);
    let file = options
        .last(K3S, "config")
        .or(arguments.last(K3S, "config"));
    let file = PathBuf::from(file.unwrap_or(CONFIG_FILE));
    let dir = file.with_added_extension("d");
    let mut further = root.files_in(&dir)?;
    further.retain(|name| name.extension().is_some_and(|x| x == "yaml" || x == "yml"));
    for file in [file]
        .into_iter()
        .chain(further.iter().map(|n| dir.join(n)))
    {
        let text = root.text_if_exists(&file)?.unwrap_or_default();
        push_file(&mut options, &text).with_context(|| file.display().to_string())?;
    }
    options.rename(K3S, &ALIASES);
    options.extend(arguments);
    for (flag, component) in COMPONENT_FLAGS {
        for argument in options.take(K3S, flag) {
            let argument = format!("--{}", argument.trim_start_matches('-'));
            options.push_arguments(component, &[argument]);
        }
    }
    Ok(options)
}

pub(super) fn read(root: &Root, unit: &Unit, config_dir: &Path) -> Result<OldInstallation> {
    let mut options = read_options(root, unit)?;
    let mut findings = Findings::default();
    let mut files = Vec::new();
    let data_dir = PathBuf::from(
        options
            .last(K3S, "data-dir")
            .unwrap_or("/var/lib/rancher/k3s"),
    );
    let agent_dir = data_dir.join("agent");
    read_kubelet_files(root, &agent_dir, &mut options)?;
    unit.carry_proxy_over(&mut files, &mut findings);

    let registries = options.last(K3S, "private-registry");
    let registries = Path::new(registries.unwrap_or("/etc/rancher/k3s/registries.yaml"));
    files.extend(k3s_registries::translate(
        root,
        registries,
        config_dir,
        &mut findings,
    )?);
    let static_pods = config_dir.join("static-pods");
    let old_static_pods = agent_dir.join("pod-manifests");
    for name in root.files_in(&old_static_pods)? {
        let copy = secret_file(
            static_pods.join(&name),
            root.text(old_static_pods.join(name))?,
        );
        findings.add(Outcome::KeepsRunning, "static pod", copy.path.display());
        files.push(copy);
    }
    let is_server = subcommand_index(unit).is_some_and(|at| unit.command[at] == "server");
    if is_server {
        let manifests = k3s_manifests::Manifests {
            root,
            dir: data_dir.join("server/manifests"),
            disabled: options.list(K3S, "disable"),
        };
        files.extend(manifests.translate(config_dir, &mut findings)?);
    }

    let runtime = match options
        .last(K3S, "container-runtime-endpoint")
        .map(str::to_owned)
    {
        Some(endpoint) => HostRuntime {
            root,
            config_dir,
            options: &mut options,
            files: &mut files,
            findings: &mut findings,
        }
        .read(&endpoint)?,
        None => embedded_containerd(root, &data_dir, &mut findings)?,
    };
    let control_plane =
        is_server.then(|| control_plane(root, &data_dir, &mut options, &mut findings));
    let certificate = root.text_if_exists(agent_dir.join("client-kubelet.crt"))?;
    let certificate = certificate.filter(|_| !options.is_set(K3S, "disable-agent"));
    let machine = OldMachine {
        distribution: Distribution::K3s,
        unit: unit.name.clone(),
        node_name: certificate.as_deref().map(node_name).transpose()?,
        control_plane: control_plane.transpose()?,
        server: options.last(K3S, "server").unwrap_or_default().to_owned(),
        node_kubeconfig: root.path(agent_dir.join("kubelet.kubeconfig")),
        kubelet_dir: root.path(
            options
                .last(KUBELET, "root-dir")
                .unwrap_or("/var/lib/kubelet"),
        ),
        runtime,
        has_embedded_network: root
            .path(agent_dir.join("etc/flannel/net-conf.json"))
            .exists()
            && options.last(K3S, "flannel-backend") != Some("none"),
    };
    Ok(OldInstallation {
        machine,
        options,
        files,
        findings,
    })
}

/// Adds the administrator's KubeletConfigurations, below the kubelet's flags.
fn read_kubelet_files(root: &Root, agent_dir: &Path, options: &mut Options) -> Result<()> {
    let named = options.last(KUBELET, "config").map(PathBuf::from);
    let dir = agent_dir.join("etc/kubelet.conf.d");
    let mut drop_ins = root.files_below(&dir)?;
    // k3s writes this one from its own flags.
    drop_ins.retain(|name| name != Path::new("00-k3s-defaults.conf"));
    drop_ins.retain(|name| name.extension().is_some_and(|ending| ending == "conf"));
    let mut all = Options::new(&root.0);
    for file in named
        .into_iter()
        .chain(drop_ins.iter().map(|n| dir.join(n)))
    {
        let document = yaml::parse(root.text(&file)?.as_bytes());
        all.push_configuration(
            KUBELET,
            "",
            &document.with_context(|| file.display().to_string())?,
        );
    }
    all.extend(std::mem::replace(options, Options::new(&root.0)));
    *options = all;
    Ok(())
}

fn embedded_containerd(
    root: &Root,
    data_dir: &Path,
    findings: &mut Findings,
) -> Result<OldRuntime> {
    let config_dir = data_dir.join("agent/etc/containerd");
    for name in root.files_below(&config_dir)? {
        if name.extension().is_some_and(|ending| ending == "tmpl") {
            let file = config_dir.join(name);
            let text = format!(
                "Kontiki configures containerd itself, without {}",
                file.display()
            );
            findings.add_loss("containerd/template", text);
        }
    }
    let programs = root.path(data_dir.join("data/current/bin"));
    let root_dir = root.path(data_dir.join("agent/containerd"));
    let command = [
        programs.join("containerd"),
        "--config".into(),
        root.path(config_dir.join("config.toml")),
        "--address".into(),
        SOCKET.into(),
        "--state".into(),
        Path::new(SOCKET).with_file_name(""),
        "--root".into(),
        root_dir.clone(),
    ];
    Ok(OldRuntime {
        socket: SOCKET.into(),
        root_dir: Some(root_dir),
        command: command.into(),
        program_dirs: vec![programs.join("aux"), programs],
    })
}

fn control_plane(
    root: &Root,
    data_dir: &Path,
    options: &mut Options,
    findings: &mut Findings,
) -> Result<ControlPlane> {
    let dir = root.path(data_dir.join("server"));
    let tls = |name: &str| dir.join("tls").join(name);
    let endpoint = options.last(K3S, "datastore-endpoint").map(str::to_owned);
    let (store, etcd) = match endpoint.as_deref().filter(|url| !url.is_empty()) {
        Some(url) if url.starts_with("http") => (None, external_etcd(root, options, url)),
        Some(url) => match url.strip_prefix("sqlite://") {
            Some(file) => (file.split('?').next().map(|file| root.path(file)), None),
            None => {
                let text = "only etcd and SQLite can be imported; move the cluster with Velero";
                findings.add(Outcome::Blocks, "k3s/datastore-endpoint", text);
                (None, None)
            }
        },
        None if dir.join("db/etcd/member").exists() => {
            let access = EtcdAccess {
                url: "https://127.0.0.1:2379".into(),
                ca_file: tls("etcd/server-ca.crt"),
                cert_file: tls("etcd/client.crt"),
                key_file: tls("etcd/client.key"),
            };
            (Some(dir.join("db/etcd")), Some(access))
        }
        None => (Some(dir.join("db/state.db")), None),
    };
    let keys = root.text(data_dir.join("server/tls/service.key"))?;
    if super::pem_blocks(&keys).count() > 1 {
        let text = "service.key has earlier keys, whose tokens are no longer accepted";
        findings.add_loss("k3s/service.key", text);
    }
    let certificate = root.text(data_dir.join("server/tls/serving-kube-apiserver.crt"))?;
    for name in further_api_names(&certificate)? {
        options.push(K3S, "tls-san", &name);
    }
    let encryption = options.last(API_SERVER, "encryption-provider-config");
    let encryption = encryption.map_or(dir.join("cred/encryption-config.json"), |f| root.path(f));
    let port = options.last(K3S, "https-listen-port").unwrap_or("6443");
    Ok(ControlPlane {
        admin_kubeconfig: dir.join("cred/admin.kubeconfig"),
        port: port.parse().context("https-listen-port of k3s")?,
        server_ca: ["server-ca.crt", "server-ca.key"].map(tls),
        client_ca: ["client-ca.crt", "client-ca.key"].map(tls),
        service_account_key: tls("service.key"),
        encryption: encryption.exists().then_some(encryption),
        store,
        etcd,
    })
}

fn external_etcd(root: &Root, options: &Options, urls: &str) -> Option<EtcdAccess> {
    let file = |flag| options.last(K3S, flag).map(|path| root.path(path));
    Some(EtcdAccess {
        url: urls.split(',').next()?.to_owned(),
        ca_file: file("datastore-cafile")?,
        cert_file: file("datastore-certfile")?,
        key_file: file("datastore-keyfile")?,
    })
}

//! Reads a machine that kubeadm has set up: the kubelet's service and configuration, and the static
//! pods of the control plane.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_api::{ObjectMeta, view};
use kontiki_client::Kubeconfig;
use kontiki_schema::yaml;

use super::containerd::HostRuntime;
use super::unit::Unit;
use super::{
    ControlPlane, Distribution, EtcdAccess, OldInstallation, OldMachine, Root, further_api_names,
    node_name, secret_file,
};
use crate::finding::{Findings, Outcome};
use crate::options::{API_SERVER, CONTROLLER_MANAGER, ETCD, KUBELET, Options, SCHEDULER};

const UNIT: &str = "kubelet.service";
const KUBELET_KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";
const KUBELET_DIR: &str = "/var/lib/kubelet";
const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";

#[view(of = core_v1::Pod)]
struct StaticPod {
    metadata: ObjectMeta,
    spec: PodSpec,
}

#[view(of = core_v1::PodSpec)]
struct PodSpec {
    containers: Vec<Container>,
    volumes: Vec<Volume>,
}

#[view(of = core_v1::Container)]
struct Container {
    command: Vec<String>,
    args: Vec<String>,
    volume_mounts: Vec<VolumeMount>,
}

#[view(of = core_v1::VolumeMount)]
struct VolumeMount {
    name: String,
    mount_path: String,
}

#[view(of = core_v1::Volume)]
struct Volume {
    name: String,
    host_path: HostPath,
}

#[view(of = core_v1::HostPathVolumeSource)]
struct HostPath {
    path: String,
}

impl PodSpec {
    /// A flag whose value is a path in the container, with the path on the host.
    fn on_host(&self, mounts: &[VolumeMount], argument: &str) -> Option<String> {
        let (flag, path) = argument.split_once("=/")?;
        let path = Path::new("/").join(path);
        let mounts = mounts.iter().filter(|m| path.starts_with(&m.mount_path));
        let mount = mounts.max_by_key(|mount| mount.mount_path.len())?;
        let volume = self.volumes.iter().find(|v| v.name == mount.name)?;
        let inner = path.strip_prefix(&mount.mount_path).ok()?;
        let parts = Path::new(&volume.host_path.path).iter().chain(inner);
        Some(format!("{flag}={}", PathBuf::from_iter(parts).display()))
    }

    /// The arguments of the first container.
    fn arguments(&self) -> Vec<String> {
        let Some(container) = self.containers.first() else {
            return Vec::new();
        };
        let all = container.command.iter().chain(&container.args).skip(1);
        all.map(|word| (self.on_host(&container.volume_mounts, word)).unwrap_or(word.clone()))
            .collect()
    }
}

pub(super) fn is_installed(root: &Root) -> bool {
    root.path(KUBELET_KUBECONFIG).exists()
}

pub(super) fn read(root: &Root, config_dir: &Path) -> Result<OldInstallation> {
    let mut options = Options::new(&root.0);
    let mut findings = Findings::default();
    let mut files = Vec::new();
    let unit = Unit::read(root, UNIT)?.unwrap_or_default();
    let mut flags = Options::new(&root.0);
    flags.push_arguments(KUBELET, unit.command.get(1..).unwrap_or_default());
    let default_file = format!("{KUBELET_DIR}/config.yaml");
    let file = flags.last(KUBELET, "config").unwrap_or(&default_file);
    let configuration = yaml::parse(root.text(file)?.as_bytes()).context(file.to_owned())?;
    options.push_configuration(KUBELET, "", &configuration);
    options.extend(flags);

    let manifests = options.last(KUBELET, "pod-manifest-path");
    let manifests = PathBuf::from(manifests.unwrap_or(MANIFESTS_DIR));
    let mut component_files = BTreeMap::new();
    for name in root.files_in(&manifests)? {
        let path = manifests.join(&name);
        let pod = yaml::decode_leniently::<StaticPod>(&root.text(&path)?);
        let pod = pod.with_context(|| format!("{} is no Pod; move it away", path.display()))?;
        let mut components = [API_SERVER, CONTROLLER_MANAGER, SCHEDULER, ETCD].into_iter();
        if let Some(component) = components.find(|component| pod.metadata.name == *component) {
            // The kubelet reads files with any ending.
            if let Some(first) = component_files.insert(component, path.clone()) {
                let [first, second] = [first.display(), path.display()];
                bail!("{first} and {second} both define {component}; move the unused one away");
            }
            options.push_arguments(component, &pod.spec.arguments());
        } else {
            let copy = config_dir.join("static-pods").join(&name);
            let text = format!("{}, to {}", path.display(), copy.display());
            findings.add(Outcome::KeepsRunning, "static pod", text);
            files.push(secret_file(copy, root.text(&path)?));
        }
    }

    let endpoint = options.last(KUBELET, "container-runtime-endpoint");
    let endpoint = endpoint
        .unwrap_or("/run/containerd/containerd.sock")
        .to_owned();
    let runtime = HostRuntime {
        root,
        config_dir,
        options: &mut options,
        files: &mut files,
        findings: &mut findings,
    };
    let runtime = runtime.read(&endpoint)?;
    let has_api = options.last(API_SERVER, "etcd-servers").is_some();
    let control_plane = has_api.then(|| control_plane(root, &mut options));
    let node_kubeconfig = root.path(KUBELET_KUBECONFIG);
    // In a copy of the files, the path of the certificate leads elsewhere.
    let access = (root.0 == Path::new("/")).then(|| Kubeconfig::read(&node_kubeconfig));
    let (server, identity) = access.transpose()?.map(|a| (a.server, a.identity)).unzip();
    let name = identity.flatten().map(|id| node_name(&id.cert_pem));
    let machine = OldMachine {
        distribution: Distribution::Kubeadm,
        unit: UNIT.to_owned(),
        node_name: name.transpose()?,
        control_plane: control_plane.transpose()?,
        server: server.unwrap_or_default(),
        node_kubeconfig,
        kubelet_dir: root.path(options.last(KUBELET, "root-dir").unwrap_or(KUBELET_DIR)),
        runtime,
        has_embedded_network: false,
    };
    Ok(OldInstallation {
        machine,
        options,
        files,
        findings,
    })
}

fn control_plane(root: &Root, options: &mut Options) -> Result<ControlPlane> {
    let path = |component, flag| options.last(component, flag).map(|path| root.path(path));
    let required = |component, flag| {
        path(component, flag).with_context(|| {
            format!("{component} has no --{flag}; Kontiki needs the keys of the cluster")
        })
    };
    let ca = [
        required(CONTROLLER_MANAGER, "cluster-signing-cert-file")?,
        required(CONTROLLER_MANAGER, "cluster-signing-key-file")?,
    ];
    let etcd = || {
        let urls = options.last(API_SERVER, "etcd-servers")?;
        Some(EtcdAccess {
            url: urls.split(',').next()?.to_owned(),
            ca_file: path(API_SERVER, "etcd-cafile")?,
            cert_file: path(API_SERVER, "etcd-certfile")?,
            key_file: path(API_SERVER, "etcd-keyfile")?,
        })
    };
    let port = options.last(API_SERVER, "secure-port").unwrap_or("6443");
    let plane = ControlPlane {
        admin_kubeconfig: root.path("/etc/kubernetes/admin.conf"),
        port: port.parse().context("--secure-port of kube-apiserver")?,
        server_ca: ca.clone(),
        client_ca: ca,
        service_account_key: required(API_SERVER, "service-account-signing-key-file")?,
        encryption: path(API_SERVER, "encryption-provider-config"),
        store: path(ETCD, "data-dir"),
        etcd: etcd(),
    };
    let certificate = options.last(API_SERVER, "tls-cert-file");
    let certificate = certificate.map(|path| root.text(path)).transpose()?;
    let api_names = certificate.as_deref().map(further_api_names).transpose()?;
    for name in api_names.unwrap_or_default() {
        options.push("kubeadm", "certSANs", &name);
    }
    Ok(plane)
}

//! [`UpstreamWorker`]: upstream's kubelet and kube-proxy, over the same containerd as Kontiki,
//! with its own shim, runc and the standard CNI plugins.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_base::DualStack;
use kontiki_config::{Layers, NetworkSettings};
use kontiki_containerd::config::{HostRestrictions, containerd_toml};
use kontiki_containerd::{ContainerdConfig, images};
use kontiki_host::cgroups::{CgroupLimits, Cgroups, KernelCgroups};
use kontiki_json::json;
use kontiki_network::cni::{self, CniConfig};
use kontiki_tests::host::TEST_HOST_IP;
use kontiki_tests::process::{self, KillOnDrop};
use kontiki_tests::wait;

const DEADLINE: Duration = Duration::from_secs(30);
/// Runs in namespaces of its own for mounts and processes, so that the kubelet changes neither the
/// files nor the kernel settings of the machine, and everything ends with it.
const SCRIPT: &str = r#"
for dir in /run /var/lib /var/log; do mount -t tmpfs tmpfs $dir; done
for name in kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes \
  vm/overcommit_memory vm/panic_on_oom; do
  copy=$(mktemp -p /run) && cat /proc/sys/$name > $copy && mount --bind $copy /proc/sys/$name
done
# crun refuses a host with both versions of cgroups.
[ -z "$CRUN" ] || [ ! -e /sys/fs/cgroup/unified ] || umount /sys/fs/cgroup/unified
mount --make-rshared /
# With cgroups of version 1, the kubelet needs its root in every hierarchy.
[ -e /sys/fs/cgroup/cgroup.procs ] || for dir in /sys/fs/cgroup/*/; do mkdir -p "$dir$CGROUP"; done
# The namespace has no default route for packets to Services.
ip route replace "$SERVICES" dev uplink
rm -f "$DIR/containerd.sock"
containerd --config "$DIR/containerd.toml" &
"$BIN/kube-proxy" --config "$DIR/kube-proxy.json" --hostname-override worker &
until [ -S "$DIR/containerd.sock" ]; do sleep 0.1; done
"$BIN/kubelet" --config "$DIR/kubelet.json" --root-dir "$DIR/kubelet" --cert-dir "$DIR/pki" \
  --kubeconfig "$KUBECONFIG" --hostname-override worker --node-ip "$ADDRESS"
"#;

/// The running processes. Dropping it ends them and the pods.
pub(super) struct UpstreamWorker {
    command: Command,
    process: Option<KillOnDrop>,
    cgroup_root: String,
    dir: tempfile::TempDir,
}

impl UpstreamWorker {
    /// Starts the programs from the directory of `apiserver` in the network namespace of the
    /// calling thread, and imports an image.
    pub(super) fn start(
        apiserver: &Path,
        kubeconfig: &Path,
        image: &Path,
        crun: Option<&Path>,
    ) -> Result<Self> {
        let mut worker = UpstreamWorker {
            command: Command::new("unshare"),
            process: None,
            cgroup_root: format!("/kontiki-reference-{}", std::process::id()),
            dir: tempfile::Builder::new()
                .prefix("kontiki-reference-")
                .tempdir()?,
        };
        let dir = &worker.dir().to_owned();
        let mut runtime = ContainerdConfig::new(dir, &dir.join("run"));
        runtime.socket = dir.join("containerd.sock");
        let handler = crun.map(|binary| ("crun".to_owned(), binary.to_owned()));
        runtime.default_handler = handler.as_ref().map(|(name, _)| name.clone());
        runtime.handlers.extend(handler);
        let restrictions = HostRestrictions::detect(&runtime.root_dir);
        fs::write(
            &runtime.config_file,
            containerd_toml(&runtime, restrictions),
        )?;
        let network = CniConfig {
            plugins: cni::Plugins::Standard,
            service_cidrs: Vec::new(),
            bridge: "cni0".into(),
            pod_cidr: DualStack::new("10.224.0.0/24".parse()?, None),
            mtu_bytes: 1450,
            ipam_dir: dir.join("ipam"),
        };
        cni::write(&runtime.cni_conf_dir, &network)?;
        let kubelet = json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": format!("unix://{}", runtime.socket.display()),
            "cgroupRoot": worker.cgroup_root, "failSwapOn": false, "failCgroupV1": false,
            "evictionHard": {"memory.available": "100Mi"}, "imageGCHighThresholdPercent": 100,
            "kubeAPIQPS": 5000, "kubeAPIBurst": 5000, "resolvConf": "",
            // Only the test's network namespace reaches it.
            "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
            "authorization": {"mode": "AlwaysAllow"},
        });
        fs::write(dir.join("kubelet.json"), kubelet.to_string())?;
        let proxy = json!({
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration",
            "mode": "nftables", "clientConnection": {"kubeconfig": kubeconfig},
            "conntrack": {"maxPerCore": 0},
        });
        fs::write(dir.join("kube-proxy.json"), proxy.to_string())?;
        KernelCgroups::default().apply(&worker.cgroup_root, &CgroupLimits::default())?;
        let log = dir.join("log");
        worker
            .command
            .args(["--mount", "--pid", "--kill-child", "--mount-proc"])
            .args(["sh", "-ec", SCRIPT])
            .env("DIR", dir)
            .env(
                "SERVICES",
                Layers::default()
                    .get(NetworkSettings::service_cidr)
                    .to_string(),
            )
            .env("CRUN", crun.unwrap_or(Path::new("")))
            .env("CGROUP", &worker.cgroup_root)
            .env("BIN", apiserver.with_file_name(""))
            .env("KUBECONFIG", kubeconfig)
            .env("ADDRESS", TEST_HOST_IP.to_string())
            .stderr(File::create(&log)?);
        worker.spawn()?;
        let executor = tokio::runtime::Runtime::new()?;
        let imported = wait::until("containerd has the images", DEADLINE, || {
            executor.block_on(images::ensure_pause_image(&runtime))?;
            Ok(executor.block_on(images::import_file(&runtime, image))?)
        });
        imported.with_context(|| process::log_tail(&log))?;
        Ok(worker)
    }

    pub(super) fn spawn(&mut self) -> Result<()> {
        self.process = Some(KillOnDrop(self.command.spawn()?));
        Ok(())
    }

    /// Ends the processes and the pods.
    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for UpstreamWorker {
    fn drop(&mut self) {
        self.kill();
        process::check_clean_up(wait::until("the pods have ended", DEADLINE, || {
            KernelCgroups::default().remove(&self.cgroup_root)?;
            Ok(String::new())
        }));
    }
}

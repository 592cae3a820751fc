//! The node under systemd, with swap space and cgroup v2, on a kernel without `noswap`.

use anyhow::Result;
use kontiki_vm::node_vm::Lan;

use super::{install, show};

/// It needs five seconds to stop.
const POD: &str = r#"kontiki apply -f - <<'EOF'
apiVersion: v1
kind: Pod
metadata: {name: slow, namespace: default}
spec:
  containers:
  - name: c
    image: nginx:stable
    command: [sh, -c, 'trap "sleep 5; echo stopped >> /data/notes; exit" TERM QUIT; echo started >> /data/notes; while :; do sleep 1 & wait; done']
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, hostPath: {path: /var/slow}}]
EOF"#;
const IS_PROTECTED: &str = "cd /sys/fs/cgroup
test $(cat system.slice/kontiki.service/memory.swap.max) = 0
test $(cat system.slice/kontiki.service/memory.min) = max
test $(cat system.slice/memory.min) -gt 400000000
test $(cat kubepods/memory.swap.max) = 0
test $(cat kubepods/memory.max) -lt 1200000000";

#[test]
fn the_service_is_protected_and_a_reboot_gives_pods_their_grace_period() -> Result<()> {
    let lan = Lan::new();
    let [mut host] = install(&lan)?;
    host.run("fallocate -l 64M /swap; chmod 600 /swap; mkswap /swap; swapon /swap")?;
    show(&host, "kontiki up; kontiki image push /mnt/web.tar")?;
    host.run_until(POD)?;
    host.run_until("grep started /var/slow/notes")?;
    host.run("findmnt -t ramfs | grep kube-api-access")?;
    host.run_until(IS_PROTECTED)?;

    // An upgrade finds the unit of an earlier release.
    host.run(
        "sed -i '/^Memory/d' /etc/systemd/system/kontiki.service; systemctl daemon-reload
        test $(cat /sys/fs/cgroup/system.slice/kontiki.service/memory.swap.max) = max
        systemctl restart kontiki",
    )?;
    host.run_until(IS_PROTECTED)?;
    host.run("grep -q 'VmLck:\\s*0 kB' /proc/$(cat /run/kontiki/kontiki.pid)/status")?;

    host.reboot()?;
    host.wait_for_boot()?;
    host.run_until("test $(grep -c started /var/slow/notes) = 2")?;
    assert_eq!(
        host.run("cat /var/slow/notes")?,
        "started\nstopped\nstarted\n"
    );

    // A background job would end with the shell's cgroup.
    host.run(
        "swapon /swap; systemctl stop kontiki
        systemd-run sh -c 'kontiki up --foreground >/var/log/foreground 2>&1; true'",
    )?;
    host.run_until(
        "tail /var/log/foreground
        grep 'VmLck:\\s*[1-9]' /proc/$(cat /run/kontiki/kontiki.pid)/status; kontiki status",
    )
}

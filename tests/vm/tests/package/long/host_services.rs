//! A node beside the services that distributions run by default.

use anyhow::{Result, ensure};
use kontiki_vm::DebianVm;
use kontiki_vm::node_vm::Lan;

use super::{POD, POD_ANSWERS, install, refusal, show};

/// NetworkManager takes over the link, and gives its name server to systemd-resolved.
const START_SERVICES: &str = "systemctl disable --now systemd-networkd.socket systemd-networkd
ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
systemctl enable --now systemd-resolved NetworkManager
nmcli connection add type ethernet con-name lan ifname eth0 ip4 192.0.2.1/24 gw4 192.0.2.254 ipv4.dns 192.0.2.254
nmcli connection up lan
firewall-offline-cmd --add-port=2323/tcp
systemctl enable --now firewalld
until firewall-cmd --state; do sleep 1; done";
/// A pod that is ready while it reaches the pod `web` through the cluster's DNS and a Service.
const CLIENT: &str = r"kontiki apply -f - <<EOF
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: default},
 spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: client, namespace: default},
 spec: {containers: [{name: c, image: 'nginx:stable',
   command: [sh, -c, 'while :; do timeout 10 wget -qO /dev/null http://web && echo reached; sleep 3; done']}]}}
EOF";
/// Succeeds if the client has just reached the server.
const CLIENT_WORKS: &str = "sleep 10; kontiki get --raw '/api/v1/namespaces/default/pods/client/log?sinceSeconds=8' | grep -q reached";
/// The security context of the pod's server.
const CONTEXT: &str = "cat /proc/$(pgrep -o nginx)/attr/current | tr -d '\\0'; echo";

fn start_pods(machine: &DebianVm<'_>) -> Result<()> {
    machine.run("kontiki image import /mnt/web.tar")?;
    machine.run(POD)?;
    machine.run(CLIENT)?;
    machine.run_until(POD_ANSWERS)
}

#[test]
fn a_node_works_with_firewalld_network_manager_resolved_and_apparmor() -> Result<()> {
    let lan = Lan::new();
    let [mut machine] = install(&lan)?;
    show(&machine, START_SERVICES)?;
    let report = refusal(&machine, "kontiki doctor");
    let remedy = report
        .split('`')
        .find(|part| part.starts_with("firewall-cmd"));
    show(&machine, remedy.ok_or_else(|| anyhow::anyhow!("{report}"))?)?;
    show(&machine, "kontiki up")?;
    start_pods(&machine)?;
    machine.run_until(CLIENT_WORKS)?;
    ensure!(show(&machine, CONTEXT)?.contains("cri-containerd.apparmor.d (enforce)"));
    // Pods cannot reach the stub of systemd-resolved.
    show(
        &machine,
        "grep 127.0.0.53 /etc/resolv.conf; kontiki doctor | grep 'no answer from 192.0.2.254 of /run/systemd/resolve/resolv.conf'",
    )?;
    show(
        &machine,
        "firewall-cmd --reload; systemctl restart NetworkManager; nmcli device",
    )?;
    machine.run_until(CLIENT_WORKS)?;
    machine.reboot()?;
    machine.wait_for_boot()?;
    machine.run_until(CLIENT_WORKS)?;
    show(
        &machine,
        "systemctl is-active firewalld NetworkManager systemd-resolved; kontiki status",
    )
    .map(drop)
}

#[test]
fn a_node_works_with_enforcing_selinux() -> Result<()> {
    let lan = Lan::new();
    let [mut machine] = install(&lan)?;
    // After a boot without SELinux, the next one would label all files and reboot again.
    machine.run("rm /.autorelabel")?;
    machine.add_kernel_arguments("security=selinux");
    machine.reboot()?;
    machine.wait_for_boot()?;
    show(
        &machine,
        "restorecon -R /etc /usr /var; setenforce 1; sestatus; kontiki up",
    )?;
    start_pods(&machine)?;
    machine.run_until(CLIENT_WORKS)?;
    // Debian's policy has no types for containers.
    show(&machine, "kontiki doctor | grep 'it does not confine pods'").map(drop)
}

#[test]
fn a_kernel_that_cannot_run_pods_is_refused_before_anything_changes() -> Result<()> {
    let lan = Lan::new();
    let [mut machine] = install(&lan)?;
    // As on Raspberry Pi OS, and on Ubuntu without its extra modules.
    machine.run("mkdir /boot/firmware; touch /boot/firmware/cmdline.txt; sed -i /vxlan.ko/d /lib/modules/*/modules.dep")?;
    machine.add_kernel_arguments("cgroup_disable=memory");
    machine.reboot()?;
    machine.wait_for_boot()?;
    for command in ["kontiki up", "kontiki up --foreground"] {
        let message = refusal(&machine, command);
        ensure!(
            message.contains("cgroup_enable=memory")
                && message.contains("/boot/firmware/cmdline.txt")
        );
        ensure!(message.contains("lacks vxlan"));
    }
    machine
        .run("test ! -e /var/lib/kontiki -a ! -e /etc/systemd/system/kontiki.service")
        .map(drop)
}

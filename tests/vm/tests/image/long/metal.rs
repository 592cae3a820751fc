//! Tests of the node image with the firmware, the networks and the disks of physical machines.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;

use anyhow::Result;
use kontiki_vm::node_vm::{self, Firmware, Lan, NodeVm, Server};
use kontiki_vm::{ClusterConfigs, QemuProcess, print_line};

use super::CLUSTER_TIMEOUT;
use super::site::{ADDRESS, Site, wait_for};

const VM_LIFETIME_MAX: Duration = Duration::from_mins(30);
const ETH0: &str = "network: {links: [{name: eth0, addresses: [192.0.2.1/24]}]}";

#[test]
fn a_machine_with_a_bios_is_installed_over_the_network_and_upgraded() -> Result<()> {
    let site = Site::new()?;
    let image = node_vm::build_test_image(&site.kontiki)?;
    let release = image.ipxe.with_file_name("");
    let _web = site
        .lan
        .spawn(&format!("busybox httpd -f -h {}", release.display()))?;
    let script = "boot_file http://192.0.2.254/kontiki.ipxe";
    let _dhcp = site
        .lan
        .serve_dhcp(site.configs.dir(), "192.0.2", &[1], script)?;
    let mut vm = site.lan.create_vm(1, "")?;
    vm.firmware = Firmware::Bios;
    let mut machine = vm.start_from_network(&image, VM_LIFETIME_MAX)?;
    wait_for(&mut machine, ADDRESS)?;
    let code = wait_for(&mut machine, "  code  ")?;
    let code = code.split_whitespace().last().unwrap_or_default();
    let config = site.configs.machine_config("master.yaml", "")?;
    std::fs::write(site.configs.dir().join("machine.yaml"), config)?;
    site.run_until(&format!("machine status --code {code}"))?;
    let debug = format!("machine debug --code {code} --image $IMAGE -- sh -c");
    assert_eq!(
        site.run(&format!(
            "{debug} 'ls /host/dev/vda; exit 7' 2>&1 || echo $?"
        ))?,
        "/host/dev/vda\n7\n"
    );
    site.run(&format!("machine install --code {code} -f machine.yaml"))?;
    site.bootstrap(&mut machine)?;

    let failed = site
        .upgrade(&image, &image.initrd)
        .expect_err("it is no root file system");
    assert!(failed.to_string().contains("has rolled back"), "{failed}");
    node_vm::wait_for_reboot_and_ready(&mut machine, print_line)?;
    site.upgrade(&image, &image.root)?;
    node_vm::wait_for_reboot_and_ready(&mut machine, print_line)?;
    site.run("machine reboot")?;
    wait_for(&mut machine, "starting the node")?;
    site.run("machine status | grep root-b").map(drop)
}

const SERVER: &str = "
disks: {localVolumes: /dev/disk/by-id/virtio-volumes, mounts: {data: /dev/disk/by-id/virtio-data}, iscsi: {}}
network:
  proxy: {url: 'http://192.0.2.254:3128', username: user, password: 'p@ss'}
  links:
  - {name: bond0, addresses: [192.0.2.1/24], bond: {mode: active-backup, members: [eth0, '52:54:00:00:00:02']}}
  - {name: storage, addresses: [198.51.100.1/24], vlan: {link: bond0, id: 7}}";
const WORKLOADS: &str = r#"
claim() { echo " # Not JSON.
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}, $2}}" | kubectl apply --validate=false -f -; }
pod() { echo " # Not JSON.
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {restartPolicy: Never, $2, volumes: [{name: v, $3}],
  containers: [{name: c, image: '${5:-nginx:stable}', command: [sh, -ec, '$4'], volumeMounts: [{name: v, mountPath: /v}]}]}}" | kubectl apply --validate=false -f -; }
"#;

#[test]
fn a_server_has_a_bond_a_proxy_further_disks_iscsi_snapshots_and_user_namespaces() -> Result<()> {
    let site = Site::new()?;
    let image = node_vm::build_test_image(&site.kontiki)?;
    let mut vm = site
        .lan
        .create_vm(1, &site.configs.machine_config("master.yaml", SERVER)?)?;
    let second_card = site.lan.add_tap(2).replace("id=n", "id=second");
    vm.add_arguments(&format!(
        "-netdev {second_card} -device virtio-net-pci,netdev=second,mac={}",
        Lan::mac(2)
    ));
    vm.add_disk("volumes")?;
    vm.add_disk("data")?;
    let mut machine = vm.start_from_disk(&image, VM_LIFETIME_MAX)?;
    site.bootstrap(&mut machine)?;

    let tools = xtask::artefacts::storage_tools()?;
    site.run(&format!("tar -xf {tools}; truncate -s 64M lun"))?;
    let dir = site.configs.dir().display();
    let tgt = format!(
        "env LD_LIBRARY_PATH={dir}/usr/lib/x86_64-linux-gnu TGT_IPC_SOCKET={dir}/tgt {dir}/sbin/tgt"
    );
    let _target = site.lan.spawn(&format!("{tgt}d -f"))?;
    site.run_until(&format!(
        "{tgt}adm -m target -o new -t 1 -T iqn.2026-01.test:a"
    ))?;
    site.run(&format!("{tgt}adm -m logicalunit -o new -t 1 -l 1 -b $PWD/lun; {tgt}adm -m target -o bind -t 1 -I ALL"))?;
    let proxy = site
        .lan
        .namespace()
        .run_inside(|| TcpListener::bind("192.0.2.254:3128"))?;

    let apply = |script: &str| site.run_until(&format!("{WORKLOADS}{script}"));
    let output_of = |pod: &str| {
        site.run_until(&format!(
            "kubectl get pod {pod} | grep -q Completed; kubectl logs {pod}"
        ))
    };
    site.run("kontiki image push $IMAGE")?;
    apply(
        "claim a; pod writer 'hostUsers: false' 'persistentVolumeClaim: {claimName: a}' 'echo kept >/v/f; cat /proc/self/uid_map'
        pod iscsi 'hostUsers: true' 'iscsi: {targetPortal: 192.0.2.254, iqn: iqn.2026-01.test:a, lun: 1}' 'df /v'",
    )?;
    assert!(output_of("writer")?.trim().ends_with(" 65536"));
    assert!(output_of("iscsi")?.contains("/dev/"));
    apply(
        "claim b 'dataSource: {kind: PersistentVolumeClaim, name: a}'
        pod reader 'hostUsers: true' 'persistentVolumeClaim: {claimName: b}' 'cat /v/f'
        pod remote 'hostUsers: true' 'emptyDir: {}' true registry.example.com/app",
    )?;
    assert_eq!(output_of("reader")?, "kept\n");
    let request = BufReader::new(proxy.accept()?.0)
        .lines()
        .map_while(Result::ok);
    let request: Vec<String> = request.take_while(|line| !line.is_empty()).collect();
    assert_eq!(request[0], "CONNECT registry.example.com:443 HTTP/1.1");
    assert!(
        request
            .iter()
            .any(|line| line.ends_with("Basic dXNlcjpwQHNz")),
        "{request:?}"
    );

    let facts = site.run(
        "debug 'mount; cat /proc/net/vlan/config /proc/net/bonding/bond0; ip link set eth0 down'",
    )?;
    for want in [
        "/host/var/mnt/data type xfs",
        "kontiki/local-volumes type xfs",
        "| 7  | bond0",
        "Slave Interface: eth1",
        "active-backup",
    ] {
        assert!(facts.contains(want), "{want}");
    }
    site.run("machine status").map(drop)
}

/// A TPM for one start of the machine. Its state is in a directory of this name.
fn start_tpm(vm: &NodeVm, name: &str) -> Result<Server> {
    let (state, socket) = (vm.file(name), vm.file("tpm"));
    std::fs::create_dir_all(&state)?;
    kontiki_base::files::ignore_not_found(std::fs::remove_file(&socket))?;
    let (dir, path) = (state.display(), socket.display());
    let tpm = Server::spawn(&format!(
        "swtpm socket --tpm2 --tpmstate dir={dir} --ctrl type=unixio,path={path}"
    ))?;
    let exists = || Ok(socket.metadata().map(|_| String::new())?);
    node_vm::retry_until(CLUSTER_TIMEOUT, exists, |_| true).map(|_| tpm)
}

#[test]
fn only_a_signed_image_boots_and_only_its_tpm_or_recovery_key_opens_its_disks() -> Result<()> {
    let site = Site::new()?;
    let unsigned = node_vm::build_test_image(&site.kontiki)?;
    let image = node_vm::build_signed_test_image(&site.kontiki)?;
    let fields = format!(
        "{ETH0}\ndisks: {{encryption: tpm, mounts: {{data: /dev/disk/by-id/virtio-data}}}}"
    );
    let config = site.configs.machine_config("master.yaml", &fields)?;
    let mut vm = site.lan.create_vm(1, &config)?;
    vm.firmware = Firmware::SecureBoot;
    wait_for(
        &mut vm.start_from_disk(&unsigned, VM_LIFETIME_MAX)?,
        "Access Denied",
    )?;
    std::fs::remove_file(vm.file("disk"))?;
    vm.add_disk("data")?;
    vm.add_arguments(
        "-smbios type=11,value=io.systemd.stub.kernel-cmdline-extra=rdinit=/usr/sbin/dmsetup",
    );
    vm.add_arguments(&format!(
        "-chardev socket,id=tpm,path={} -tpmdev emulator,id=tpm,chardev=tpm -device tpm-tis,tpmdev=tpm",
        vm.file("tpm").display()
    ));
    let boot = |tpm| {
        anyhow::Ok((
            start_tpm(&vm, tpm)?,
            vm.start_from_disk(&image, VM_LIFETIME_MAX)?,
        ))
    };
    let shut_down = |mut machine: QemuProcess| {
        site.run("machine shutdown")?;
        while machine.next_line()?.is_some() {}
        anyhow::Ok(())
    };

    let (tpm, mut machine) = boot("first")?;
    site.bootstrap(&mut machine)?;
    site.run(
        "machine recovery-key >key; kubectl create configmap c --from-literal k=plain-7f3a91",
    )?;
    // Even root gets no key from the TPM after the boot.
    let unseal = "/bin/busybox chroot /host cryptsetup open --test-passphrase --token-only /dev/disk/by-partlabel/state";
    site.run(&format!("debug 'echo plain-7f3a91 >/host/var/mnt/data/f; ls /host/dev/disk/by-partlabel/state; ! {unseal}'"))?;
    let refused = site
        .upgrade(&unsigned, &unsigned.root)
        .expect_err("not signed");
    assert!(
        refused.to_string().contains("not signed for it"),
        "{refused}"
    );
    site.upgrade(&image, &image.root)?;
    shut_down(machine)?;
    drop(tpm);
    let [disk, data] = ["disk", "data"].map(|name| vm.file(name).display().to_string());
    site.run(&format!(
        "! (head -c 3G {disk} | cat - {data} | grep -qaz plain-7f3a91)"
    ))?;

    let (tpm, mut machine) = boot("second")?;
    let code = wait_for(&mut machine, "  code  ")?;
    let code = code.split_whitespace().last().unwrap_or_default();
    wait_for(&mut machine, "the state disk is locked")?;
    site.run_until("machine status")?;
    assert!(site.refusal("machine unlock -f key").contains("--code"));
    let other = site.refusal("machine unlock -f key --code 7k2m-q9x4-0b3d-ht6w-z8c1");
    assert!(other.contains("another code"), "{other}");
    assert!(
        site.refusal("machine recovery-key")
            .contains("still locked")
    );
    assert!(
        site.refusal(&format!("machine unlock -f master.yaml --code {code}"))
            .contains("No key available")
    );
    site.run(&format!("machine unlock -f key --code {code}"))?;
    wait_for(&mut machine, "starting the node")?;
    shut_down(machine)?;
    drop(tpm);

    // A thief of the whole machine gives it a config with another CA.
    let thief = ClusterConfigs::new(&site.kontiki, &["--endpoint", "192.0.2.1:6443"])?;
    vm.set_config(&thief.machine_config("master.yaml", ETH0)?)?;
    let (_tpm, mut machine) = boot("second")?;
    node_vm::wait_until_ready(&mut machine, print_line)?;
    let stolen = format!("machine status --kubeconfig {}", thief.kubeconfig());
    assert!(site.refusal(&stolen).contains("cannot connect"));
    site.run("machine status | grep root-b; kubectl get configmap c")
        .map(drop)
}

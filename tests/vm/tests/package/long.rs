//! The life of a cluster that is installed as docs/install/debian.md says.

mod host_services;
mod protection;
mod rpm;
mod sites;

use anyhow::Result;
use kontiki_vm::node_vm::{self, Lan};
use kontiki_vm::{DebianVm, print_line};

const POD: &str = r"kontiki apply -f - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: default, labels: {app: web}}
spec:
  nodeName: debian-1
  containers: [{name: web, image: 'nginx:stable'}]
EOF";
/// The process ids of the containers of all pods.
const CONTAINERS: &str = "find /sys/fs/cgroup/kubepods* -name cgroup.procs | xargs cat | sort";
const POD_ANSWERS: &str = r#"ip=$(kontiki get --raw /api/v1/namespaces/default/pods/web | sed -n 's/.*"podIP":"\([^"]*\)".*/\1/p')
timeout 10 bash -c "exec 3<>/dev/tcp/$ip/80""#;
/// What a node could leave on its host, other than its data.
const HOST_STATE: &str = "ip -o link | cut -d: -f2; ip route; nft list tables; findmnt -rno TARGET | grep -v credentials | sort
ls /etc/systemd/system /etc/systemd/system/multi-user.target.wants
find /etc/cni /opt/cni /run/kontiki /var/lib/kubelet /sys/fs/cgroup/kubepods* ! -type d 2>/dev/null || true
pgrep -l 'kontiki|kubelet|shim|pause' || true";

/// Runs a script, and prints what a user would see.
fn show(machine: &DebianVm<'_>, script: &str) -> Result<String> {
    let output = machine.run(script)?;
    print_line(&format!("$ {script}\n{output}"));
    Ok(output)
}

/// Runs a step on all machines at the same time.
fn on_all(
    machines: &mut [DebianVm<'_>],
    step: impl Fn(&DebianVm<'_>) -> Result<()> + Sync,
) -> Result<()> {
    let step = &step;
    std::thread::scope(|scope| {
        let threads: Vec<_> = machines
            .iter_mut()
            .map(|m| scope.spawn(move || step(m)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|t| t.join().expect("no panic"))
    })
}

fn refusal(machine: &DebianVm<'_>, script: &str) -> String {
    let error = machine.run(script).expect_err(script).to_string();
    print_line(&error);
    error
}

/// Boots machines, and installs the package on them.
fn install<const N: usize>(lan: &Lan) -> Result<[DebianVm<'_>; N]> {
    let files = tempfile::tempdir()?;
    let program = kontiki_vm::find_workspace_program("kontiki")?;
    node_vm::write_test_release(&program, &files.path().join("release"))?;
    std::fs::copy(xtask::artefacts::web_image()?, files.path().join("web.tar"))?;
    let start = |number| DebianVm::start(lan, number, files.path());
    let mut machines: Vec<_> = (1..).take(N).map(start).collect::<Result<_>>()?;
    on_all(&mut machines, |machine| {
        machine.wait_for_boot()?;
        show(machine, "sh /mnt/release/install.sh /mnt/release").map(drop)
    })?;
    Ok(machines.try_into().expect("there are N"))
}

#[test]
fn three_hosts_become_a_cluster_and_survive_a_reboot() -> Result<()> {
    let lan = Lan::new();
    let mut machines = install::<3>(&lan)?;
    let [first, others @ ..] = &mut machines;
    show(first, "kontiki up")?;
    let join =
        first.run("kontiki token create --print-join-command --role server,worker --masters 2")?;
    let wrong_pin = join.replace("sha256:", &format!("sha256:{} #", "0".repeat(64)));
    refusal(&others[0], &wrong_pin);
    others[0].run("test ! -e /etc/systemd/system/kontiki.service")?;
    for machine in others {
        assert!(show(machine, &join)?.contains("is ready as master and worker"));
    }
    first.run("kontiki image push /mnt/web.tar")?;
    first.run(POD)?;
    machines[2].run_until(POD_ANSWERS)?;
    for machine in &mut machines {
        machine.reboot()?;
    }
    for machine in &machines {
        machine.wait_for_boot()?;
        machine.run_until("systemctl is-active kontiki; kontiki status")?;
    }
    machines[2].run_until(POD_ANSWERS)
}

#[test]
fn a_host_keeps_its_pods_through_restarts_and_is_left_clean() -> Result<()> {
    let lan = Lan::new();
    let [master, worker] = install(&lan)?;
    let clean_host = master.run(HOST_STATE)?;
    master.run("systemd-run --unit k3s sleep 1000")?;
    assert!(refusal(&master, "kontiki up").contains("the service k3s runs a kubelet"));
    master.run("systemctl stop k3s; test ! -e /var/lib/kontiki")?;
    let output = show(&master, "kontiki up --kubelet-max-pods 50")?;
    assert!(output.contains("debian-1 is ready as master and worker"));
    master.run("kontiki get --raw /api/v1/nodes/debian-1 | grep -q '\"pods\":\"50\"'")?;
    master.run("kontiki image import /mnt/web.tar")?;
    master.run(POD)?;
    join_and_leave(&master, &worker)?;
    drop(worker);
    master.run_until(POD_ANSWERS)?;
    restart_and_fail_to_restart(&master)?;
    // The first scheduled snapshot may not be due yet.
    let snapshots = "/var/lib/kontiki/snapshots";
    master.run(&format!(
        "mkdir -p {snapshots}; kontiki snapshot save {snapshots}/own.snapshot"
    ))?;
    show(&master, "apt-get remove -y kontiki")?;
    assert_eq!(master.run(HOST_STATE)?, clean_host);
    master.run("test -e /var/lib/kontiki/cluster.json -a -e /etc/kontiki/pki/ca.key")?;
    master.run("dpkg --purge kontiki")?;
    master.run(&format!("test -s {snapshots}/own.snapshot"))?;
    let others = "! -type d ! -path '*/snapshots/*' ! -path '*/images/*'";
    let left = master.run(&format!("find /var/lib/kontiki /etc/kontiki {others}"))?;
    assert_eq!(left, "/etc/kontiki/pki/recovery.key\n");
    Ok(())
}

/// Pods survive an upgrade of the package, and a start with an option that cannot work.
fn restart_and_fail_to_restart(machine: &DebianVm<'_>) -> Result<()> {
    let containers = machine.run(CONTAINERS)?;
    assert!(!containers.is_empty());
    let main_pid = "systemctl show --value -p MainPID kontiki";
    let before = machine.run(main_pid)?;
    machine.run("sh /mnt/release/install.sh /mnt/release")?;
    let has_restarted = format!("test $({main_pid}) != {before}");
    machine.run_until(&format!("{has_restarted}systemctl is-active kontiki"))?;
    // An option of the machine that only the service reads. One of the cluster would be ignored.
    let option = "--kubelet-image-credential-provider";
    let failing_start = format!("kontiki up {option}-config missing.yaml {option}-bin-dir /bin");
    let error = refusal(machine, &failing_start);
    assert!(error.contains("did not start") && error.contains("/missing.yaml"));
    assert!(refusal(machine, "kontiki server").contains("runs `kontiki up`"));
    assert!(refusal(machine, "kontiki up --config-dir /srv").contains("runs `kontiki up`"));
    assert_eq!(
        machine.run("cat /etc/kontiki/config.yaml")?,
        "kubelet:\n  maxPods: 50\n"
    );
    machine.run_until("systemctl is-active kontiki")?;
    machine.run("systemctl stop kontiki")?;
    refusal(machine, &failing_start);
    machine.run("test $(systemctl is-active kontiki) != activating; kontiki up")?;
    assert_eq!(machine.run(CONTAINERS)?, containers);
    Ok(())
}

fn join_and_leave(master: &DebianVm<'_>, machine: &DebianVm<'_>) -> Result<()> {
    let clean_host = machine.run(HOST_STATE)?;
    let join = master.run("kontiki token create --print-join-command")?;
    let output = show(machine, &format!("{} --node-name worker-1", join.trim()))?;
    assert!(output.contains("worker-1 is ready as worker"));
    let token = join.split(' ').skip_while(|word| *word != "--token").nth(1);
    let secret = token.and_then(|t| t.split_once('.')).map_or("", |t| t.1);
    let search = format!("grep -rl {secret} /etc /var/lib/kontiki/*.json || true");
    assert_eq!(machine.run(&search)?, "");
    machine.run("kontiki leave --yes")?;
    assert_eq!(machine.run(HOST_STATE)?, clean_host);
    Ok(())
}

//! Machines whose disks, cards, volumes and services are as awkward as those of real sites.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use kontiki_vm::node_vm::{self, Lan, NodeVm, Server};
use kontiki_vm::{ClusterConfigs, QemuProcess, print_line};

use super::{CLUSTER_TIMEOUT, VM_LIFETIME_MAX};

/// The config on a volume that a workload has written.
const FOREIGN_CONFIG: &str = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master\n\
    cluster: {init: {}}\nnode: {name: foreign}\ntime: {servers: []}\n";
/// How long the metadata service is silent within each response with the user data.
const METADATA_DELAY: Duration = Duration::from_secs(7);

/// Waits for a line of the console.
fn wait_for(machine: &mut QemuProcess, wanted: &str) -> Result<()> {
    let mut log = |line: &str| {
        print_line(line);
        assert!(!line.contains("name     foreign"), "the volume has counted");
        assert!(!line.contains("is not valid"), "the volume has counted");
        assert!(!line.contains("the disk "), "a disk is refused");
    };
    node_vm::wait_for_line(machine, wanted, &mut log).map(drop)
}

/// Starts dnsmasq, which leases one address for its shortest time, and names the router as the time
/// server.
fn serve_dhcp(lan: &Lan, address: &str) -> Result<Server> {
    lan.spawn(&format!(
        "/usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --no-ping \
         --dhcp-authoritative --dhcp-range={address},{address},2m \
         --dhcp-option=option:ntp-server,192.0.2.254"
    ))
}

/// Starts EC2's metadata service in the isolated network. It throttles and cuts its first responses
/// with the user data, and is slow with all others.
fn serve_metadata(lan: &Lan, user_data: String) -> Result<()> {
    let network = lan.namespace();
    network.ip("addr add 169.254.169.254/32 dev lan");
    let listener = network.run_inside(|| TcpListener::bind("169.254.169.254:80"))?;
    let ok = |body: &str| {
        let length = body.len();
        format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}")
    };
    let whole = ok(&user_data);
    // The thread ends with the test process.
    std::thread::spawn(move || {
        let (start, end) = whole.split_at(whole.len() - user_data.len() / 2);
        let mut failures = [
            "HTTP/1.1 429 Slow\r\n\r\n",
            "HTTP/1.1 503 Busy\r\n\r\n",
            start,
        ]
        .into_iter();
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let response = if head.starts_with("PUT /latest/api/token ") {
                ok("session")
            } else if !head.contains("-metadata-token: session") {
                "HTTP/1.1 401 No\r\n\r\n".to_owned()
            } else if !head.starts_with("GET /latest/user-data ") {
                ok("ip-192-0-2-50.ec2.internal")
            } else if let Some(failure) = failures.next() {
                failure.to_owned()
            } else {
                let _may_have_left = client.write_all(start.as_bytes());
                std::thread::park_timeout(METADATA_DELAY);
                end.to_owned()
            };
            let _may_have_left = client.write_all(response.as_bytes());
        }
    });
    Ok(())
}

/// Starts an NTP server on the router.
fn serve_time(lan: &Lan) -> Result<()> {
    const SECONDS_FROM_1900_TO_1970: u64 = 2_208_988_800;
    let socket = (lan.namespace()).run_inside(|| UdpSocket::bind("192.0.2.254:123"))?;
    std::thread::spawn(move || {
        let mut packet = [0; 48];
        while let Ok((_, client)) = socket.recv_from(&mut packet) {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let now = ((now + SECONDS_FROM_1900_TO_1970) << 32).to_be_bytes();
            // Version 4 from a server of stratum 2; the client's time, and twice its own.
            packet[..2].copy_from_slice(&[0b00_100_100, 2]);
            packet.copy_within(40.., 24);
            packet[32..].copy_from_slice([now, now].as_flattened());
            let _may_have_left = socket.send_to(&packet, client);
        }
    });
    Ok(())
}

/// Creates a disk of 1 GiB with random bytes wherever the machine looks for contents.
fn create_random_disk(path: &Path) -> Result<()> {
    const EDGE_BYTES: u64 = 16 << 20;
    let mut disk = File::create(path)?;
    for offset in [0, (1 << 30) - EDGE_BYTES] {
        disk.seek(SeekFrom::Start(offset))?;
        io::copy(&mut File::open("/dev/urandom")?.take(EDGE_BYTES), &mut disk)?;
    }
    Ok(())
}

/// A machine that boots without a card.
fn create_vm(lan: &Lan, volume: &str) -> Result<NodeVm> {
    let mut vm = lan.create_vm(1, volume)?;
    vm.has_card = false;
    let monitor = vm.file("monitor");
    vm.add_arguments(&format!(
        "-monitor unix:{},server=on,wait=off",
        monitor.display()
    ));
    Ok(vm)
}

/// The result has to stay open until QEMU has read the command.
fn plug_in_card(vm: &NodeVm) -> Result<UnixStream> {
    let mut monitor = UnixStream::connect(vm.file("monitor"))?;
    writeln!(monitor, "device_add {}", vm.card())?;
    Ok(monitor)
}

#[test]
fn an_instance_with_random_disks_a_late_card_and_a_foreign_volume_gets_its_user_data() -> Result<()>
{
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let configs = ClusterConfigs::new(&kontiki, &["--endpoint", "192.0.2.50:6443"])?;
    let user_data = std::fs::read_to_string(configs.dir().join("master.yaml"))?
        + "\ndisks: {mounts: {data: /dev/nvme0n1}, randomIsEmpty: true}\n";
    let lan = Lan::new();
    let _dhcp = serve_dhcp(&lan, "192.0.2.50")?;
    serve_metadata(&lan, user_data)?;
    serve_time(&lan)?;
    let mut vm = create_vm(&lan, FOREIGN_CONFIG)?;
    let data = vm.file("data");
    create_random_disk(&data)?;
    vm.add_arguments(&format!(
        "-drive if=none,id=data,format=raw,cache=unsafe,file={} -device nvme,drive=data,serial=data -smbios",
        data.display()
    ));
    vm.arguments.push("type=1,manufacturer=Amazon EC2".into());

    let mut machine = vm.start_from_disk(&image, VM_LIFETIME_MAX)?;
    wait_for(&mut machine, "waiting for an address; links: none")?;
    let _monitor = plug_in_card(&vm)?;
    wait_for(&mut machine, "name     ip-192-0-2-50")?;
    wait_for(&mut machine, "health   starting the node")?;

    let mut signature = [0; 4];
    File::open(&data)?.read_exact(&mut signature)?;
    assert_eq!(&signature, b"XFSB");
    let arguments = format!(
        "machine logs --of kernel --tail 10000 --nodes 192.0.2.50 --kubeconfig {}",
        configs.kubeconfig()
    );
    let arguments = Vec::from_iter(arguments.split(' '));
    let log = lan.run_until(CLUSTER_TIMEOUT, &kontiki, &arguments, |_| true)?;
    for line in [
        "raised the timeout of NVMe disks disks=1",
        "the clock is synchronised",
    ] {
        assert!(log.contains(line), "{line:?} is not in:\n{log}");
    }
    Ok(())
}

#[test]
fn the_maintenance_mode_ignores_a_volume_for_cloud_init_and_keeps_a_late_card_leased() -> Result<()>
{
    let image = node_vm::build_test_image(&kontiki_vm::find_workspace_program("kontiki")?)?;
    let lan = Lan::new();
    let dhcp = serve_dhcp(&lan, "192.0.2.50")?;
    let vm = create_vm(&lan, "#cloud-config\nhostname: vm-100\n")?;
    let mut machine = vm.start_from_disk(&image, VM_LIFETIME_MAX)?;
    wait_for(&mut machine, "in maintenance mode")?;
    let _monitor = plug_in_card(&vm)?;
    wait_for(&mut machine, "address  192.0.2.50")?;
    // The renewal is refused.
    drop(dhcp);
    let _dhcp = serve_dhcp(&lan, "192.0.2.60")?;
    wait_for(&mut machine, "address  192.0.2.60")
}

//! Runs QEMU virtual machines that boot the node image, either alone or several on an isolated
//! network.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_base::Architecture;
use kontiki_base::testing::Wait;
use kontiki_host::testing::NetworkNamespace;
use kontiki_image::command;
use kontiki_image::lock::PackageLock;
use kontiki_image::{BuildInputs, NodeImageFiles, ReleaseKey, ZSTD_LEVEL_FAST, ZSTD_LEVEL_RELEASE};

use crate::accelerator;
use crate::qemu::{Accelerator, QemuConfig, QemuProcess};

/// The memory of a node: enough for a master, or for a worker with a few pods.
pub const MEMORY_MIB: u32 = 1024;
/// The size of the sparse disk.
const DISK_BYTES: u64 = 8 << 30;
/// The console line of a ready node.
const READY: &str = "health   ready";
/// The first status line after each boot.
const BOOTED: &str = "health   starting";
/// The key that the firmware of [`Firmware::SecureBoot`] trusts. Debian publishes it for tests.
const SECURE_BOOT_TEST_KEY: &str = "/usr/share/ovmf/PkKek-1-snakeoil";

/// What boots a virtual machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firmware {
    /// OVMF.
    Uefi,
    /// OVMF with Secure Boot, for [`build_signed_test_image`].
    SecureBoot,
    /// SeaBIOS.
    Bios,
    /// AAVMF, on an emulated arm64 machine.
    Arm64Uefi,
}

/// As [`build_test_image`], signed for [`Firmware::SecureBoot`].
///
/// # Errors
/// The image cannot be built.
pub fn build_signed_test_image(program: &Path) -> Result<NodeImageFiles> {
    let key = tempfile::NamedTempFile::new()?;
    command::run(
        Command::new("openssl")
            .args(["pkey", "-passin", "pass:snakeoil", "-in"])
            .args([&format!("{SECURE_BOOT_TEST_KEY}.key"), "-out"])
            .arg(key.path()),
    )?;
    let mut inputs = inputs(program, ZSTD_LEVEL_FAST, "vm/signed-image")?;
    inputs.secure_boot_key = Some(kontiki_image::SecureBootKey {
        key: key.path().into(),
        certificate: format!("{SECURE_BOOT_TEST_KEY}.pem").into(),
    });
    kontiki_image::build_boot_files(&inputs, print_step)
}

/// Builds the boot files of an image with this program, unless they are up to date. They are less
/// compressed than in a release.
///
/// # Errors
/// The image cannot be built.
pub fn build_test_image(program: &Path) -> Result<NodeImageFiles> {
    let inputs = inputs(program, ZSTD_LEVEL_FAST, "vm/image")?;
    kontiki_image::build_boot_files(&inputs, print_step)
}

/// Builds the image of a release with this program, unless it is up to date.
///
/// # Errors
/// The image cannot be built.
pub fn build_release_image(program: &Path) -> Result<NodeImageFiles> {
    kontiki_image::build(
        &inputs(program, ZSTD_LEVEL_RELEASE, "vm/release")?,
        print_step,
    )
}

/// Writes a release with this program, without the node image.
///
/// # Errors
/// It cannot be built.
pub fn write_test_release(program: &Path, out: &Path) -> Result<()> {
    let (lock, key) = (PackageLock::read(Architecture::CURRENT)?, release_key()?);
    let inputs = kontiki_image::ReleaseInputs {
        architecture: lock.architecture,
        program,
        runtime: &kontiki_image::container_runtime(&lock, &cache_dir()?.join("packages"))?,
        image: None,
        container_image: None,
        trusted_keys: key.public_key(),
    };
    kontiki_image::write_release(out, &inputs, &key)
}

/// Writes the archive of the container image with this program.
///
/// # Errors
/// It cannot be built.
pub fn write_test_container_image(program: &Path, out: &Path) -> Result<()> {
    let key = release_key()?;
    let inputs = kontiki_image::oci::ContainerInputs {
        lock: &PackageLock::read(Architecture::CURRENT)?,
        cache: &cache_dir()?.join("packages"),
        program,
        trusted_keys: key.public_key(),
        gzip_level: kontiki_image::oci::GZIP_LEVEL_FAST,
    };
    kontiki_image::oci::write_container_image(&inputs, out)
}

/// The key that the images of tests trust.
///
/// # Errors
/// It cannot be generated.
pub fn release_key() -> Result<ReleaseKey> {
    ReleaseKey::open_or_generate(&cache_dir()?.join("vm/key/release.key"))
}

pub(crate) fn inputs(program: &Path, compression_level: u32, out: &str) -> Result<BuildInputs> {
    let target = program.parent().context("a program has a directory")?;
    let (cache, architecture) = (cache_dir()?, architecture_of(program)?);
    Ok(BuildInputs {
        lock: PackageLock::read(architecture)?,
        program: program.into(),
        initramfs_init: target.join("kontiki-stage1"),
        trusted_keys: release_key()?.public_key().to_owned(),
        secure_boot_key: None,
        compression_level,
        cache: cache.join("packages"),
        out: cache.join(format!("{out}-{architecture}")),
    })
}

pub(crate) fn architecture_of(program: &Path) -> Result<Architecture> {
    let mut header = [0; 64];
    let read = File::open(program).and_then(|mut file| file.read_exact(&mut header));
    read.with_context(|| format!("cannot read {}", program.display()))?;
    kontiki_image::architecture_of(&header)
}

/// The program that `make portable` has built for an architecture.
///
/// # Errors
/// There is no cache directory.
pub fn portable_program(architecture: Architecture) -> Result<PathBuf> {
    Ok(cache_dir()?.join(format!("portable/{architecture}/kontiki")))
}

pub(crate) fn print_step(step: &str, ms: u128) {
    crate::print_line(&format!("{step}: {ms} ms"));
}

/// Makes the state partition of a disk image random after its first sector, as it is on an
/// encrypted volume of a cloud. It has 1 MiB, and so has the partition table after it.
fn fill_state_with_noise(disk: &Path) -> Result<()> {
    const SECTOR_BYTES: u32 = 512;
    let mut disk = File::options().write(true).open(disk)?;
    disk.seek(SeekFrom::End(i64::from(SECTOR_BYTES) - (2 << 20)))?;
    let mut noise = File::open("/dev/urandom")?.take((1 << 20) - u64::from(SECTOR_BYTES));
    std::io::copy(&mut noise, &mut disk)?;
    Ok(())
}

fn cache_dir() -> Result<PathBuf> {
    let configured = std::env::var_os("KONTIKI_CACHE").map(PathBuf::from);
    let cache = configured.or_else(|| Some(std::env::home_dir()?.join(".cache/kontiki")));
    cache.context("there is no home directory")
}

/// Repeats an action until it succeeds with the wanted output.
///
/// # Errors
/// The timeout has expired; the error contains the last result.
pub fn retry_until(
    timeout: Duration,
    action: impl Fn() -> Result<String>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<String> {
    let wait = Wait::at_most(timeout).every(Duration::from_secs(1));
    Ok(
        wait.try_until_blocking("the wanted output", || match action() {
            Ok(text) if is_wanted(&text) => Ok(text),
            last => Err(format!("{last:?}")),
        })?,
    )
}

/// A process that is killed when this is dropped, or when its thread ends.
#[derive(Debug)]
pub struct Server(std::process::Child);

impl Server {
    /// Runs a shell command.
    ///
    /// # Errors
    /// There is no shell.
    pub fn spawn(command: &str) -> Result<Server> {
        let command = format!("exec setpriv --pdeathsig KILL {command}");
        Ok(Server(Command::new("sh").args(["-c", &command]).spawn()?))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// An isolated network for virtual machines and their test: 192.0.2.0/24.
#[derive(Debug)]
pub struct Lan(NetworkNamespace);

impl Lan {
    /// Creates the network. Needs root.
    ///
    /// # Panics
    /// Panics if the network namespace cannot be created.
    pub fn new() -> Lan {
        let network = NetworkNamespace::new("lan");
        // Without a fixed MAC address the bridge would adopt the address of a connected machine.
        network.ip("link add lan address 52:54:00:00:01:00 type bridge");
        network.ip("addr add 192.0.2.254/24 dev lan");
        network.ip("link set lan up");
        Lan(network)
    }

    /// Runs a program in the network and returns its standard output.
    ///
    /// # Errors
    /// The program fails.
    pub fn run(&self, program: &Path, arguments: &[&str]) -> Result<String> {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--net={}", self.0.path())).arg(program);
        command::run(nsenter.args(arguments))
    }

    /// Repeats [`Lan::run`] until it succeeds with the wanted output.
    ///
    /// # Errors
    /// The timeout has expired; the error contains the last result.
    pub fn run_until(
        &self,
        timeout: Duration,
        program: &Path,
        arguments: &[&str],
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<String> {
        retry_until(timeout, || self.run(program, arguments), is_wanted)
    }

    /// Starts an HTTP server that responds with this line, on an additional address that belongs to
    /// no node.
    ///
    /// # Panics
    /// If the address is in use.
    pub fn serve_http(&self, address: &str, port: u16, line: &str) {
        self.0.ip(&format!("addr add {address}/24 dev lan"));
        let listener = self.0.run_inside(|| TcpListener::bind((address, port)));
        let listener = listener.expect("a free address");
        let page = format!(
            "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{line}\n",
            line.len() + 1
        );
        // The thread ends with the test process.
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                // Clients may disconnect early.
                let _result = client
                    .read(&mut [0; 1024])
                    .and_then(|_| client.write_all(page.as_bytes()));
            }
        });
    }

    /// Creates a virtual machine with an empty state disk. `number` selects its MAC address and
    /// network link; the address 192.0.2.NUMBER has to be set in `config`.
    ///
    /// # Errors
    /// The disks cannot be created.
    pub fn create_vm(&self, number: u8, config: &str) -> Result<NodeVm> {
        Ok(NodeVm {
            network: Some(self.0.path()),
            mac: Lan::mac(number),
            ..NodeVm::new(config, self.add_tap(number))?
        })
    }

    /// Adds the link of a machine. Returns the value of QEMU's `-netdev`, with the id `n`.
    pub fn add_tap(&self, number: u8) -> String {
        let link = format!("tap{number}");
        if !self.0.ip("link").contains(&format!(": {link}:")) {
            self.0.ip(&format!("tuntap add {link} mode tap"));
            self.0.ip(&format!("link set {link} master lan up"));
        }
        format!("tap,id=n,ifname={link},script=no,downscript=no")
    }

    /// The MAC address of a machine.
    pub fn mac(number: u8) -> String {
        format!("52:54:00:00:00:{number:02x}")
    }

    /// Runs a shell command as a server in the network, until the result is dropped.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn spawn(&self, command: &str) -> Result<Server> {
        Server::spawn(&format!("nsenter --net={} {command}", self.0.path()))
    }

    /// Starts a DHCP server at `PREFIX.254`, which gives the machines their numbers as addresses.
    /// `more` are lines of the configuration of udhcpd.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn serve_dhcp(
        &self,
        dir: &Path,
        prefix: &str,
        numbers: &[u8],
        more: &str,
    ) -> Result<Server> {
        let (file, leases) = (dir.join("dhcp.conf"), dir.join("leases"));
        let mut text = format!(
            "interface lan\nstart {prefix}.1\nend {prefix}.100\nlease_file {}\npidfile /dev/null\n\
             opt subnet 255.255.255.0\nopt router {prefix}.254\n{more}\n",
            leases.display()
        );
        for number in numbers {
            text += &format!("static_lease {} {prefix}.{number}\n", Lan::mac(*number));
        }
        std::fs::write(&leases, "")?;
        std::fs::write(&file, text)?;
        self.spawn(&format!("busybox udhcpd -f {}", file.display()))
    }

    /// The network namespace.
    pub fn namespace(&self) -> &NetworkNamespace {
        &self.0
    }
}

impl Default for Lan {
    fn default() -> Lan {
        Lan::new()
    }
}

/// A virtual machine for the node image, with its disks.
#[derive(Debug)]
pub struct NodeVm {
    dir: tempfile::TempDir,
    network: Option<String>,
    netdev: String,
    mac: String,
    /// By default UEFI.
    pub firmware: Firmware,
    /// Whether it starts with its [card](NodeVm::card), as it does by default.
    pub has_card: bool,
    /// Further arguments of QEMU.
    pub arguments: Vec<String>,
}

impl NodeVm {
    /// A virtual machine without other nodes, with an address from DHCP. Returns the host's ports
    /// that are forwarded to `ports`. With an empty `config` it has none.
    ///
    /// # Errors
    /// The disks cannot be created.
    pub fn standalone<const N: usize>(config: &str, ports: [u16; N]) -> Result<(NodeVm, [u16; N])> {
        let mut host_ports = [0; N];
        // `restrict` blocks access to the host's network.
        let mut netdev = "user,id=n,restrict=on".to_owned();
        for (host_port, port) in host_ports.iter_mut().zip(ports) {
            *host_port = kontiki_base::testing::reserve_tcp_port()?.port();
            netdev += &format!(",hostfwd=tcp:127.0.0.1:{host_port}-:{port}");
        }
        Ok((NodeVm::new(config, netdev)?, host_ports))
    }

    fn new(config: &str, netdev: String) -> Result<NodeVm> {
        let dir = tempfile::tempdir()?;
        File::create(dir.path().join("state"))?.set_len(DISK_BYTES)?;
        let vm = NodeVm {
            dir,
            network: None,
            netdev,
            mac: "52:54:00:00:00:01".to_owned(),
            firmware: Firmware::Uefi,
            has_card: true,
            arguments: Vec::new(),
        };
        vm.set_config(config)?;
        Ok(vm)
    }

    /// Replaces the machine config on its volume. With an empty `config` there is none.
    ///
    /// # Errors
    /// The volume cannot be written.
    pub fn set_config(&self, config: &str) -> Result<()> {
        let seed = match config {
            "" => vec![0; 1 << 20],
            _ => kontiki_image::nocloud_volume(config)?,
        };
        Ok(std::fs::write(self.file("seed"), seed)?)
    }

    /// A path in the machine's temporary directory, where `disk` is its boot disk.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The network card, as a device of QEMU.
    pub fn card(&self) -> String {
        format!("virtio-net-pci,netdev=n,mac={}", self.mac)
    }

    /// Adds arguments of QEMU, which are separated by spaces.
    pub fn add_arguments(&mut self, arguments: &str) {
        self.arguments
            .extend(arguments.split(' ').map(str::to_owned));
    }

    /// Adds an empty disk of 2 GiB, which is `/dev/disk/by-id/virtio-NAME`.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn add_disk(&mut self, name: &str) -> Result<()> {
        let file = self.file(name);
        File::create(&file)?.set_len(2 << 30)?;
        self.add_arguments(&format!(
            "-drive if=none,id={name},format=raw,cache=unsafe,file={} -device virtio-blk-pci,drive={name},serial={name}",
            file.display()
        ));
        Ok(())
    }

    /// Formats the state disk as ext4, with copies of files of the host. Target
    /// paths are relative to `/var`.
    ///
    /// # Errors
    /// A file cannot be copied, or `mkfs.ext4` fails.
    pub fn preload_state_disk(&self, files: &[(&Path, &str)]) -> Result<()> {
        let tree = tempfile::tempdir()?;
        for (from, to) in files {
            let to = tree.path().join(to);
            std::fs::create_dir_all(to.parent().unwrap_or(&to))?;
            std::fs::copy(from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
        }
        let mut mkfs = Command::new("/sbin/mkfs.ext4");
        mkfs.args(["-O", "quota,project", "-E", "quotatype=prjquota"]);
        mkfs.args(["-q", "-F", "-d"]).arg(tree.path());
        command::run(mkfs.arg(self.dir.path().join("state")))?;
        Ok(())
    }

    /// Boots the kernel, the initramfs and the root file system of the image directly, with the
    /// state disk as `/dev/vdb`. The virtual machine is killed after the timeout.
    ///
    /// # Errors
    /// QEMU is not installed.
    pub fn start(&self, image: &NodeImageFiles, timeout: Duration) -> Result<QemuProcess> {
        let state = self.dir.path().join("state");
        let drives = [
            drive(&image.root, ",readonly=on"),
            drive(&state, ",cache=unsafe"),
        ];
        QemuConfig::new(
            &image.kernel,
            &image.initrd,
            detect_accelerator(&image.kernel)?,
        )
        .with_kernel_arguments("root=/dev/vda")
        .with_arguments(&["-drive", &drives[0], "-drive", &drives[1]])
        .with_arguments(
            &self
                .devices()
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
        )
        .with_memory_mib(MEMORY_MIB)
        .with_network(self.network.as_deref())
        .start(timeout)
    }

    /// Boots the disk image with the firmware. Changes to the disk persist until the next start.
    ///
    /// # Errors
    /// QEMU or its firmware is not installed.
    pub fn start_from_disk(
        &self,
        image: &NodeImageFiles,
        timeout: Duration,
    ) -> Result<QemuProcess> {
        let disk = self.dir.path().join("disk");
        if !disk.exists() {
            let sparse = ["--sparse=always", "--reflink=auto"];
            command::run(Command::new("cp").args(sparse).args([&image.disk, &disk]))?;
            fill_state_with_noise(&disk)?;
        }
        self.with_firmware(image)?.start(timeout)
    }

    /// Boots with the ISO in a CD drive, and a disk that begins with `old_data`. The firmware
    /// prefers the disk.
    ///
    /// # Errors
    /// QEMU or its firmware is not installed.
    pub fn start_from_iso(
        &self,
        image: &NodeImageFiles,
        old_data: &[u8],
        timeout: Duration,
    ) -> Result<QemuProcess> {
        std::fs::write(self.dir.path().join("disk"), old_data)?;
        let iso = format!("if=none,id=cd,media=cdrom,file={}", image.iso.display());
        let drive = ["-device", "ahci,id=sata", "-drive", &iso, "-device"];
        let config = self.with_firmware(image)?.with_arguments(&drive);
        let config = config.with_arguments(&["ide-cd,bus=sata.0,drive=cd,bootindex=2"]);
        config.start(timeout)
    }

    /// Boots with an empty disk, and so from the network.
    ///
    /// # Errors
    /// QEMU or its firmware is not installed.
    pub fn start_from_network(
        &self,
        image: &NodeImageFiles,
        timeout: Duration,
    ) -> Result<QemuProcess> {
        File::create(self.file("disk"))?;
        let order = ["-global", "virtio-net-pci.bootindex=2"];
        self.with_firmware(image)?
            .with_arguments(&order)
            .start(timeout)
    }

    fn with_firmware(&self, image: &NodeImageFiles) -> Result<QemuConfig> {
        let [disk, settings] = ["disk", "settings"].map(|name| self.dir.path().join(name));
        File::options()
            .write(true)
            .open(&disk)?
            .set_len(DISK_BYTES)?;
        let [code, variables] = ["CODE", "VARS"].map(|part| match self.firmware {
            Firmware::Uefi | Firmware::Bios => format!("/usr/share/OVMF/OVMF_{part}_4M.fd"),
            Firmware::SecureBoot => format!("/usr/share/OVMF/OVMF_{part}_4M.snakeoil.fd"),
            Firmware::Arm64Uefi => format!("/usr/share/AAVMF/AAVMF_{part}.fd"),
        });
        if !settings.exists() {
            std::fs::copy(variables, &settings)
                .context("there is no firmware; `tests/scripts/setup test` installs it")?;
        }
        let mut arguments = format!(
            "-drive if=none,id=disk,format=raw,cache=unsafe,file={}",
            disk.display()
        );
        if self.firmware != Firmware::Bios {
            let flash = "-drive if=pflash,format=raw,file";
            arguments += &format!(" {flash}={code},readonly=on {flash}={}", settings.display());
        }
        if self.firmware == Firmware::SecureBoot {
            arguments +=
                " -machine q35,smm=on -global driver=cfi.pflash01,property=secure,value=on";
        }
        let accelerator = match self.firmware {
            Firmware::Arm64Uefi => Accelerator::TcgArm64,
            _ => detect_accelerator(&image.kernel)?,
        };
        Ok(QemuConfig::with_firmware(accelerator)
            .with_arguments(&arguments.split(' ').collect::<Vec<_>>())
            .with_arguments(&["-device", "virtio-blk-pci,drive=disk,bootindex=1"])
            .with_arguments(
                &self
                    .devices()
                    .iter()
                    .map(String::as_str)
                    .collect::<Vec<_>>(),
            )
            .with_memory_mib(MEMORY_MIB)
            .with_network(self.network.as_deref()))
    }

    /// The volume with the machine config, the network card, and what was added.
    fn devices(&self) -> Vec<String> {
        let seed = drive(&self.file("seed"), ",readonly=on");
        let mut own = Vec::from(["-drive", &seed, "-netdev", &self.netdev].map(str::to_owned));
        if self.has_card {
            own.extend(["-device".to_owned(), self.card()]);
        }
        [&own[..], &self.arguments].concat()
    }
}

pub(crate) fn drive(file: &Path, more: &str) -> String {
    format!("if=virtio,format=raw,file={}{more}", file.display())
}

/// Whether KVM boots this kernel.
///
/// # Errors
/// The trial cannot be started.
pub fn detect_accelerator(kernel: &Path) -> Result<Accelerator> {
    accelerator::detect(
        kernel,
        &crate::find_host_program("busybox")?,
        &cache_dir()?.join("vm"),
    )
}

/// Waits until the console reports a ready node, and passes each line to `log`.
///
/// # Errors
/// The virtual machine ended, or its timeout has expired.
pub fn wait_until_ready(machine: &mut QemuProcess, mut log: impl FnMut(&str)) -> Result<()> {
    wait_for_line(machine, READY, &mut log).map(drop)
}

/// Waits until the machine has rebooted and its node is ready.
///
/// # Errors
/// See [`wait_until_ready`].
pub fn wait_for_reboot_and_ready(
    machine: &mut QemuProcess,
    mut log: impl FnMut(&str),
) -> Result<()> {
    wait_for_line(machine, BOOTED, &mut log)?;
    wait_until_ready(machine, log)
}

/// Returns the next line of the console that has this text.
///
/// # Errors
/// See [`wait_until_ready`].
pub fn wait_for_line(
    machine: &mut QemuProcess,
    wanted: &str,
    log: &mut impl FnMut(&str),
) -> Result<String> {
    while let Some(line) = machine.next_line()? {
        log(&line);
        if line.contains(wanted) {
            return Ok(line);
        }
    }
    bail!("the virtual machine ended before its console showed {wanted:?}")
}

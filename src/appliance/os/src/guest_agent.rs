//! Answers the host of a virtual machine in the protocol of QEMU's guest agent, with which Proxmox
//! and libvirt show addresses, shut down, and take consistent backups. No command runs a program,
//! or reads or writes a file. `docs/decisions/0099-terraform-modules-and-the-guest-agent.md` has
//! the reasons.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use kontiki_base::Tasks;
use kontiki_base::files::ignore_not_found;
use kontiki_host::Links;
use kontiki_host::filesystem::MountedFilesystem;
use kontiki_host::links::NetlinkLinks;
use kontiki_host::mounts::MountEntry;
use kontiki_json::{Value, json};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::api::MachineAction;
use crate::console::Console;

const PORTS_DIR: &str = "/sys/class/virtio-ports";
const PORT_NAME: &str = "org.qemu.guest_agent.0";
/// The host names a port some time after its driver has loaded, and can add one later.
const PORT_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A port without a client reads as empty. Proxmox connects for each command, and waits 3 s.
const CLIENT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A longer request is dropped.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Not valid in JSON. The receiver discards what has come before it.
const DELIMITER: u8 = 0xff;
/// The types of writable file systems on block devices.
const FREEZABLE: [&str; 3] = ["xfs", "ext4", "btrfs"];
const SYNC_DELIMITED: &str = "guest-sync-delimited";
/// The only command without a response.
const SHUTDOWN: &str = "guest-shutdown";
/// The commands, and whether each is served while the file systems are frozen.
const COMMANDS: [(&str, bool); 11] = [
    ("guest-sync", true),
    (SYNC_DELIMITED, true),
    ("guest-ping", true),
    ("guest-info", true),
    ("guest-fsfreeze-status", true),
    ("guest-fsfreeze-thaw", true),
    ("guest-fsfreeze-freeze", false),
    ("guest-get-host-name", false),
    ("guest-get-osinfo", false),
    ("guest-network-get-interfaces", false),
    (SHUTDOWN, false),
];

/// Serves the port of the guest agent, once the machine has one.
pub fn start(console: Console, act: impl Fn(MachineAction) + Send + 'static, tasks: &Tasks) {
    let link_tasks = tasks.child();
    tasks.spawn_transient_until_cancelled("guest agent", async move {
        let port = loop {
            match find_port() {
                Some(port) => break port,
                None => tokio::time::sleep(PORT_POLL_INTERVAL).await,
            }
        };
        let served = async {
            let guest = RunningMachine {
                links: NetlinkLinks::open(&link_tasks)?,
                runtime: Handle::current(),
                console,
                act: Box::new(act),
            };
            // Its own thread can thaw a file system on which the async runtime is blocked.
            anyhow::Ok(tokio::task::spawn_blocking(move || serve(&port, guest)).await??)
        };
        if let Err(e) = served.await {
            tracing::error!("the guest agent has stopped: {e:#}");
        }
    });
}

fn find_port() -> Option<PathBuf> {
    let mut ports = fs::read_dir(PORTS_DIR).ok()?.flatten();
    let name = |port: &Path| fs::read_to_string(port.join("name")).unwrap_or_default();
    let port = ports.find(|port| name(&port.path()).trim_end() == PORT_NAME)?;
    Some(Path::new("/dev").join(port.file_name()))
}

fn serve(port: &Path, guest: impl Guest) -> io::Result<()> {
    let mut port = File::options().read(true).write(true).open(port)?;
    let (mut agent, mut chunk) = (Agent::new(guest), [0; 4096]);
    let error = loop {
        let served = port.read(&mut chunk).and_then(|length| {
            if length == 0 {
                std::thread::park_timeout(CLIENT_POLL_INTERVAL);
            }
            port.write_all(&agent.receive(&chunk[..length]))
        });
        match served {
            Err(e) if e.kind() != ErrorKind::Interrupted => break e,
            _ => {}
        }
    };
    // No request could do it any more.
    if let Err(e) = agent.thaw() {
        tracing::error!("{e:#}");
    }
    Err(error)
}

/// An address of the machine, with the name and the MAC address of its link.
type LinkAddress = (String, String, IpNet);

/// The machine, as far as its host may see and change it.
trait Guest {
    fn name(&self) -> String;
    fn version(&self) -> String;
    fn addresses(&self) -> Result<Vec<LinkAddress>>;
    fn mounts(&self) -> io::Result<Vec<MountEntry>>;
    fn set_frozen(&self, mount_point: &Path, is_frozen: bool) -> io::Result<()>;
    fn start_action(&self, action: MachineAction);
}

struct RunningMachine {
    links: NetlinkLinks,
    runtime: Handle,
    console: Console,
    act: Box<dyn Fn(MachineAction) + Send>,
}

impl Guest for RunningMachine {
    fn name(&self) -> String {
        self.console.status().name
    }

    fn version(&self) -> String {
        self.console.status().version
    }

    /// Only those of the console: a host would take that of a Service for the machine's.
    fn addresses(&self) -> Result<Vec<LinkAddress>> {
        let own = self.console.status().addresses;
        self.runtime.block_on(async {
            let mut found = Vec::new();
            for (name, address) in self.links.addresses().await? {
                if own.contains(&address.addr())
                    && let Some(link) = self.links.link(&name).await?
                {
                    found.push((name, link.mac.to_string(), address));
                }
            }
            Ok(found)
        })
    }

    fn mounts(&self) -> io::Result<Vec<MountEntry>> {
        MountEntry::read_all()
    }

    fn set_frozen(&self, mount_point: &Path, is_frozen: bool) -> io::Result<()> {
        let file_system = MountedFilesystem::open(mount_point)?;
        if is_frozen {
            file_system.freeze()
        } else {
            file_system.thaw()
        }
    }

    fn start_action(&self, action: MachineAction) {
        (self.act)(action);
    }
}

#[derive(Deserialize)]
struct Request {
    execute: String,
    arguments: Option<Arguments>,
    /// Is repeated in the response.
    id: Option<Value>,
}

/// Those of all commands.
#[derive(Default, Deserialize)]
struct Arguments {
    id: Option<Value>,
    mode: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Return(Value),
    Error { class: &'static str, desc: String },
}

#[derive(Serialize)]
struct Response {
    #[serde(flatten)]
    outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<Value>,
}

/// The protocol: <https://www.qemu.org/docs/master/interop/qemu-ga-ref.html>.
struct Agent<G> {
    guest: G,
    /// The start of a request.
    pending: Vec<u8>,
    is_frozen: bool,
}

impl<G: Guest> Agent<G> {
    fn new(guest: G) -> Agent<G> {
        Agent {
            guest,
            pending: Vec::new(),
            is_frozen: false,
        }
    }

    /// Returns the responses to the requests that these bytes complete.
    fn receive(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        for (i, part) in bytes.split(|byte| *byte == DELIMITER).enumerate() {
            if i > 0 {
                self.pending.clear();
            }
            self.pending.extend(part);
            while let Some(request) = self.next_request() {
                if let Some(response) = self.respond(request, &mut out) {
                    serde_json::to_writer(&mut out, &response).expect("JSON values");
                    out.push(b'\n');
                }
            }
        }
        out
    }

    fn next_request(&mut self) -> Option<serde_json::Result<Request>> {
        let mut requests = serde_json::Deserializer::from_slice(&self.pending).into_iter();
        let (request, end) = (requests.next(), requests.byte_offset());
        let end = match &request {
            Some(Err(e)) if e.is_eof() && self.pending.len() <= REQUEST_BYTES_MAX => return None,
            Some(Ok(_)) => end,
            _ => self.pending.len(),
        };
        self.pending.drain(..end);
        request
    }

    /// Writes the delimiter to `out`, if one precedes the response.
    fn respond(
        &mut self,
        request: serde_json::Result<Request>,
        out: &mut Vec<u8>,
    ) -> Option<Response> {
        let error = |class, desc| Outcome::Error { class, desc };
        let Request {
            execute: name,
            arguments,
            id,
        } = match request {
            Ok(request) => request,
            Err(e) => {
                let outcome = error("GenericError", format!("JSON parse error, {e}"));
                return Some(Response { outcome, id: None });
            }
        };
        let outcome = match COMMANDS.iter().find(|(known, _)| *known == name) {
            None => error("CommandNotFound", format!("Kontiki has no command {name}")),
            Some((_, false)) if self.is_frozen => {
                error("CommandNotFound", "the file systems are frozen".to_owned())
            }
            Some(_) => match self.execute(&name, arguments.unwrap_or_default()) {
                Ok(_) if name == SHUTDOWN => return None,
                Ok(value) => {
                    out.extend((name == SYNC_DELIMITED).then_some(DELIMITER));
                    Outcome::Return(value)
                }
                Err(e) => error("GenericError", format!("{e:#}")),
            },
        };
        Some(Response { outcome, id })
    }

    fn execute(&mut self, name: &str, arguments: Arguments) -> Result<Value> {
        Ok(match name {
            "guest-sync" | SYNC_DELIMITED => arguments.id.context("the argument id is missing")?,
            "guest-ping" => json!({}),
            "guest-info" => {
                let commands = COMMANDS.iter().map(|(name, while_frozen)| {
                    let is_enabled = *while_frozen || !self.is_frozen;
                    json!({"name": *name, "enabled": is_enabled, "success-response": *name != SHUTDOWN})
                });
                let commands: Value = commands.collect();
                json!({"version": self.guest.version(), "supported_commands": commands})
            }
            "guest-get-host-name" => json!({"host-name": self.guest.name()}),
            "guest-get-osinfo" => {
                let (version, kernel) = (self.guest.version(), rustix::system::uname());
                json!({
                    "id": "kontiki", "name": "Kontiki", "pretty-name": format!("Kontiki {version}"), "version": version,
                    "kernel-release": kernel.release().to_string_lossy().into_owned(),
                    "machine": kernel.machine().to_string_lossy().into_owned(),
                })
            }
            "guest-network-get-interfaces" => interfaces(self.guest.addresses()?),
            "guest-fsfreeze-status" => {
                Value::from(if self.is_frozen { "frozen" } else { "thawed" })
            }
            "guest-fsfreeze-freeze" => json!(self.freeze()?),
            "guest-fsfreeze-thaw" => json!(self.thaw()?),
            SHUTDOWN => {
                self.guest.start_action(match arguments.mode.as_deref() {
                    None | Some("powerdown" | "halt") => MachineAction::Shutdown,
                    Some("reboot") => MachineAction::Reboot,
                    Some(mode) => bail!("there is no mode {mode}"),
                });
                Value::Null
            }
            _ => unreachable!("{name} is listed in COMMANDS"),
        })
    }

    /// Later mounts come first, as they may be stored on earlier ones.
    fn freeze(&mut self) -> Result<usize> {
        let mounts = self.guest.mounts()?;
        let mut frozen = 0;
        for mount_point in freezable(&mounts).into_iter().rev() {
            match self.guest.set_frozen(mount_point, true) {
                Ok(()) => frozen += 1,
                // A pod has ended; or the file system is frozen already, as under another name of
                // its device, which `qemu-ga` accepts too.
                Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::ResourceBusy) => {}
                Err(e) => {
                    self.thaw()?;
                    let context = format!("cannot freeze {}", mount_point.display());
                    return Err(e).context(context);
                }
            }
        }
        self.is_frozen = true;
        Ok(frozen)
    }

    /// Thaws all, also those that an earlier process has frozen, and those after one that fails.
    fn thaw(&mut self) -> Result<usize> {
        let mounts = self.guest.mounts()?;
        let thawed = freezable(&mounts).into_iter().map(|mount_point| {
            let result = ignore_not_found(self.guest.set_frozen(mount_point, false));
            result.with_context(|| format!("cannot thaw {}", mount_point.display()))
        });
        let thawed = Vec::from_iter(thawed);
        self.is_frozen = false;
        Ok(thawed.into_iter().collect::<Result<Vec<()>>>()?.len())
    }
}

/// The first mount point of each file system that can be frozen.
fn freezable(mounts: &[MountEntry]) -> Vec<&Path> {
    let mut devices = BTreeSet::new();
    let first = mounts
        .iter()
        .filter(|m| FREEZABLE.contains(&m.file_system.as_str()) && devices.insert(&m.source));
    first.map(|mount| mount.path.as_path()).collect()
}

fn interfaces(mut addresses: Vec<LinkAddress>) -> Value {
    addresses.sort();
    let links = addresses.chunk_by(|a, b| a.0 == b.0).map(|link| {
        let addresses = link.iter().map(|(_, _, address)| {
            let family = if address.addr().is_ipv4() { "ipv4" } else { "ipv6" };
            json!({"ip-address": address.addr().to_string(), "ip-address-type": family, "prefix": address.prefix_len()})
        });
        let (addresses, (name, mac, _)): (Value, _) = (addresses.collect(), &link[0]);
        json!({"name": name.as_str(), "hardware-address": mac.as_str(), "ip-addresses": addresses})
    });
    links.collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Records what is done to it.
    #[derive(Default)]
    struct FakeGuest {
        events: RefCell<Vec<String>>,
        /// The error of a freeze of `/var`.
        error: Option<ErrorKind>,
    }

    impl Guest for FakeGuest {
        fn name(&self) -> String {
            "raft-1".into()
        }

        fn version(&self) -> String {
            "1".into()
        }

        fn addresses(&self) -> Result<Vec<LinkAddress>> {
            Ok(Vec::new())
        }

        fn mounts(&self) -> io::Result<Vec<MountEntry>> {
            let lines = "/dev/dm-0 / squashfs ro\n/dev/vda4 /var xfs rw\n/dev/vda4 /etc/kontiki xfs rw\n/dev/sda /var/iscsi ext4 rw";
            Ok(MountEntry::parse_all(lines.as_bytes()))
        }

        fn set_frozen(&self, mount_point: &Path, is_frozen: bool) -> io::Result<()> {
            if let Some(error) = self.error
                && is_frozen
                && mount_point == Path::new("/var")
            {
                return Err(error.into());
            }
            let verb = if is_frozen { "freeze" } else { "thaw" };
            self.events
                .borrow_mut()
                .push(format!("{verb} {}", mount_point.display()));
            Ok(())
        }

        fn start_action(&self, action: MachineAction) {
            self.events.borrow_mut().push(format!("{action:?}"));
        }
    }

    fn call(agent: &mut Agent<FakeGuest>, name: &str) -> Value {
        let response = agent.receive(json!({"execute": name}).to_string().as_bytes());
        serde_json::from_slice(&response).unwrap_or(Value::Null)
    }

    #[test]
    fn a_delimiter_ends_a_torn_request_wherever_the_reads_end() {
        let sync = br#"{"execute":"guest-sync-delimited","arguments":{"id":7}}"#;
        let ping = b"\n{\"execute\":\"guest-ping\"}\n";
        let stream = [&b"{\"execute\":\"gue\xff"[..], sync, ping].concat();
        for length in 1..=stream.len() {
            let mut agent = Agent::new(FakeGuest::default());
            let out = Vec::from_iter(stream.chunks(length).flat_map(|c| agent.receive(c)));
            assert_eq!(out, b"\xff{\"return\":7}\n{\"return\":{}}\n", "{length}");
        }
    }

    #[test]
    fn garbage_and_endless_requests_get_an_error_and_are_dropped() {
        let endless = [&b"\""[..], &[b'a'; REQUEST_BYTES_MAX]].concat();
        for bytes in [&b"}{"[..], b"[]", b"null ", &endless] {
            let mut agent = Agent::new(FakeGuest::default());
            assert!(agent.receive(bytes).starts_with(b"{\"error\""));
            assert_eq!(call(&mut agent, "guest-ping"), json!({"return": {}}));
        }
    }

    #[test]
    fn each_listed_command_is_served_and_the_host_runs_no_program() {
        let class =
            |name| call(&mut Agent::new(FakeGuest::default()), name)["error"]["class"].clone();
        for (name, _) in COMMANDS {
            assert_ne!(class(name), "CommandNotFound", "{name}");
        }
        for name in ["guest-exec", "guest-file-open", "guest-set-user-password"] {
            assert_eq!(class(name), "CommandNotFound", "{name}");
        }
    }

    #[test]
    fn a_frozen_machine_is_not_shut_down_before_it_is_thawed() {
        let mut agent = Agent::new(FakeGuest::default());
        assert_eq!(
            call(&mut agent, "guest-fsfreeze-freeze"),
            json!({"return": 2})
        );
        assert_eq!(
            call(&mut agent, "guest-fsfreeze-status")["return"],
            "frozen"
        );
        assert!(!call(&mut agent, SHUTDOWN)["error"].is_null());
        call(&mut agent, "guest-fsfreeze-thaw");
        assert!(call(&mut agent, SHUTDOWN).is_null());
        let want = "freeze /var/iscsi, freeze /var, thaw /var, thaw /var/iscsi, Shutdown";
        assert_eq!(agent.guest.events.borrow().join(", "), want);
    }

    #[test]
    fn a_freeze_that_fails_leaves_nothing_frozen() {
        let mut agent = Agent::new(FakeGuest {
            error: Some(ErrorKind::Other),
            ..FakeGuest::default()
        });
        assert!(!call(&mut agent, "guest-fsfreeze-freeze")["error"].is_null());
        assert_eq!(
            call(&mut agent, "guest-fsfreeze-status")["return"],
            "thawed"
        );
        let want = "freeze /var/iscsi, thaw /var, thaw /var/iscsi";
        assert_eq!(agent.guest.events.borrow().join(", "), want);
    }

    #[test]
    fn a_file_system_that_is_frozen_already_or_gone_does_not_fail_a_backup() {
        for error in [ErrorKind::ResourceBusy, ErrorKind::NotFound] {
            let mut agent = Agent::new(FakeGuest {
                error: Some(error),
                ..FakeGuest::default()
            });
            let response = call(&mut agent, "guest-fsfreeze-freeze");
            assert_eq!(response, json!({"return": 1}), "{error}");
        }
    }
}

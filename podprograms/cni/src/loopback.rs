//! The plugin `loopback`, which containerd 1 runs for every pod.

use serde_json::{Value, json};

use crate::error::{Context, Error};
use crate::namespace::Namespace;
use crate::request::{Command, Header};
use crate::result;

pub(crate) const LINK: &str = "lo";

pub(crate) fn run(command: Command, header: Header) -> Result<Option<Value>, Error> {
    match command {
        Command::Add => return add(header).map(Some),
        Command::Del => {
            if let Some(pod) = Namespace::open_if_exists()? {
                pod.links.set_up(LINK, false).context("set lo down")?;
            }
        }
        Command::Check => {
            if !Namespace::open()?.links.get(LINK).context("read lo")?.is_up {
                return Err(Error::Check(LINK.into()));
            }
        }
        Command::Gc | Command::Status => {}
    }
    Ok(None)
}

fn add(header: Header) -> Result<Value, Error> {
    let pod = Namespace::open()?;
    pod.links.set_up(LINK, true).context("set lo up")?;
    if let Some(previous) = header.prev_result {
        return Ok(previous);
    }
    let link = pod.links.get(LINK).context("read lo")?;
    let addresses = pod.links.addresses(Some(link.index)).context("read lo")?;
    let ips = addresses
        .into_iter()
        .map(|address| result::ip(&header.cni_version, address, None, 0));
    Ok(json!({
        "cniVersion": header.cni_version,
        "interfaces": [{"name": LINK, "mac": link.mac.to_string(), "sandbox": pod.path}],
        "ips": Vec::from_iter(ips),
        "dns": {},
    }))
}

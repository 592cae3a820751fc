//! Allocates the addresses of pods, in the files of `host-local`: one for each address with its
//! owner, `last_reserved_ip.N` for each range, and `lock`.
//!
//! Nothing is synced: a power loss ends the pods too.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use crate::error::{Context, Error, if_exists};
use crate::request::{Attachment, Network};

fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// The address of this number, with the prefix length of the range.
fn in_range(range: IpNet, number: u128) -> IpNet {
    let address = match range {
        IpNet::V4(_) => Ipv4Addr::from_bits(number as u32).into(),
        IpNet::V6(_) => Ipv6Addr::from_bits(number).into(),
    };
    IpNet::new_assert(address, range.prefix_len())
}

pub(crate) fn gateway(range: IpNet) -> IpNet {
    in_range(range, to_number(range.network()) + 1)
}

/// The addresses for pods. The first and the last address of a range belong to the tunnel, or are
/// the broadcast address.
fn usable(range: IpNet) -> std::ops::Range<u128> {
    to_number(range.network()) + 2..to_number(range.broadcast())
}

/// All usable addresses, from the one after `last` on, so that a released one is reused late.
fn candidates(range: IpNet, last: Option<IpAddr>) -> impl Iterator<Item = IpNet> {
    let all = usable(range);
    let last = last.filter(|ip| range.contains(ip)).map(to_number);
    let next = last
        .filter(|n| all.contains(n))
        .map_or(all.start, |n| n + 1);
    (next..all.end)
        .chain(all.start..next)
        .map(move |number| in_range(range, number))
}

fn open_private(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
}

/// Truncating the file first would make ext4 write it to the disk at once.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = open_private(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}

/// The allocated addresses of a network. Other processes wait until it is dropped, or its process
/// has ended.
pub(crate) struct Allocations {
    dir: PathBuf,
    _lock: File,
}

impl Allocations {
    pub(crate) fn lock(network: &Network) -> Result<Allocations, Error> {
        let dir = network.data_dir.join(&network.name);
        let lock = || {
            fs::create_dir_all(&dir)?;
            let file = open_private(&dir.join("lock"))?;
            file.lock().map(|()| file)
        };
        let lock = lock().context(format_args!("lock {}", dir.display()))?;
        Ok(Allocations { dir, _lock: lock })
    }

    /// As [`Allocations::lock`], but `None` if no address was ever allocated. It needs no space.
    pub(crate) fn lock_if_exists(network: &Network) -> Result<Option<Allocations>, Error> {
        let exists = network.data_dir.join(&network.name).exists();
        exists.then(|| Allocations::lock(network)).transpose()
    }

    fn path(&self, address: IpAddr) -> PathBuf {
        self.dir.join(address.to_string())
    }

    /// `None` also for the empty file that a crash or a power loss has left.
    pub(crate) fn owner(&self, address: IpAddr) -> Result<Option<Attachment>, Error> {
        let content = if_exists(fs::read(self.path(address)));
        let content = content.context(format_args!("read the owner of {address}"))?;
        let text = String::from_utf8_lossy(content.as_deref().unwrap_or_default());
        let text = text.trim_matches(|c: char| c == '\0' || c.is_whitespace());
        let (container_id, ifname) = text.split_once("\r\n").unwrap_or((text, ""));
        Ok((!text.is_empty()).then(|| Attachment {
            container_id: container_id.to_owned(),
            ifname: ifname.to_owned(),
        }))
    }

    pub(crate) fn list(&self) -> Result<Vec<(IpAddr, Attachment)>, Error> {
        let mut all = Vec::new();
        for file in fs::read_dir(&self.dir).context("list the allocated addresses")? {
            let name = file.context("list the allocated addresses")?.file_name();
            if let Some(address) = name.to_str().and_then(|name| name.parse().ok()) {
                all.extend(self.owner(address)?.map(|owner| (address, owner)));
            }
        }
        Ok(all)
    }

    /// Reserves an address of each range, or none at all.
    pub(crate) fn reserve(
        &self,
        ranges: &[IpNet],
        requested: &[IpAddr],
        owner: &Attachment,
    ) -> Result<Vec<IpNet>, Error> {
        let is_usable = |ip: IpAddr| {
            let mut ranges = ranges.iter();
            ranges.any(|range| range.contains(&ip) && usable(*range).contains(&to_number(ip)))
        };
        if let Some(ip) = requested.iter().find(|ip| !is_usable(**ip)) {
            return Err(Error::AddressUnavailable(*ip));
        }
        let last_file = |index| self.dir.join(format!("last_reserved_ip.{index}"));
        let mut chosen = Vec::new();
        for (index, range) in ranges.iter().enumerate() {
            chosen.push(match requested.iter().find(|ip| range.contains(*ip)) {
                Some(ip) if self.owner(*ip)?.is_some() => {
                    return Err(Error::AddressUnavailable(*ip));
                }
                Some(ip) => in_range(*range, to_number(*ip)),
                None => self.next_free(*range, &last_file(index))?,
            });
        }
        let content = format!("{}\r\n{}", owner.container_id, owner.ifname);
        for (index, address) in chosen.iter().map(IpNet::addr).enumerate() {
            if let Err(e) = overwrite(&self.path(address), &content) {
                for address in &chosen {
                    drop(self.release(address.addr()));
                }
                return Err(e).context(format_args!("reserve {address}"));
            }
            // It only delays the reuse of addresses.
            drop(overwrite(&last_file(index), &address.to_string()));
        }
        Ok(chosen)
    }

    fn next_free(&self, range: IpNet, last_file: &Path) -> Result<IpNet, Error> {
        let last = fs::read_to_string(last_file)
            .ok()
            .and_then(|text| text.parse().ok());
        for address in candidates(range, last) {
            if self.owner(address.addr())?.is_none() {
                return Ok(address);
            }
        }
        Err(Error::RangeFull(range))
    }

    pub(crate) fn release(&self, address: IpAddr) -> Result<(), Error> {
        let removed = if_exists(fs::remove_file(self.path(address)));
        removed.map(drop).context(format_args!("release {address}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_follow_the_last_address_and_wrap_around() {
        for (range, last, expected) in [
            ("10.0.0.0/29", "", "2 3 4 5 6"),
            ("10.0.0.0/29", "10.0.0.4", "5 6 2 3 4"),
            ("10.0.0.0/29", "10.0.0.6", "2 3 4 5 6"),
            ("10.0.0.0/29", "10.0.1.4", "2 3 4 5 6"),
            ("10.0.0.0/29", "::10.0.0.4", "2 3 4 5 6"),
            ("fd00::/125", "fd00::5", "6 2 3 4 5"),
        ] {
            let all = candidates(range.parse().expect("valid"), last.parse().ok());
            let all = Vec::from_iter(all.map(|ip| (to_number(ip.addr()) & 7).to_string()));
            assert_eq!(all.join(" "), expected, "{range} after {last}");
        }
    }
}

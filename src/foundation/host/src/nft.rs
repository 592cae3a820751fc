//! [`Nft`]: changes the kernel's nftables rules with `nft` scripts, and lists the contents of
//! tables.
//!
//! Scripts are used instead of JSON because they are readable in logs and tests, and because nft
//! 1.0 supports some statements (dnat by a map of address and port) only in scripts.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_base::IpFamily;
use serde::Deserialize;

use crate::command::{CommandError, HostProgram};

pub mod elements;
mod fake;

use elements::{Element, ElementSocket};
pub use fake::{FakeNft, FakeTable};

/// The program `nft`.
pub const NFT: HostProgram = HostProgram {
    name: "nft",
    package: "nftables",
};

/// Matches IPv6 neighbour discovery packets. IPv4 needs no such rule, because ARP bypasses its
/// tables. Routers do not forward packets with this hop limit.
pub const NEIGHBOUR_DISCOVERY: &str =
    "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255";

/// The name of a family in nft, for tables and for the header in rules: `ip` or `ip6`.
pub fn family_name(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "ip",
        IpFamily::V6 => "ip6",
    }
}

/// The type of a family's addresses in nft.
pub fn address_type(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "ipv4_addr",
        IpFamily::V6 => "ipv6_addr",
    }
}

/// Family and name of a table, as in `ip6 filter`.
pub fn qualified_table_name(family: IpFamily, name: &str) -> String {
    format!("{} {name}", family_name(family))
}

/// A transaction failed and changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum NftError {
    /// The `nft` program is missing or failed.
    #[error("the packet filter was not changed")]
    Command(#[from] CommandError),
    /// The kernel refused to change elements.
    #[error("the elements of a set or map were not changed")]
    Elements(#[source] std::io::Error),
    /// The kernel did not report a chain.
    #[error("cannot read a chain")]
    Chain(#[source] std::io::Error),
    /// The output of `nft` cannot be parsed.
    #[error("cannot parse the output of nft")]
    Output(#[from] serde_json::Error),
}

/// The names of the objects in a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableObjectNames {
    /// The chains.
    pub chains: BTreeSet<String>,
    /// The maps.
    pub maps: BTreeSet<String>,
    /// The sets.
    pub sets: BTreeSet<String>,
}

/// How often components read the [`ChainState`] of their rules, to restore them within a second.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What other programs change in a chain. The default is that of a missing chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainState {
    /// The number of its rules, and of rules that jump to it.
    pub rules: u32,
    /// Whether its policy is `drop`.
    pub drops: bool,
    /// The kernel's number of its table. A table that is created again gets another.
    pub table_handle: u64,
}

/// A table as its owner has written it. The reload of a firewall empties it, or replaces it with
/// the outdated copy that `nft list ruleset` has saved.
#[derive(Clone, Copy, Debug)]
pub struct WrittenTable {
    /// Family, table and a base chain with rules.
    names: [&'static str; 3],
    handle: Option<u64>,
}

impl WrittenTable {
    /// Records a table that has just been written. `chain` is one of its base chains.
    pub fn record(
        nft: &dyn Nft,
        family: &'static str,
        table: &'static str,
        chain: &'static str,
    ) -> WrittenTable {
        let state = nft.chain_state(family, table, chain);
        WrittenTable {
            names: [family, table, chain],
            handle: state.ok().map(|state| state.table_handle),
        }
    }

    /// Whether another program is known to have emptied, removed or replaced the table.
    pub fn is_lost(&self, nft: &dyn Nft) -> bool {
        let [family, table, chain] = self.names;
        nft.chain_state(family, table, chain).is_ok_and(|state| {
            state.rules == 0 || self.handle.is_some_and(|own| own != state.table_handle)
        })
    }
}

/// The packet filter of the host.
#[async_trait]
pub trait Nft: Send + Sync + 'static {
    /// Runs an nft script as one atomic transaction.
    async fn run(&self, commands: &str) -> Result<(), NftError>;

    /// Deletes tables, each given as family and name. It is no error if they do not exist.
    async fn delete_tables(&self, tables: &[&str]) -> Result<(), NftError> {
        let commands: String = tables.iter().map(|t| delete_table_commands(t)).collect();
        match self.run(&commands).await {
            // Without nft no table can exist, as on a master that runs no pods.
            Err(NftError::Command(CommandError::Missing { .. })) => Ok(()),
            other => other,
        }
    }

    /// Deletes and then adds elements of sets and maps in an `ip` or `ip6` table as one atomic
    /// transaction, much faster than [`Nft::run`]. Elements of the same set should be adjacent.
    async fn change_elements(
        &self,
        family: IpFamily,
        name: &str,
        delete: &[Element],
        add: &[Element],
    ) -> Result<(), NftError>;

    /// The names of the objects in a table; `None` if it does not exist. The family is `ip`, `ip6`,
    /// `inet`, `arp` or `bridge`.
    async fn object_names(
        &self,
        family: &str,
        table: &str,
    ) -> Result<Option<TableObjectNames>, NftError>;

    /// Whether a chain exists. Fast even for large tables.
    async fn has_chain(&self, family: &str, table: &str, chain: &str) -> Result<bool, NftError>;

    /// The state of a chain in an `ip`, `ip6`, `inet`, `arp` or `bridge` table. It takes
    /// microseconds once the kernel has loaded nftables.
    ///
    /// # Errors
    /// The kernel refused.
    fn chain_state(&self, family: &str, table: &str, chain: &str) -> Result<ChainState, NftError>;
}

/// The nft commands that delete a table, given as family and name, whether or not it exists.
pub fn delete_table_commands(table: &str) -> String {
    format!("add table {table}\ndelete table {table}\n")
}

/// The kernel's packet filter, accessed with the `nft` program, and over netlink for elements.
pub struct NftProgram {
    socket: Option<ElementSocket>,
}

impl std::fmt::Debug for NftProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NftProgram")
    }
}

impl NftProgram {
    /// Opens the packet filter of the calling thread's network namespace. Without a netlink socket,
    /// `nft` also changes elements.
    pub fn open() -> NftProgram {
        NftProgram {
            socket: ElementSocket::open().ok(),
        }
    }
}

#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Item>,
}

/// An item of a listing. Other types of items are ignored.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Item {
    chain: Option<NamedTableObject>,
    map: Option<NamedTableObject>,
    set: Option<NamedTableObject>,
}

#[derive(Deserialize)]
struct NamedTableObject {
    #[serde(default)]
    table: String,
    name: String,
}

fn is_not_found(e: &CommandError) -> bool {
    // Decides by text: nft exits with 1 for every error of the kernel.
    matches!(e, CommandError::Failed { stderr, .. } if stderr.contains("No such file or directory"))
}

#[async_trait]
impl Nft for NftProgram {
    async fn run(&self, commands: &str) -> Result<(), NftError> {
        NFT.run(&["-f", "-"], commands.as_bytes()).await?;
        Ok(())
    }

    async fn change_elements(
        &self,
        family: IpFamily,
        name: &str,
        delete: &[Element],
        add: &[Element],
    ) -> Result<(), NftError> {
        let socket = self.socket.as_ref();
        // `change` returns `None` if the elements do not fit into one netlink batch.
        match socket.and_then(|s| s.change(family, name, delete, add)) {
            Some(result) => result.map_err(NftError::Elements),
            None => {
                let commands =
                    elements::to_commands(&qualified_table_name(family, name), delete, add);
                self.run(&commands).await
            }
        }
    }

    async fn object_names(
        &self,
        family: &str,
        table: &str,
    ) -> Result<Option<TableObjectNames>, NftError> {
        // `-t` omits the elements of maps and sets.
        match NFT
            .run(&["-j", "-t", "list", "table", family, table], b"")
            .await
        {
            Ok(json) => parse_names(&json).map(Some),
            Err(e) if is_not_found(&e) => Ok(None),
            Err(e) => Err(e.into()),
        }
    }

    async fn has_chain(&self, family: &str, table: &str, chain: &str) -> Result<bool, NftError> {
        // To list one chain, nft also reads much of its table. To list all chains, it reads nothing
        // else.
        let json = NFT.run(&["-j", "list", "chains", family], b"").await?;
        let listing: Listing = serde_json::from_slice(&json)?;
        let mut chains = listing.nftables.into_iter().filter_map(|i| i.chain);
        Ok(chains.any(|c| c.table == table && c.name == chain))
    }

    fn chain_state(&self, family: &str, table: &str, chain: &str) -> Result<ChainState, NftError> {
        let socket = self
            .socket
            .as_ref()
            .ok_or(std::io::ErrorKind::NotConnected.into());
        socket
            .and_then(|socket| socket.chain_state(family, table, chain))
            .map_err(NftError::Chain)
    }
}

fn parse_names(json: &[u8]) -> Result<TableObjectNames, NftError> {
    let listing: Listing = serde_json::from_slice(json)?;
    let mut names = TableObjectNames::default();
    for item in listing.nftables {
        names.chains.extend(item.chain.map(|n| n.name));
        names.maps.extend(item.map.map(|n| n.name));
        names.sets.extend(item.set.map(|n| n.name));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_parsed_and_other_items_ignored() {
        let json = br#"{"nftables": [{"metainfo": {"version": "1.0.6"}}, {"table": {"family": "ip", "name": "t"}},
            {"map": {"name": "m", "type": ["ipv4_addr"], "map": "verdict"}}, {"set": {"name": "s", "type": "ipv4_addr"}},
            {"chain": {"name": "c", "hook": "output"}}, {"rule": {"chain": "c", "expr": [{"jump": {"target": "d"}}]}}]}"#;
        let n = parse_names(json).expect("valid");
        assert_eq!(n.chains, ["c".to_owned()].into());
        assert_eq!(
            (n.maps, n.sets),
            (["m".to_owned()].into(), ["s".to_owned()].into())
        );
    }
}

//! A packet filter in memory, for tests. It supports the commands that Kontiki uses, one per line,
//! and returns the kernel's errors for missing, duplicate and referenced objects.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use kontiki_base::IpFamily;
use parking_lot::Mutex;

use super::elements::{self, Element};
use super::{ChainState, Nft, NftError, TableObjectNames};
use crate::command::CommandError;

/// A table with its objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FakeTable {
    /// The rules of each chain, in order.
    pub chains: BTreeMap<String, Vec<String>>,
    /// The elements of each map.
    pub maps: BTreeMap<String, BTreeMap<String, String>>,
    /// The elements of each set.
    pub sets: BTreeMap<String, BTreeSet<String>>,
    /// The text in braces of each declaration that has one.
    pub declarations: BTreeMap<String, String>,
}

/// Tables by `family name`.
type FakeNftTables = BTreeMap<String, FakeTable>;

/// A packet filter in memory.
#[derive(Debug, Default)]
pub struct FakeNft {
    tables: Mutex<FakeNftTables>,
    pending_failures: Mutex<u32>,
    transactions: Mutex<Vec<String>>,
}

impl FakeNft {
    /// A table, if it exists.
    pub fn table(&self, family: &str, name: &str) -> Option<FakeTable> {
        self.tables.lock().get(&format!("{family} {name}")).cloned()
    }

    /// The scripts of all successful transactions.
    pub fn transactions(&self) -> Vec<String> {
        self.transactions.lock().clone()
    }

    /// Makes the next `count` transactions fail.
    pub fn fail_next(&self, count: u32) {
        *self.pending_failures.lock() = count;
    }
}

fn nft_failure(stderr: String) -> NftError {
    NftError::Command(CommandError::Failed {
        program: "nft",
        exit_code: Some(1),
        stderr,
    })
}

/// The names that a rule or value refers to with `goto`, `jump` and `@`.
fn references(text: &str) -> impl Iterator<Item = &str> {
    let words: Vec<&str> = text
        .split([' ', ',', ';', '{', '}'])
        .filter(|w| !w.is_empty())
        .collect();
    let jumps: Vec<&str> = words
        .windows(2)
        .filter(|w| matches!(w[0], "goto" | "jump"))
        .map(|w| w[1])
        .collect();
    let sets: Vec<&str> = words.iter().filter_map(|w| w.strip_prefix('@')).collect();
    jumps.into_iter().chain(sets)
}

impl FakeTable {
    fn has_object(&self, name: &str) -> bool {
        self.chains.contains_key(name)
            || self.maps.contains_key(name)
            || self.sets.contains_key(name)
    }

    fn is_referenced(&self, name: &str) -> bool {
        let rules = self.chains.values().flatten();
        let values = self.maps.values().flat_map(BTreeMap::values);
        rules
            .chain(values)
            .any(|text| references(text).any(|r| r == name))
    }

    fn check_references(&self, text: &str) -> Result<(), String> {
        match references(text).find(|r| !self.has_object(r)) {
            Some(missing) => Err(format!("{missing}: No such file or directory")),
            None => Ok(()),
        }
    }

    fn declare(&mut self, kind: &str, name: &str, rest: &str) -> Result<(), String> {
        if !rest.is_empty() {
            let old = self.declarations.insert(name.to_owned(), rest.to_owned());
            if old.is_some_and(|old| old != rest) {
                return Err(format!("{name}: File exists"));
            }
        }
        match kind {
            "chain" => drop(self.chains.entry(name.to_owned()).or_default()),
            "map" => drop(self.maps.entry(name.to_owned()).or_default()),
            "set" => drop(self.sets.entry(name.to_owned()).or_default()),
            _ => return Err(format!("syntax error at {kind}")),
        }
        Ok(())
    }

    fn flush(&mut self, kind: &str, name: &str) -> Result<(), String> {
        let found = match kind {
            "chain" => self.chains.get_mut(name).map(Vec::clear),
            "map" => self.maps.get_mut(name).map(BTreeMap::clear),
            "set" => self.sets.get_mut(name).map(BTreeSet::clear),
            _ => None,
        };
        found.ok_or_else(|| format!("flush {kind} {name}: No such file or directory"))
    }

    fn delete(&mut self, kind: &str, name: &str) -> Result<(), String> {
        if self.is_referenced(name) {
            return Err(format!("delete {kind} {name}: Device or resource busy"));
        }
        let found = match kind {
            "chain" => self.chains.remove(name).is_some(),
            "map" => self.maps.remove(name).is_some(),
            "set" => self.sets.remove(name).is_some(),
            _ => false,
        };
        self.declarations.remove(name);
        if found {
            Ok(())
        } else {
            Err(format!("delete {kind} {name}: No such file or directory"))
        }
    }

    fn change_elements(&mut self, add: bool, name: &str, rest: &str) -> Result<(), String> {
        let list = rest.trim().trim_start_matches('{').trim_end_matches('}');
        for element in list.split(',').map(str::trim).filter(|e| !e.is_empty()) {
            let (key, value) = element.split_once(" : ").unwrap_or((element, ""));
            self.check_references(value)?;
            let missing = || format!("{name} {key}: No such file or directory");
            if let Some(map) = self.maps.get_mut(name) {
                match (add, map.get(key)) {
                    (true, Some(old)) if old != value => {
                        return Err(format!("{name} {key}: File exists"));
                    }
                    (true, _) => drop(map.insert(key.to_owned(), value.to_owned())),
                    (false, Some(_)) => drop(map.remove(key)),
                    (false, None) => return Err(missing()),
                }
            } else {
                let set = self
                    .sets
                    .get_mut(name)
                    .ok_or_else(|| format!("{name}: No such file or directory"))?;
                if add {
                    set.insert(key.to_owned());
                } else if !set.remove(key) {
                    return Err(missing());
                }
            }
        }
        Ok(())
    }
}

fn execute(tables: &mut FakeNftTables, line: &str) -> Result<(), String> {
    let mut words = line.splitn(6, ' ');
    let mut word = || words.next().unwrap_or_default();
    let (verb, kind, family, table) = (word(), word(), word(), word());
    let (name, rest) = (word(), word());
    let key = format!("{family} {table}");
    if kind == "table" {
        match verb {
            "add" => drop(tables.entry(key).or_default()),
            "delete" if tables.remove(&key).is_some() => {}
            "delete" => return Err(format!("table {key}: No such file or directory")),
            _ => return Err(format!("syntax error: {line}")),
        }
        return Ok(());
    }
    let objects = tables
        .get_mut(&key)
        .ok_or_else(|| format!("table {key}: No such file or directory"))?;
    match (verb, kind) {
        ("add", "rule") => {
            objects.check_references(rest)?;
            let chain = objects
                .chains
                .get_mut(name)
                .ok_or_else(|| format!("chain {name}: No such file or directory"))?;
            chain.push(rest.to_owned());
            Ok(())
        }
        ("add" | "delete", "element") => objects.change_elements(verb == "add", name, rest),
        ("add", _) => objects.declare(kind, name, rest),
        ("flush", _) => objects.flush(kind, name),
        ("delete", _) => objects.delete(kind, name),
        _ => Err(format!("syntax error: {line}")),
    }
}

#[async_trait]
impl Nft for FakeNft {
    async fn run(&self, commands: &str) -> Result<(), NftError> {
        {
            let mut failures = self.pending_failures.lock();
            if *failures > 0 {
                *failures -= 1;
                return Err(nft_failure("injected failure".into()));
            }
        }
        let mut tables = self.tables.lock();
        let mut next = tables.clone();
        for line in commands.lines().map(str::trim).filter(|l| !l.is_empty()) {
            execute(&mut next, line).map_err(nft_failure)?;
        }
        *tables = next;
        self.transactions.lock().push(commands.to_owned());
        Ok(())
    }

    async fn change_elements(
        &self,
        family: IpFamily,
        name: &str,
        delete: &[Element],
        add: &[Element],
    ) -> Result<(), NftError> {
        let commands =
            elements::to_commands(&super::qualified_table_name(family, name), delete, add);
        self.run(&commands).await
    }

    async fn object_names(
        &self,
        family: &str,
        table: &str,
    ) -> Result<Option<TableObjectNames>, NftError> {
        Ok(self.table(family, table).map(|t| TableObjectNames {
            chains: t.chains.into_keys().collect(),
            maps: t.maps.into_keys().collect(),
            sets: t.sets.into_keys().collect(),
        }))
    }

    async fn has_chain(&self, family: &str, table: &str, chain: &str) -> Result<bool, NftError> {
        Ok(self
            .table(family, table)
            .is_some_and(|t| t.chains.contains_key(chain)))
    }

    fn chain_state(&self, family: &str, table: &str, chain: &str) -> Result<ChainState, NftError> {
        let tables = self.tables.lock();
        let table = tables.get(&format!("{family} {table}"));
        let rules = table.and_then(|t| t.chains.get(chain)).map_or(0, Vec::len);
        let declaration = table.and_then(|t| t.declarations.get(chain));
        Ok(ChainState {
            rules: rules.try_into().unwrap_or(u32::MAX),
            drops: declaration.is_some_and(|text| text.contains("policy drop")),
            table_handle: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn transactions_are_atomic() {
        let nft = FakeNft::default();
        nft.run("add table ip t\nadd chain ip t a\nadd chain ip t b\nadd rule ip t a jump b\n")
            .await
            .expect("valid");
        let before = nft.table("ip", "t");
        nft.run("add chain ip t c\ndelete chain ip t b\n")
            .await
            .expect_err("b is referenced");
        nft.run("add rule ip t a jump nowhere\n")
            .await
            .expect_err("no such chain");
        assert_eq!(nft.table("ip", "t"), before);
        nft.run("flush chain ip t a\ndelete chain ip t b\n")
            .await
            .expect("b is no longer referenced");
        assert!(!nft.has_chain("ip", "t", "b").await.expect("works"));
    }

    #[tokio::test]
    async fn elements_are_added_and_deleted() {
        let nft = FakeNft::default();
        nft.run("add table ip t\nadd chain ip t c\nadd map ip t m { type x : verdict; }\nadd element ip t m { 1 . 2 : goto c, 3 : drop }")
            .await
            .expect("valid");
        nft.run("add element ip t m { 3 : goto c }")
            .await
            .expect_err("it has another value");
        nft.run("delete element ip t m { 4 }")
            .await
            .expect_err("there is none");
        nft.run("delete element ip t m { 1 . 2 }\ndelete chain ip t c")
            .await
            .expect("valid");
        assert_eq!(
            nft.table("ip", "t").expect("there").maps["m"],
            [("3".to_owned(), "drop".to_owned())].into()
        );
    }
}

//! Builds nft scripts: the text of one transaction on the service proxy's table. No I/O.

use std::fmt::Write as _;

use kontiki_base::IpFamily;
use kontiki_host::nft::{self, elements::Element};

use super::NAME;

/// The commands of a transaction, in the syntax of nft.
pub(super) struct NftScript {
    /// Family and name of the table.
    pub(super) table: String,
    pub(super) text: String,
}

impl NftScript {
    pub(super) fn new(family: IpFamily) -> NftScript {
        NftScript {
            table: nft::table(family, NAME),
            text: String::new(),
        }
    }

    pub(super) fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    pub(super) fn command(&mut self, verb: &str, object: &str, rest: &str) {
        writeln!(self.text, "{verb} {object} {} {rest}", self.table)
            .expect("writing to a String does not fail");
    }

    pub(super) fn rules(&mut self, chain: &str, rules: &[String]) {
        for rule in rules {
            self.command("add", "rule", &format!("{chain} {rule}"));
        }
    }

    pub(super) fn elements(&mut self, add: &[Element]) {
        self.text += &nft::elements::commands(&self.table, &[], add);
    }
}

/// An update of the table, in this order: chains are added before the elements that refer to them, and removed after them.
pub(super) struct TableUpdate {
    pub(super) before: NftScript,
    pub(super) delete: Vec<Element>,
    pub(super) add: Vec<Element>,
    pub(super) after: NftScript,
}

impl TableUpdate {
    pub(super) fn new(family: IpFamily) -> TableUpdate {
        TableUpdate {
            before: NftScript::new(family),
            delete: Vec::new(),
            add: Vec::new(),
            after: NftScript::new(family),
        }
    }
}

//! What differs between the served versions of Kubernetes. A source tree describes only the newest;
//! the others keep what the tables have said about them.

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::{Context, Result};

const RELEASES: &str = "src/api/api/releases.tsv";

/// The minor numbers of the served versions, in ascending order. The last is that of the tree.
pub(super) struct ServedMinors(Vec<u32>);

impl ServedMinors {
    pub(super) fn read() -> Result<ServedMinors> {
        let text = std::fs::read_to_string(RELEASES).context(RELEASES)?;
        let minor = |row: &str| row.split_once("\tv1.")?.1.split('.').next()?.parse().ok();
        let minors: Option<Vec<u32>> = text.lines().skip(1).map(minor).collect();
        let minors = minors.filter(|minors| !minors.is_empty());
        Ok(ServedMinors(minors.with_context(|| {
            format!("each row of {RELEASES} needs a release and a version such as v1.37.0")
        })?))
    }

    pub(super) fn newest(&self) -> u32 {
        self.0[self.0.len() - 1]
    }

    /// Appends the column `since`: the first version that has the row, or empty if all served
    /// versions have it. So many `key_columns` identify a row in the `old` table.
    pub(super) fn with_since(&self, rows: &[String], old: &str, key_columns: usize) -> Vec<String> {
        let key = |row| Vec::from_iter(str::split(row, '\t').take(key_columns));
        let since = |row: &str| row.rsplit('\t').next()?.parse().ok();
        let known: HashMap<_, Option<u32>> = old.lines().map(|r| (key(r), since(r))).collect();
        (rows.iter())
            .map(
                |row| match known.get(&key(row)).unwrap_or(&Some(self.newest())) {
                    Some(since) if *since > self.0[0] => format!("{row}\t{since}"),
                    _ => format!("{row}\t"),
                },
            )
            .collect()
    }

    /// The new `NAME.earlier.tsv`: the minor number of the earlier version, and those of its rows
    /// about stable APIs that the newest version has changed or removed. Two columns identify a
    /// row, and so many `columns` count. `old` and `old_earlier` are the files before this run.
    pub(super) fn earlier_rows(
        &self,
        newest: &[String],
        columns: usize,
        old: &str,
        old_earlier: &str,
    ) -> String {
        let start = |row: &str, n| Vec::from_iter(row.split('\t').take(n)).join("\t");
        let minor = self.0[0].to_string();
        // After the first run for a version, `old` is of the newest version already.
        let is_repeated = old_earlier.lines().next() == Some(&minor);
        let overrides = old_earlier.lines().skip(1).filter(|_| is_repeated);
        let rows = old.lines().skip(1).chain(overrides);
        let rows = BTreeMap::from_iter(rows.map(|row| (start(row, 2), start(row, columns))));
        let newest = HashSet::<_>::from_iter(newest.iter().map(|row| start(row, columns)));
        let is_stable = |row: &str| !["alpha", "beta"].iter().any(|s| start(row, 1).contains(s));
        let differing = rows.into_values();
        let differing = differing.filter(|row| is_stable(row) && !newest.contains(row));
        let lines = [minor].into_iter().chain(differing);
        lines.map(|line| line + "\n").collect()
    }

    /// The rows of `feature-gates.tsv`: each gate of the newest version, with the served versions
    /// that have it on.
    pub(super) fn gate_rows(&self, newest: &[(String, bool)], old: &str) -> Vec<String> {
        let earlier = &self.0[..self.0.len() - 1];
        let old: HashMap<_, _> = old.lines().filter_map(|r| r.split_once('\t')).collect();
        let row = |(gate, is_on): &(String, bool)| {
            let before = old.get(gate.as_str()).unwrap_or(&"").split(',');
            let before = before.filter_map(|minor| minor.parse().ok());
            let on = before.filter(|minor| earlier.contains(minor));
            let on = on.chain(is_on.then_some(self.newest()));
            let on = Vec::from_iter(on.map(|minor: u32| minor.to_string()));
            format!("{gate}\t{}", on.join(","))
        };
        newest.iter().map(row).collect()
    }

    /// The gates among such rows that are off in some served version.
    pub(super) fn gates_not_always_on<'a>(&self, rows: &'a [String]) -> HashSet<&'a str> {
        let rows = rows.iter().filter_map(|row| row.split_once('\t'));
        rows.filter(|(_, on)| on.split_terminator(',').count() < self.0.len())
            .map(|(gate, _)| gate)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_new_until_no_served_version_lacks_it() {
        let rows = ["a\tx", "b\tx", "c\tx", "d\tx"].map(String::from);
        let old = "a\ty\t\nb\tx\t37\nc\tx\t38";
        let found = ServedMinors(vec![37, 38, 39]).with_since(&rows, old, 1);
        assert_eq!(found, ["a\tx\t", "b\tx\t", "c\tx\t38", "d\tx\t39"]);
    }

    #[test]
    fn the_earlier_version_keeps_its_rows_also_in_a_second_run() {
        let served = ServedMinors(vec![37, 38]);
        let old = "head\nA\tchanged\t1\nA\tgone\t1\nA\tsame\t1\nv1beta1.A\tgone\t1";
        let newest = ["A\tchanged\t2", "A\tnew\t2", "A\tsame\t1"].map(String::from);
        let first = served.earlier_rows(&newest, 3, old, "36\nA\tsame\t0");
        assert_eq!(first, "37\nA\tchanged\t1\nA\tgone\t1\n");
        let rewritten = format!("head\n{}", newest.join("\n"));
        assert_eq!(served.earlier_rows(&newest, 3, &rewritten, &first), first);
    }

    #[test]
    fn earlier_versions_keep_their_gates() {
        let newest = [("A", true), ("B", true), ("C", false), ("New", true)];
        let newest = newest.map(|(gate, is_on)| (gate.to_owned(), is_on));
        let served = ServedMinors(vec![37, 38]);
        let rows = served.gate_rows(&newest, "A\t36,37\nB\t\nC\t37,38\nGone\t37");
        assert_eq!(rows, ["A\t37,38", "B\t38", "C\t37", "New\t38"]);
        assert_eq!(served.gates_not_always_on(&rows), ["B", "C", "New"].into());
    }
}

//! Finds import cycles between the files of a crate.
//!
//! - A path refers to the file that defines its item, whichever re-exports and globs lead there.
//!   Test code does not count.
//! - A file may use what its ancestors define: a type in `foo.rs` has `impl` blocks in `foo/`.
//!   Every other reference counts, also from `foo.rs` into `foo/`.
//! - A module with nothing but `mod` and `use` only groups others. Two such groups may refer to one
//!   another as long as their files form no cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::modules::{Module, ModuleId};
use super::workspace::Files;

/// For each file, the files that it uses, with the lines that do so.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, BTreeSet<(&'a str, usize)>>>;

/// The number of lines that are printed for each pair of files.
const LINES_MAX: usize = 3;

/// Returns one finding for each set of files of a crate that all reach one another.
pub(super) fn check(files: &Files, modules: &[Module]) -> Vec<String> {
    let graph = graph(modules);
    let reached: BTreeMap<_, _> = graph.keys().map(|&f| (f, reachable(&graph, f))).collect();
    let mut cycles = BTreeSet::new();
    for (file, others) in &reached {
        let returns = |other: &&str| reached.get(other).is_some_and(|r| r.contains(file));
        cycles.insert(others.iter().copied().filter(returns).collect::<Vec<_>>());
    }
    let cycles = cycles.iter().filter(|cycle| !cycle.is_empty());
    cycles.map(|cycle| describe(files, &graph, cycle)).collect()
}

fn graph(modules: &[Module]) -> Graph<'_> {
    let mut graph = Graph::new();
    for (id, module) in modules.iter().enumerate().filter(|(_, m)| m.has_code) {
        for (path, line) in &module.references {
            for target in Resolver::new(modules).resolve(id, path) {
                if let Target::ItemOf(owner) = target
                    && !is_own_or_above(modules, id, owner)
                {
                    let (from, to) = (&module.file, &modules[owner].file);
                    let lines = graph.entry(from).or_default().entry(to).or_default();
                    lines.insert((&module.file, *line));
                }
            }
        }
    }
    graph
}

/// Whether `owner` is in the file of `user`, or in that of one of its ancestors.
fn is_own_or_above(modules: &[Module], user: ModuleId, owner: ModuleId) -> bool {
    let mut ancestors = std::iter::successors(Some(user), |&id| modules[id].parent);
    ancestors.any(|id| modules[id].file == modules[owner].file)
}

fn reachable<'a>(graph: &Graph<'a>, start: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(file) = pending.pop() {
        let used = graph.get(file).into_iter().flat_map(BTreeMap::keys);
        pending.extend(used.filter(|used| reached.insert(**used)));
    }
    reached
}

fn describe(files: &Files, graph: &Graph<'_>, cycle: &[&str]) -> String {
    let mut text = format!(
        "import cycle of {} files; move what they share into a file that uses none of them:",
        cycle.len()
    );
    for from in cycle {
        for (to, lines) in graph[from].iter().filter(|(to, _)| cycle.contains(to)) {
            text += &format!("\n  {from} -> {to}");
            for &(file, line) in lines.iter().take(LINES_MAX) {
                let code = files[file].lines().nth(line - 1).unwrap_or_default();
                text += &format!("\n    {file}:{line}: {}", code.trim());
            }
        }
    }
    text
}

#[derive(Clone, Copy)]
enum Target {
    Module(ModuleId),
    ItemOf(ModuleId),
    OtherCrate,
}

/// Resolves one path. A name can have several targets, such as a module and a function.
struct Resolver<'a> {
    modules: &'a [Module],
    /// The names that are being looked up: imports and globs can lead back to them.
    pending: Vec<(ModuleId, &'a str)>,
}

impl<'a> Resolver<'a> {
    fn new(modules: &'a [Module]) -> Self {
        let pending = Vec::new();
        Self { modules, pending }
    }

    fn resolve(&mut self, from: ModuleId, path: &'a [String]) -> Vec<Target> {
        let Some((first, rest)) = path.split_first() else {
            return Vec::new();
        };
        let mut targets = self.look_up(from, first);
        for name in rest {
            // What follows an item, such as a variant or a method, belongs to that item.
            let Some(module) = first_module(&targets) else {
                break;
            };
            targets = self.look_up(module, name);
            if targets.is_empty() {
                // A glob, or an item that a macro defines.
                targets.push(Target::ItemOf(module));
            }
        }
        targets
    }

    fn look_up(&mut self, id: ModuleId, name: &'a str) -> Vec<Target> {
        let module = &self.modules[id];
        match name {
            "crate" => return vec![Target::Module(0)],
            "self" => return vec![Target::Module(id)],
            "super" => return module.parent.map(Target::Module).into_iter().collect(),
            _ => {}
        }
        let child = module.children.get(name).copied();
        let mut targets = Vec::from_iter(child.map(Target::Module));
        if module.definitions.contains(name) {
            targets.push(Target::ItemOf(id));
        }
        if name == "*" || self.pending.contains(&(id, name)) {
            return targets;
        }
        self.pending.push((id, name));
        for path in module.imports.get(name).into_iter().flatten() {
            targets.extend(self.resolve(id, path));
            if targets.is_empty() {
                targets.push(Target::OtherCrate);
            }
        }
        for glob in &module.globs {
            if targets.is_empty()
                && let Some(source) = first_module(&self.resolve(id, glob))
            {
                targets = self.look_up(source, name);
            }
        }
        self.pending.pop();
        targets
    }
}

fn first_module(targets: &[Target]) -> Option<ModuleId> {
    targets.iter().find_map(|target| match target {
        Target::Module(id) => Some(*id),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::workspace::files;

    fn cycles(sources: &[(&str, &str)]) -> Vec<String> {
        let files = files(sources);
        check(
            &files,
            &crate::lint::modules::read(&files, "s/lib.rs").unwrap(),
        )
    }

    /// The cycles of a crate in which `b.rs` uses `a.rs`, and `a.rs` has this code.
    fn cycles_with(code: &str) -> Vec<String> {
        cycles(&[
            ("s/lib.rs", "mod a; mod b; pub use b::{B as Renamed, b};"),
            ("s/a.rs", &format!("{code}\npub struct A;")),
            ("s/b.rs", "use crate::a::A; pub struct B; pub fn b() {}"),
        ])
    }

    #[test]
    fn every_form_of_path_closes_a_cycle() {
        for code in [
            "use crate::b::B;",
            "use super::{b::{self as other}}; fn f() { other::b() }",
            "use crate::{b::{self}}; fn f(_: b::B) {}",
            "use crate::Renamed;",
            "use crate::b;",
            "use crate::b::*;",
            "use super::*; fn f(_: Renamed) {}",
            "fn f() { println!(\"{}\", self::super::b::B::NAME) }",
            "fn f() { S { ..crate::b::b() } }",
            "mod inner { fn f() { use crate::b::B; } }",
            "#[cfg(not(test))] use crate::b::B;",
            "#[cfg(test)] mod tests; use crate::b::B;",
            "struct S { #[cfg(test)] a: u8, b: crate::b::B }",
        ] {
            assert_eq!(cycles_with(code).len(), 1, "{code}");
        }
    }

    #[test]
    fn tests_comments_and_other_items_of_the_same_name_close_none() {
        for code in [
            "#[cfg(test)] mod tests { use crate::b::B; }",
            "#[cfg(any(test, feature = \"testing\"))] fn f<T, U>(_: crate::b::B) {}",
            "/// [`crate::b::B`]\nconst TEXT: &str = \"crate::b::B\";",
            "use super::*; use other::Renamed; fn f(b: Renamed) { b.b() }",
        ] {
            assert_eq!(cycles_with(code), [""; 0], "{code}");
        }
    }

    #[test]
    fn a_finding_has_the_lines_that_cause_it() {
        let finding = &cycles_with("\nuse crate::Renamed;")[0];
        assert!(finding.contains("s/a.rs -> s/b.rs\n    s/a.rs:2: use crate::Renamed;"));
        assert!(finding.contains("s/b.rs -> s/a.rs\n    s/b.rs:1: use crate::a::A;"));
    }

    #[test]
    fn a_file_and_its_folder_may_use_one_another_but_files_in_the_folder_may_not() {
        let with = |y| {
            cycles(&[
                ("s/lib.rs", "mod a;"),
                ("s/a.rs", "mod x; mod y; struct A(x::X, y::Y);"),
                ("s/a/x.rs", "struct X(super::A, super::y::Y);"),
                ("s/a/y.rs", y),
            ])
        };
        assert_eq!(with("struct Y(super::A);").len(), 0);
        assert_eq!(with("struct Y(super::x::X);").len(), 1);
    }

    #[test]
    fn a_cycle_can_lead_through_a_folder() {
        let found = cycles(&[
            ("s/lib.rs", "mod a; mod b;"),
            ("s/a.rs", "mod x; struct A(x::X);"),
            ("s/a/x.rs", "struct X(crate::b::B);"),
            ("s/b.rs", "struct B(crate::a::A);"),
        ]);
        assert!(found[0].contains("of 3 files"));
    }

    #[test]
    fn groups_may_refer_to_one_another_but_their_files_may_not() {
        let with = |y| {
            cycles(&[
                ("s/lib.rs", "pub mod a { mod x; pub mod y; } mod b;"),
                ("s/a/x.rs", "struct X(crate::b::B);"),
                ("s/a/y.rs", y),
                ("s/b.rs", "mod z; pub use z::*;"),
                ("s/b/z.rs", "struct B(crate::a::y::Y);"),
            ])
        };
        assert_eq!(with("struct Y;").len(), 0);
        assert!(with("struct Y(super::x::X);")[0].contains("of 3 files"));
    }
}

//! Writes the table of the commands from the `mod` lines of their groups, and lists the words of
//! the sources, which a support bundle may keep of a message.

use std::collections::BTreeSet;
use std::path::Path;

const TOP: &str = "../../..";

/// The modules that a file declares, in their order.
fn modules(file: &str) -> std::io::Result<Vec<String>> {
    let text = std::fs::read_to_string(file)?;
    let name = |line: &str| {
        Some(
            line.strip_prefix("pub(crate) mod ")?
                .strip_suffix(';')?
                .into(),
        )
    };
    Ok(text.lines().filter_map(name).collect())
}

fn command_table() -> std::io::Result<String> {
    let mut entries = String::new();
    for group in modules("src/commands.rs")? {
        for module in modules(&format!("src/commands/{group}.rs"))? {
            let words = module.split('_');
            let camel: String = words
                .map(|word| word[..1].to_uppercase() + &word[1..])
                .collect();
            let name = module.replace('_', "-");
            entries += &format!("Entry::of::<{group}::{module}::{camel}Command>({name:?}),\n");
        }
    }
    Ok(format!("[{entries}]"))
}

/// Adds the words of the Rust files below `dir`, without those of tests.
fn collect_words(dir: &Path, words: &mut BTreeSet<String>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if ["tests", "tests.rs", "target", "node_modules"]
            .iter()
            .any(|name| path.ends_with(name))
        {
            continue;
        }
        if path.is_dir() {
            collect_words(&path, words)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path)?.to_ascii_lowercase();
            let code = text.split("mod tests {").next().unwrap_or_default();
            let all = code.split(|c: char| !c.is_ascii_alphanumeric());
            words.extend(
                all.filter(|word| word.starts_with(char::is_alphabetic))
                    .map(str::to_owned),
            );
        }
    }
    Ok(())
}

fn main() -> std::io::Result<()> {
    let mut words = BTreeSet::new();
    for dir in ["src", "raft"].map(|dir| Path::new(TOP).join(dir)) {
        println!("cargo::rerun-if-changed={}", dir.display());
        collect_words(&dir, &mut words)?;
    }
    let out = std::env::var_os("OUT_DIR").expect("cargo sets it");
    std::fs::write(
        Path::new(&out).join("words.txt"),
        Vec::from_iter(words).join("\n"),
    )?;
    std::fs::write(Path::new(&out).join("commands.rs"), command_table()?)
}

//! `cargo xtask upstream PATH`: rewrites the tables of API facts from a source tree of Kubernetes.

mod go;
mod model;
mod source;

use std::path::Path;

use anyhow::Result;

pub(crate) fn run(tree: &str) -> Result<()> {
    let source = source::Source::read(Path::new(tree))?;
    let [fields, enums] = model::tables(&source)?;
    std::fs::write(
        "src/api/model/facts/fields.tsv",
        format!("struct\tfield\ttype\n{}\n", fields.join("\n")),
    )?;
    std::fs::write(
        "src/api/model/facts/enums.tsv",
        format!("enum\tvalue\n{}\n", enums.join("\n")),
    )?;
    Ok(())
}

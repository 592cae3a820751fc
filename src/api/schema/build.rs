//! Build script: generates the tables of built-in schemas and protobuf messages in `OUT_DIR`.
//!
//! Its only input is the TSV files under `facts/`, which `cargo xtask upstream` writes.

#[path = "build/definitions.rs"]
mod definitions;
#[path = "build/facts.rs"]
mod facts;
#[path = "build/protobuf.rs"]
mod protobuf;
#[path = "build/table.rs"]
mod table;

use std::path::Path;

use facts::{Facts, Version};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=build");
    println!("cargo::rerun-if-changed=facts");
    let out = std::env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    let versions = [Version::Earlier, Version::Newest];
    let versions = versions.map(|version| (definitions::load(version), Facts::load(version)));
    let table = table::write(&versions);
    for (name, text) in [
        ("index.tsv", &table.index),
        ("schemas.tsv", &table.schemas),
        ("descriptions.txt", &table.descriptions),
        ("protobuf.tsv", &protobuf::table(&versions[1].0)),
    ] {
        let path = Path::new(&out).join(name);
        std::fs::write(&path, text)
            .unwrap_or_else(|e| panic!("cannot write {}: {e}", path.display()));
    }
}

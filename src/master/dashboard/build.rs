//! Bundles `ui/` into compressed files, and lists them for `include!`.

use std::fmt::Write;
use std::path::Path;
use std::process::Command;

fn main() {
    for path in ["ui/src", "ui/build.mjs", "ui/package-lock.json"] {
        println!("cargo::rerun-if-changed={path}");
    }
    let out = std::env::var("OUT_DIR").expect("cargo sets it");
    let dir = Path::new(&out).join("files");
    let status = Command::new("node")
        .arg("build.mjs")
        .arg(&dir)
        .current_dir("ui")
        .status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "the dashboard was not built; `make setup-build` installs what it needs"
    );
    let mut list = String::from("&[");
    for entry in std::fs::read_dir(&dir)
        .expect("it was written")
        .map(|entry| entry.expect("an entry"))
    {
        write!(
            list,
            "({:?}, include_bytes!({:?})),",
            entry.file_name(),
            entry.path()
        )
        .expect("it is a string");
    }
    std::fs::write(Path::new(&out).join("files.rs"), list + "]")
        .expect("the directory is writable");
}

//! Compiles the programs for pods, and records the commit of the sources and its time, for `kontiki
//! version` and `/version`. Only this crate depends on them, so they compile nothing else again.
//!
//! A build from an archive without git sets `KONTIKI_COMMIT` and `KONTIKI_BUILD_DATE` itself.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The sources of the program, relative to the top of the repository.
const SOURCES: [&str; 5] = ["src", "raft", "podprograms", "Cargo.toml", "Cargo.lock"];
const TOP: &str = "../..";

/// The output of git; `None` if it fails, or if the sources are not a clone of their own.
fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.args(["--git-dir=.git", "--no-optional-locks"])
        .args(arguments);
    let output = git.current_dir(TOP).env("TZ", "UTC").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// Each crate has its own copies of generic functions, and LLD keeps one of those that are equal.
/// If the toolchain has it, it is the linker on this target, and that of `tests/scripts/portable`.
fn fold_identical_code() -> Option<()> {
    const TARGET: &str = "x86_64-unknown-linux-gnu";
    let is = |name, value| std::env::var(name).is_ok_and(|found| found == value);
    if !is("PROFILE", "release") || !(is("TARGET", TARGET) || is("KONTIKI_LINKER", "lld")) {
        return None;
    }
    let mut rustc = Command::new(std::env::var_os("RUSTC")?);
    let libraries = rustc.args(["--print", "target-libdir"]).output().ok()?;
    let libraries = String::from_utf8(libraries.stdout).ok()?;
    let has_lld = Path::new(libraries.trim()).join("../bin/gcc-ld").exists();
    has_lld.then(|| println!("cargo::rustc-link-arg-bins=-Wl,--icf=all"))
}

/// Stable cargo has no dependencies on programs. They are optimised in every profile, so all
/// profiles share one build of them.
fn build_pod_programs() {
    let var = |name| std::env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"));
    let (out, target) = (PathBuf::from(var("OUT_DIR")), var("TARGET"));
    let mut outer = out.ancestors();
    let top = outer.find(|dir| dir.join(".rustc_info.json").exists());
    let dir = top.unwrap_or(&out).join("podprograms");
    // A cross-compilation can have its standard library in another place.
    let flags = var("CARGO_ENCODED_RUSTFLAGS");
    let flags = Vec::from_iter(flags.split('\x1f').filter(|f| f.starts_with("--sysroot=")));
    let status = Command::new(var("CARGO"))
        .args(["build", "--release", "--locked", "--target", &target])
        .arg("--target-dir")
        .arg(&dir)
        .current_dir(Path::new(TOP).join("podprograms"))
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
        // Those of clippy and of coverage.
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env_remove("RUSTC_WRAPPER")
        .status();
    let status = status.expect("cargo can be started");
    assert!(status.success(), "the programs for pods do not compile");
    for name in ["kontiki-cni", "kontiki-shim"] {
        let built = dir.join(&target).join("release").join(name);
        std::fs::copy(built, out.join(name)).expect("the program has been built");
    }
}

fn main() {
    build_pod_programs();
    fold_identical_code();
    // The reflog grows with every commit and checkout.
    let heads = ["HEAD", "logs/HEAD"].map(|file| git(&["rev-parse", "--git-path", file]));
    for file in heads.iter().flatten().map(String::as_str).chain(SOURCES) {
        let path = Path::new(TOP).join(file);
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    let changes = git(&[&["status", "--porcelain", "--"][..], &SOURCES].concat());
    let tree_state = changes.map(|c| if c.is_empty() { "clean" } else { "dirty" }.to_owned());
    let date = git(&[
        "log",
        "-1",
        "--no-show-signature",
        "--format=%cd",
        "--date=format-local:%Y-%m-%dT%H:%M:%SZ",
    ]);
    for (name, found, default) in [
        ("KONTIKI_COMMIT", git(&["rev-parse", "HEAD"]), "unknown"),
        ("KONTIKI_TREE_STATE", tree_state, "archive"),
        ("KONTIKI_BUILD_DATE", date, "1970-01-01T00:00:00Z"),
    ] {
        println!("cargo::rerun-if-env-changed={name}");
        let value = std::env::var(name).ok().or(found);
        println!(
            "cargo::rustc-env={name}={}",
            value.as_deref().unwrap_or(default)
        );
    }
}

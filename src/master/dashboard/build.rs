//! Bundles `ui/` into compressed files, and lists them for `include!`. It works on a copy, in which
//! it installs the packages of the bundle, so that cargo alone builds any checkout.

use std::error::Error;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const SOURCES: [&str; 6] = [
    ".npmrc",
    "src",
    "build.mjs",
    "package.json",
    "package-lock.json",
    "tsconfig.json",
];

fn run(dir: &Path, program: &str, arguments: &[&str]) -> Result<(), String> {
    match Command::new(program)
        .args(arguments)
        .current_dir(dir)
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{program} has failed ({status})")),
        Err(e) => Err(format!(
            "cannot run {program}: {e}. Install Node.js 26 or newer with npm; see https://nodejs.org"
        )),
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if !from.is_dir() {
        return fs::write(to, fs::read(from)?);
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(name))?;
    }
    Ok(())
}

fn bundle() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    if out.join("src").exists() {
        fs::remove_dir_all(out.join("src"))?;
    }
    for name in SOURCES {
        println!("cargo::rerun-if-changed=ui/{name}");
        copy(&Path::new("ui").join(name), &out.join(name))?;
    }
    let lock = fs::read(out.join("package-lock.json"))?;
    let installed = out.join("node_modules/installed.json");
    if !fs::read(&installed).is_ok_and(|earlier| earlier == lock) {
        let install = "ci --omit=dev --ignore-scripts --prefer-offline --no-audit --no-fund";
        run(&out, "npm", &Vec::from_iter(install.split(' ')))?;
        fs::write(installed, lock)?;
    }
    run(&out, "node", &["build.mjs", "files"])?;
    let mut list = String::from("&[");
    for entry in fs::read_dir(out.join("files"))? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        write!(list, "({name:?}, include_bytes!({path:?})),")?;
    }
    Ok(fs::write(out.join("files.rs"), list + "]")?)
}

fn main() -> ExitCode {
    let Err(error) = bundle() else {
        return ExitCode::SUCCESS;
    };
    eprintln!("the dashboard was not built: {error}");
    ExitCode::FAILURE
}

//! The command line of `kontiki-image`: builds the node image and releases, writes NoCloud seed
//! images, and updates the package lock file. It downloads Debian packages and writes files; it
//! needs no root privileges.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use kontiki_image::lock::{self, PackageLock};
use kontiki_image::{
    BuildInputs, ReleaseInputs, ReleaseKey, SecureBootKey, ZSTD_LEVEL_RELEASE, build,
    container_runtime, nocloud_volume, read_public_keys, write_release,
};

/// The default key, in the home directory.
const DEFAULT_KEY: &str = ".config/kontiki/release.key";

/// Builds the node image: a disk that boots into Kontiki and nothing else.
#[derive(Debug, Parser)]
#[command(name = "kontiki-image", disable_help_subcommand = true)]
enum NodeImageArgs {
    /// Builds the image from the locked versions of Debian packages
    Build(BuildArgs),
    /// Builds a release: the image, the program and its Debian package, and an install script
    Dist(BuildArgs),
    /// Writes a machine config to a small disk image, for virtual machines without a cloud's user
    /// data
    Seed {
        /// The machine config, as written by `kontiki machine init`
        #[arg(value_name = "FILE")]
        document: PathBuf,
        /// Output file
        #[arg(long, short, value_name = "FILE", default_value = "seed.img")]
        output: PathBuf,
    },
    /// Updates the lock file to the newest versions of the packages
    Lock {
        /// Cache directory
        #[arg(long, value_name = "DIR", env = "KONTIKI_CACHE")]
        cache: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct BuildArgs {
    /// The `kontiki` binary [default: the one in the directory of this program]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The key of minisign that signs, with NAME.pub beside NAME.key [default:
    /// ~/.config/kontiki/release.key, which is generated]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Further public keys that may sign later releases
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    trust: Vec<PathBuf>,
    /// The RSA key that signs for Secure Boot, with its certificate NAME.crt beside NAME.key
    #[arg(long, value_name = "FILE")]
    secure_boot_key: Option<PathBuf>,
    /// Output directory [default: image or dist in the cache]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Cache directory
    #[arg(long, value_name = "DIR", env = "KONTIKI_CACHE")]
    cache: PathBuf,
}

impl BuildArgs {
    fn key(&self) -> Result<ReleaseKey> {
        if let Some(file) = &self.key {
            return ReleaseKey::open(file);
        }
        let home = std::env::home_dir().context("there is no home directory; give --key")?;
        let file = home.join(DEFAULT_KEY);
        print(&format!(
            "signing with {}. Keep a copy: machines accept upgrades only with this key",
            file.display()
        ));
        ReleaseKey::open_or_generate(&file)
    }

    fn inputs(&self, key: &ReleaseKey, out: PathBuf) -> Result<BuildInputs> {
        let mut trusted_keys = key.public_key().to_owned();
        for file in &self.trust {
            trusted_keys += &read_public_keys(file)?;
        }
        let this_program = std::env::current_exe()?;
        let program = self.program.clone();
        Ok(BuildInputs {
            lock: PackageLock::read(Path::new(lock::FILE))?,
            program: program.unwrap_or_else(|| this_program.with_file_name("kontiki")),
            initramfs_init: this_program.with_file_name("kontiki-stage1"),
            trusted_keys,
            secure_boot_key: self.secure_boot_key.clone().map(|key| SecureBootKey {
                certificate: key.with_extension("crt"),
                key,
            }),
            compression_level: ZSTD_LEVEL_RELEASE,
            out,
            cache: self.cache.join("packages"),
        })
    }
}

fn main() -> ExitCode {
    match run(NodeImageArgs::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            print(&format!("kontiki-image: {e:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(args: NodeImageArgs) -> Result<()> {
    match args {
        NodeImageArgs::Build(args) => {
            let key = args.key()?;
            let out = args.out.clone().unwrap_or(args.cache.join("image"));
            let image = build(&args.inputs(&key, out.clone())?, print_step)?;
            key.sign_files(&out, &image.files())?;
            print_files(&out)
        }
        NodeImageArgs::Dist(args) => {
            let key = args.key()?;
            let inputs = args.inputs(&key, args.cache.join("dist-image"))?;
            let image = build(&inputs, print_step)?;
            let out = args.out.unwrap_or(args.cache.join("dist"));
            let release = ReleaseInputs {
                program: &inputs.program,
                runtime: &container_runtime(&inputs.lock, &inputs.cache)?,
                image: Some(&image),
                trusted_keys: &inputs.trusted_keys,
            };
            write_release(&out, &release, &key)?;
            print_files(&out)
        }
        NodeImageArgs::Seed { document, output } => {
            let text = std::fs::read_to_string(&document)
                .with_context(|| format!("cannot read {}", document.display()))?;
            std::fs::write(&output, nocloud_volume(&text)?)
                .with_context(|| format!("cannot write {}", output.display()))
        }
        NodeImageArgs::Lock { cache } => {
            let lock = lock::resolve_newest(&cache.join("packages"))?;
            std::fs::write(lock::FILE, lock.text())
                .with_context(|| format!("cannot write {}", lock::FILE))?;
            print(&format!(
                "{} packages in {}",
                lock.packages.len(),
                lock::FILE
            ));
            Ok(())
        }
    }
}

fn print_step(step: &str, ms: u128) {
    print(&format!("{step:<24} {ms:>6} ms"));
}

fn print_files(dir: &Path) -> Result<()> {
    let mut files = std::fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    files.sort_by_key(std::fs::DirEntry::file_name);
    for file in files {
        let size = file.metadata()?.len();
        print(&format!("{size:>12} {}", file.path().display()));
    }
    Ok(())
}

fn print(line: &str) {
    // Standard error may be closed.
    let _closed = writeln!(std::io::stderr(), "{line}");
}

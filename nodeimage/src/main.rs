//! The command line of `kontiki-image`: builds the node image and releases, writes NoCloud seed
//! images, and updates the package lock file. It downloads Debian packages and writes files; it
//! needs no root privileges.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use kontiki_base::Architecture;
use kontiki_image::lock::{self, PackageLock};
use kontiki_image::oci::{self, ContainerInputs};
use kontiki_image::{
    BuildInputs, FileEntry, ReleaseInputs, ReleaseKey, SecureBootKey, ZSTD_LEVEL_RELEASE, build,
    check_portable, check_release_dir, container_runtime, copy_common_files, nocloud_volume,
    read_public_keys, write_release,
};

/// The default key, in the home directory.
const DEFAULT_KEY: &str = ".config/kontiki/release.key";

/// Builds the node image: a disk that boots into Kontiki and nothing else.
#[derive(Debug, Parser)]
#[command(name = "kontiki-image", disable_help_subcommand = true)]
enum NodeImageArgs {
    /// Builds the image from the locked versions of Debian packages
    Build(ImageArgs),
    /// Builds only the container image, with less compression than a release has
    Container(ImageArgs),
    /// Builds a release from the programs of `tests/scripts/portable`: the image, the program and
    /// its packages, and an install script
    Dist {
        /// amd64, arm64 or both
        #[arg(required = true)]
        architectures: Vec<Architecture>,
        #[command(flatten)]
        args: BuildArgs,
    },
    /// Writes a machine config to a small disk image, for virtual machines without a cloud's user
    /// data
    Seed {
        /// The machine config, as written by `kontiki machine init`
        #[arg(value_name = "FILE")]
        document: PathBuf,
        /// Output file
        #[arg(long, value_name = "FILE", default_value = "seed.img")]
        out: PathBuf,
    },
    /// Updates the lock files to the newest versions of the packages
    Lock {
        /// Cache directory
        #[arg(long, value_name = "DIR", env = "KONTIKI_CACHE")]
        cache: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct ImageArgs {
    /// amd64 or arm64
    #[arg(long, default_value_t = Architecture::CURRENT)]
    architecture: Architecture,
    /// The `kontiki` binary; the node image needs `kontiki-stage1` beside it [default: the one in
    /// the directory of this program]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    build: BuildArgs,
}

impl ImageArgs {
    /// `default_out` is the name of a directory in the cache.
    fn inputs(self, key: &ReleaseKey, default_out: &str) -> Result<BuildInputs> {
        let out = self.build.out_or(default_out);
        let beside = std::env::current_exe()?.with_file_name("kontiki");
        let program = self.program.unwrap_or(beside);
        self.build.inputs(self.architecture, program, key, out)
    }
}

#[derive(Debug, clap::Args)]
struct BuildArgs {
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
    /// Output directory [default: image, container or dist in the cache]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Cache directory
    #[arg(long, value_name = "DIR", env = "KONTIKI_CACHE")]
    cache: PathBuf,
}

impl BuildArgs {
    fn out_or(&self, name_in_cache: &str) -> PathBuf {
        self.out.clone().unwrap_or(self.cache.join(name_in_cache))
    }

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

    fn inputs(
        &self,
        architecture: Architecture,
        program: PathBuf,
        key: &ReleaseKey,
        out: PathBuf,
    ) -> Result<BuildInputs> {
        let mut trusted_keys = key.public_key().to_owned();
        for file in &self.trust {
            trusted_keys += &read_public_keys(file)?;
        }
        Ok(BuildInputs {
            lock: PackageLock::read(architecture)?,
            initramfs_init: program.with_file_name("kontiki-stage1"),
            program,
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
            let key = args.build.key()?;
            let inputs = args.inputs(&key, "image")?;
            let image = build(&inputs, print_step)?;
            key.sign_files(inputs.lock.architecture, &inputs.out, &image.files())?;
            print_files(&inputs.out)
        }
        NodeImageArgs::Container(args) => {
            let key = args.build.key()?;
            let inputs = args.inputs(&key, "container")?;
            write_container_image(&inputs, oci::GZIP_LEVEL_FAST, &inputs.out)?;
            print_files(&inputs.out)
        }
        NodeImageArgs::Dist {
            architectures,
            args,
        } => {
            let key = args.key()?;
            let out = args.out_or("dist");
            check_release_dir(&out, &architectures)?;
            for architecture in architectures {
                write_architecture(architecture, &args, &key, &out)?;
            }
            Ok(())
        }
        NodeImageArgs::Seed { document, out } => {
            let text = std::fs::read_to_string(&document)
                .with_context(|| format!("cannot read {}", document.display()))?;
            std::fs::write(&out, nocloud_volume(&text)?)
                .with_context(|| format!("cannot write {}", out.display()))
        }
        NodeImageArgs::Lock { cache } => {
            for architecture in Architecture::ALL {
                let lock = lock::resolve_newest(architecture, &cache.join("packages"))?;
                let file = lock::file(architecture);
                std::fs::write(&file, lock.text())
                    .with_context(|| format!("cannot write {}", file.display()))?;
                print(&format!(
                    "{} packages in {}",
                    lock.packages.len(),
                    file.display()
                ));
            }
            Ok(())
        }
    }
}

fn write_architecture(
    architecture: Architecture,
    args: &BuildArgs,
    key: &ReleaseKey,
    out: &Path,
) -> Result<()> {
    let work = args.cache.join("portable").join(architecture.name());
    let inputs = args.inputs(architecture, work.join("kontiki"), key, work.join("image"))?;
    let check = |path: &Path, program: &[u8]| {
        check_portable(program, architecture).with_context(|| {
            format!(
                "{} does not run on every {architecture} host",
                path.display()
            )
        })
    };
    let program = std::fs::read(&inputs.program).with_context(|| {
        format!(
            "cannot read {}; `make dist` builds it",
            inputs.program.display()
        )
    })?;
    check(&inputs.program, &program)?;
    let runtime = container_runtime(&inputs.lock, &inputs.cache)?;
    for (path, entry) in runtime.entries() {
        match entry {
            FileEntry::File {
                contents,
                permissions,
            } if permissions & 0o111 != 0 => check(path, contents)?,
            _ => {}
        }
    }
    let container_image = write_container_image(&inputs, oci::GZIP_LEVEL_RELEASE, &work)?;
    let release = ReleaseInputs {
        container_image: Some(&container_image),
        architecture,
        program: &inputs.program,
        runtime: &runtime,
        image: Some(&build(&inputs, print_step)?),
        trusted_keys: &inputs.trusted_keys,
    };
    let dir = out.join(architecture.name());
    write_release(&dir, &release, key)?;
    copy_common_files(out, architecture)?;
    print_files(&dir)
}

/// Returns the path of the archive.
fn write_container_image(inputs: &BuildInputs, gzip_level: u32, dir: &Path) -> Result<PathBuf> {
    let inputs = ContainerInputs {
        lock: &inputs.lock,
        cache: &inputs.cache,
        program: &inputs.program,
        trusted_keys: &inputs.trusted_keys,
        gzip_level,
    };
    std::fs::create_dir_all(dir)?;
    let archive = dir.join(oci::CONTAINER_IMAGE_FILE);
    oci::write_container_image(&inputs, &archive)?;
    Ok(archive)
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

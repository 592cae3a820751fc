//! Builds the container runtime for hosts: containerd, runc and the CNI plugins in the versions of
//! the node image, but statically linked. Debian's programs need a newer glibc than many hosts
//! have. Runs `go`, which checks all sources against Go's checksum database.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use kontiki_machine::release::RUNTIME_DIR;

use crate::command::run;
use crate::lock::PackageLock;
use crate::recipe::{self, SECCOMP_PACKAGE};
use crate::{FileTree, deb, network_tools};

/// Any Go from 1.21 downloads this one, so that builds are reproducible.
const GO_TOOLCHAIN: &str = "go1.27.5";

/// Programs of a package of [`recipe::RUNTIME`].
struct Source {
    package: &'static str,
    module: &'static str,
    /// The programs, relative to the module.
    programs: &'static str,
    /// Where they go, relative to [`RUNTIME_DIR`].
    dir: &'static str,
    tags: &'static str,
    /// The variable with the version that the programs print.
    version_variable: &'static str,
    /// Whether the programs have C code.
    has_c: bool,
}

const CONTAINERD: Source = Source {
    package: "containerd",
    module: "github.com/containerd/containerd/v2",
    programs: "./cmd/containerd ./cmd/ctr",
    dir: "",
    tags: "no_btrfs static_build urfave_cli_no_docs",
    version_variable: "github.com/containerd/containerd/v2/version.Version",
    has_c: false,
};

const SOURCES: [Source; 4] = [
    CONTAINERD,
    // Each pod has a shim, which is smaller without gRPC.
    Source {
        programs: "./cmd/containerd-shim-runc-v2",
        tags: "no_grpc",
        ..CONTAINERD
    },
    Source {
        package: "runc",
        module: "github.com/opencontainers/runc",
        programs: ".",
        dir: "",
        tags: "netgo osusergo seccomp urfave_cli_no_docs",
        version_variable: "main.version",
        has_c: true,
    },
    Source {
        package: "containernetworking-plugins",
        module: "github.com/containernetworking/plugins",
        programs: "./plugins/ipam/host-local ./plugins/ipam/static ./plugins/main/bridge ./plugins/main/host-device \
            ./plugins/main/ipvlan ./plugins/main/loopback ./plugins/main/macvlan ./plugins/meta/bandwidth \
            ./plugins/meta/portmap ./plugins/meta/tuning",
        dir: "cni",
        tags: "",
        version_variable: "github.com/containernetworking/plugins/pkg/utils/buildversion.BuildVersion",
        has_c: false,
    },
];

/// The container runtime and the network tools, in the directories where `bin/kontiki` looks for
/// it.
///
/// # Errors
/// Go or the C compiler of the architecture is missing, or a source cannot be downloaded.
pub fn container_runtime(lock: &PackageLock, cache: &Path) -> Result<FileTree> {
    run(Command::new("go").arg("version"))
        .context("the container runtime is compiled with Go; install Go 1.21 or newer")?;
    let architecture = lock.architecture;
    let packages = lock.fetch(cache)?;
    // Go caches by flags, so this directory has a fixed name.
    let work = std::path::absolute(cache.join(format!("runtime-{architecture}")))?;
    let _guard = crate::lock::lock_dir(&work)?;
    let seccomp = &packages[lock.position(SECCOMP_PACKAGE)?];
    let is_needed = |p: &Path| p.extension().is_some_and(|x| x == "h" || x == "a");
    deb::unpack(seccomp, is_needed)?.write_to_dir(&work)?;
    let libraries = work.join(&recipe::library_dir(architecture)[1..]);

    let (mut tree, runtime_dir) = (FileTree::default(), Path::new("/").join(RUNTIME_DIR));
    for source in SOURCES {
        let position = lock.position(source.package)?;
        let version = upstream_version(&lock.packages[position].version);
        let out = tempfile::tempdir()?;
        let mut link = format!("-s -w -X {}={version}", source.version_variable);
        if source.has_c {
            link += " -linkmode external -extldflags -static";
        }
        run(go()
            .current_dir(download(source.module, version)?)
            .env("GOARCH", architecture.name())
            .env("CGO_ENABLED", if source.has_c { "1" } else { "0" })
            .env("CC", recipe::tool(architecture, "gcc"))
            .env("PKG_CONFIG", "true")
            .env(
                "CGO_CFLAGS",
                format!("-O2 -I{}/usr/include", work.display()),
            )
            .env(
                "CGO_LDFLAGS",
                format!("-L{} -lseccomp", libraries.display()),
            )
            .args(["build", "-mod=readonly", "-trimpath", "-buildvcs=false"])
            .args(["-tags", source.tags, "-ldflags", &link, "-o"])
            .arg(out.path())
            .args(source.programs.split_whitespace()))?;
        for program in std::fs::read_dir(&out)? {
            let program = program?;
            let to = runtime_dir.join(source.dir).join(program.file_name());
            tree.add_file(to, std::fs::read(program.path())?, 0o755);
        }
    }
    for name in recipe::RUNTIME
        .iter()
        .map(|p| p.name)
        .chain([SECCOMP_PACKAGE])
    {
        let copyright = Path::new("/usr/share/doc").join(name).join("copyright");
        let files = deb::unpack(&packages[lock.position(name)?], |p| p == copyright)?;
        let to = runtime_dir.join(format!("{name}.copyright"));
        tree.add_file(to, files.contents(&copyright)?, 0o644);
    }
    network_tools::add(&mut tree, lock, &packages)?;
    Ok(tree)
}

fn go() -> Command {
    let mut go = Command::new("go");
    go.env("GOTOOLCHAIN", GO_TOOLCHAIN).env("GOWORK", "off");
    go
}

/// Returns the directory of a module's source.
fn download(module: &str, version: &str) -> Result<PathBuf> {
    let module = format!("{module}@v{version}");
    run(go().args(["mod", "download", &module]))?;
    let dir = run(go().args(["list", "-m", "-f", "{{.Dir}}", &module]))?;
    Ok(dir.trim_end().into())
}

/// `2.1.9+ds1-5` as `2.1.9`.
fn upstream_version(debian: &str) -> &str {
    debian.split(['+', '~', '-']).next().unwrap_or(debian)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn hosts_get_the_programs_of_the_node_image() {
        let name = |path: &'static str, package| match path {
            "." => package,
            _ => path.rsplit('/').next().expect("a name"),
        };
        let compiled = SOURCES.iter().flat_map(|source| {
            let programs = source.programs.split_whitespace();
            programs.map(|path| name(path, source.package))
        });
        let in_image = recipe::RUNTIME
            .iter()
            .flat_map(|package| package.files.iter().map(|path| name(path, package.name)));
        assert_eq!(BTreeSet::from_iter(compiled), BTreeSet::from_iter(in_image));
    }
}

//! Builds the container image: the node image's programs without those that only a machine needs.
//!
//! The archive is an OCI image layout with Docker's `manifest.json`, so that all versions of
//! `docker load` and `podman load` take it.

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kontiki_base::Architecture;
use kontiki_json::{Value, json};
use kontiki_machine::release::TRUSTED_KEYS_PATH;

use crate::command::run;
use crate::compose::{self, KONTIKI_PATH};
use crate::lock::{self, PackageLock};
use crate::{FileEntry, FileTree, libraries, recipe};

/// The archive in a release.
pub const CONTAINER_IMAGE_FILE: &str = "kontiki.oci.tar";
/// `localhost` is not a registry, so a missing image is not pulled from a stranger.
pub const CONTAINER_IMAGE_NAME: &str = "localhost/kontiki:latest";
/// The compose file in a release.
pub const COMPOSE_FILE: &str = "compose.yaml";
/// Its text.
pub const COMPOSE_TEXT: &str = include_str!("dist/compose.yaml");

/// The packages with files that a node in a container needs, beside [`recipe::RUNTIME`].
const PACKAGES: [&str; 9] = [
    "ca-certificates",
    "e2fsprogs",
    "iptables",
    "kmod",
    "mount",
    "netbase",
    "nftables",
    "util-linux",
    "xfsprogs",
];
/// modprobe loads them at run time, for the compressed modules of the host.
const LOADED_LIBRARIES: [&str; 2] = ["liblzma.so.5", "libzstd.so.1"];
/// The container engine mounts these.
const ENGINE_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];
/// The level of gzip for tests.
pub const GZIP_LEVEL_FAST: u32 = 1;
/// The level of gzip for releases.
pub const GZIP_LEVEL_RELEASE: u32 = 9;

/// The contents of a container image.
#[derive(Clone, Copy, Debug)]
pub struct ContainerInputs<'a> {
    /// The locked packages, which decide the architecture.
    pub lock: &'a PackageLock,
    /// The cache directory of packages.
    pub cache: &'a Path,
    /// The program `kontiki`.
    pub program: &'a Path,
    /// The public keys that may sign upgrades, one per line.
    pub trusted_keys: &'a str,
    /// The compression level of the layers.
    pub gzip_level: u32,
}

/// Writes the archive of the image. Equal inputs give equal bytes.
///
/// # Errors
/// A package cannot be downloaded, or the program is for another architecture.
pub fn write_container_image(inputs: &ContainerInputs<'_>, out: &Path) -> Result<()> {
    let layers = layers(inputs)?;
    write_archive(inputs.lock.architecture, &layers, inputs.gzip_level, out)
}

/// The system, and the program, which changes more often.
fn layers(inputs: &ContainerInputs<'_>) -> Result<[FileTree; 2]> {
    let architecture = inputs.lock.architecture;
    let files = inputs.lock.fetch(inputs.cache)?;
    let is_wanted = |package: &recipe::Package| {
        recipe::RUNTIME.iter().any(|p| p.name == package.name) || PACKAGES.contains(&package.name)
    };
    let (mut system, available) = compose::unpack_with_libraries(inputs.lock, &files, is_wanted)?;
    compose::bundle_certificates(&mut system)?;
    let program = compose::program_for(architecture, inputs.program)?;
    system.add_file(KONTIKI_PATH, program, 0o755);
    for name in LOADED_LIBRARIES {
        libraries::add_library(&mut system, &available, name)?;
    }
    libraries::add_needed_libraries(&mut system, &available)?;
    compose::add_system_files(&mut system);
    for path in ENGINE_FILES {
        system.add_file(path, "", 0o644);
    }
    // One volume has all state. Commands such as `kontiki snapshot restore` find it there too.
    system.add_symlink("/etc/kontiki", "../var/etc/kontiki");
    system.insert("/var/etc/kontiki", FileEntry::Directory);
    system.remove(Path::new("/usr/bin/iscsiadm"));
    let mut own = FileTree::default();
    if let Some(program) = system.remove(Path::new(KONTIKI_PATH)) {
        own.insert(KONTIKI_PATH, program);
    }
    own.add_file(TRUSTED_KEYS_PATH, inputs.trusted_keys, 0o644);
    Ok([system, own])
}

fn digest_of(file: &Path) -> Result<String> {
    Ok(format!("sha256:{}", lock::checksums(&[file])?.concat()))
}

/// A file of the archive that is named by its hash.
struct Blob {
    media_type: String,
    hash: String,
    size: usize,
}

impl Blob {
    fn add(archive: &mut FileTree, kind: &str, contents: Vec<u8>) -> Blob {
        let blob = Blob {
            media_type: format!("application/vnd.oci.image.{kind}"),
            hash: hex::encode(ring::digest::digest(&ring::digest::SHA256, &contents)),
            size: contents.len(),
        };
        archive.add_file(format!("/{}", blob.path()), contents, 0o644);
        blob
    }

    fn digest(&self) -> String {
        format!("sha256:{}", self.hash)
    }

    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.hash)
    }

    fn descriptor(&self) -> Value {
        json!({"mediaType": self.media_type, "digest": self.digest(), "size": self.size})
    }
}

fn write_archive(
    architecture: Architecture,
    layers: &[FileTree],
    gzip_level: u32,
    out: &Path,
) -> Result<()> {
    let (work, mut archive) = (tempfile::tempdir()?, FileTree::default());
    let (mut blobs, mut diff_ids) = (Vec::new(), Vec::new());
    for layer in layers {
        let tar = work.path().join("layer");
        layer.write_tar(BufWriter::new(File::create(&tar)?))?;
        diff_ids.push(digest_of(&tar)?);
        let level = format!("-{gzip_level}");
        run(Command::new("gzip").args(["-f", "-n", &level]).arg(&tar))?;
        let compressed = fs::read(tar.with_extension("gz"))?;
        blobs.push(Blob::add(&mut archive, "layer.v1.tar+gzip", compressed));
    }
    let config = json!({
        "architecture": architecture.name(),
        "os": "linux",
        "created": "1970-01-01T00:00:00Z",
        "config": {
            "Entrypoint": [KONTIKI_PATH],
            "Cmd": ["up"],
            // With the last one, commands that start a node act as process 1.
            "Env": ["PATH=/usr/sbin:/usr/bin", "HOME=/run", "KONTIKI_CONTAINER=init"],
            "ExposedPorts": {"6443/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "Kontiki",
                "org.opencontainers.image.version": env!("CARGO_PKG_VERSION"),
            },
        },
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    });
    let config = Blob::add(&mut archive, "config.v1+json", config.to_string().into());
    let for_docker = json!([{
        "Config": config.path(),
        "RepoTags": [CONTAINER_IMAGE_NAME],
        "Layers": Vec::from_iter(blobs.iter().map(Blob::path)),
    }]);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config.descriptor(),
        "layers": Vec::from_iter(blobs.iter().map(Blob::descriptor)),
    });
    let manifest = Blob::add(
        &mut archive,
        "manifest.v1+json",
        manifest.to_string().into(),
    );
    let mut image = manifest.descriptor();
    image["platform"] = json!({"architecture": architecture.name(), "os": "linux"});
    image["annotations"] = json!({
        "io.containerd.image.name": CONTAINER_IMAGE_NAME,
        "org.opencontainers.image.ref.name": CONTAINER_IMAGE_NAME,
    });
    for (path, document) in [
        (
            "/index.json",
            json!({"schemaVersion": 2, "manifests": [image]}),
        ),
        ("/manifest.json", for_docker),
        ("/oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
    ] {
        archive.add_file(path, document.to_string(), 0o644);
    }
    archive.write_tar(BufWriter::new(File::create(out)?))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_are_in_the_recipe() {
        for architecture in Architecture::ALL {
            for name in PACKAGES {
                assert!(
                    recipe::packages(architecture).any(|p| p.name == name),
                    "{name}"
                );
            }
        }
    }
}

//! The pause image, built in memory from the pause program of this crate.

use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::process::Stdio;

use kontiki_base::Architecture;
use kontiki_json::json;
use rustix::fs::{MemfdFlags, memfd_create};
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};
use tokio::process::{Child, Command};

/// The image's reference. `localhost` is not a registry, so the image is never pulled.
pub const IMAGE: &str = concat!("localhost/kontiki-pause:", env!("CARGO_PKG_VERSION"));

/// A static program of a few kilobytes that does nothing until SIGTERM.
pub static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause"));

/// Runs [`PROGRAM`] on the host with this name, these arguments, and this standard input and
/// output. It outlives the calling process.
///
/// # Errors
/// The program cannot be started.
pub fn spawn(name: &str, arguments: &[&str], [input, output]: [Stdio; 2]) -> io::Result<Child> {
    let mut program = std::fs::File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
    program.write_all(PROGRAM)?;
    Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()))
        .arg0(name)
        .args(arguments)
        .env_clear()
        .current_dir("/")
        .stdin(input)
        .stdout(output)
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
}

/// The image as an archive for `ctr images import`.
pub fn archive() -> Vec<u8> {
    single_program_image(IMAGE, "pause", PROGRAM)
}

/// An image archive with one static program as its entry point.
pub fn single_program_image(name: &str, file: &str, program: &[u8]) -> Vec<u8> {
    let layer = tar_archive(&[(file, 0o755, program)]);
    let config = json!({
        "architecture": Architecture::CURRENT.name(),
        "os": "linux",
        "created": "1970-01-01T00:00:00Z",
        "config": {"Entrypoint": [format!("/{file}")], "User": "65535:65535"},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", hex::encode(Sha256::digest(&layer)))]},
    })
    .to_string();
    let config_name = format!("{}.json", hex::encode(Sha256::digest(&config)));
    let manifest =
        json!([{"Config": config_name, "RepoTags": [name], "Layers": ["layer.tar"]}]).to_string();
    tar_archive(&[
        (&config_name, 0o644, config.as_bytes()),
        ("layer.tar", 0o644, &layer),
        ("manifest.json", 0o644, manifest.as_bytes()),
    ])
}

/// A tar archive of files owned by root. Timestamps are fixed, so that equal contents give equal
/// archives.
fn tar_archive(files: &[(&str, u32, &[u8])]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (name, mode, content) in files {
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::Regular);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_mode(*mode);
        header.set_size(content.len() as u64);
        archive
            .append_data(&mut header, name, *content)
            .expect("writing to memory does not fail");
    }
    archive
        .into_inner()
        .expect("writing to memory does not fail")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn the_archive_contains_the_files_that_its_manifest_names() {
        let archive = archive();
        let mut files = std::collections::BTreeMap::new();
        for entry in tar::Archive::new(&archive[..]).entries().expect("a tar") {
            let mut entry = entry.expect("an entry");
            let mut content = Vec::new();
            io::Read::read_to_end(&mut entry, &mut content).expect("readable");
            let path = entry.path().expect("a path").display().to_string();
            files.insert(path, content);
        }
        let manifest: kontiki_json::Value =
            serde_json::from_slice(&files["manifest.json"]).expect("JSON");
        assert_eq!(manifest[0]["RepoTags"][0], IMAGE);
        let config = &files[manifest[0]["Config"].as_str().expect("a name")];
        let config: kontiki_json::Value = serde_json::from_slice(config).expect("JSON");
        let layer = &files[manifest[0]["Layers"][0].as_str().expect("a name")];
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(layer)));
        assert_eq!(config["rootfs"]["diff_ids"][0], digest.as_str());
        let mut layer = tar::Archive::new(&layer[..]);
        let mut entries = layer.entries().expect("a tar");
        let program = entries.next().expect("one file").expect("an entry");
        assert_eq!(program.path().expect("a path").to_str(), Some("pause"));
        assert_eq!(program.header().mode().expect("a mode"), 0o755);
    }

    #[test]
    fn the_program_is_small_and_static_and_exits_on_sigterm() {
        assert!(PROGRAM.len() < 16 << 10, "{} bytes", PROGRAM.len());
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pause");
        std::fs::write(&path, PROGRAM).expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))
            .expect("made executable");
        let mut child = Command::new(&path).spawn().expect("starts");
        let pid = rustix::process::Pid::from_child(&child);
        let status = format!("/proc/{}/status", child.id());
        let deadline = Instant::now() + Duration::from_secs(10);
        // The program waits only in `rt_sigtimedwait`. Before that, SIGTERM would kill it instead
        // of being handled.
        while !std::fs::read_to_string(&status)
            .expect("runs")
            .contains("State:\tS")
        {
            assert!(
                Instant::now() < deadline,
                "the program does not wait for signals"
            );
            std::thread::yield_now();
        }
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("signalled");
        assert_eq!(child.wait().expect("ends").code(), Some(0));
    }
}

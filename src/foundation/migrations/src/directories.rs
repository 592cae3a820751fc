//! The files in a node's directories that have had other names or issuers.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kontiki_base::files;

const WIREGUARD_KEY: &str = "wireguard.key";
const RECOVERY_FILE: &str = "recovery.key";
/// The former recovery file, whose keys open the snapshots of its time.
const ENCRYPTION_KEY: &str = "encryption.key";
const SERVING_CERTIFICATE: &str = "pki/kubelet-server.pem";
const KEY_MODE: u32 = 0o600;

/// Migrates the files of a node that is about to start. A step that fails, as on a full disk, is
/// logged and repeated at the next start.
pub fn migrate(data_dir: &Path, config_dir: &Path) {
    for (file, result) in [
        (WIREGUARD_KEY, move_wireguard_key(data_dir, config_dir)),
        (ENCRYPTION_KEY, copy_snapshot_keys(&config_dir.join("pki"))),
        (SERVING_CERTIFICATE, renew_serving_certificate(config_dir)),
    ] {
        if let Err(error) = result {
            tracing::warn!(%error, "{file} is not migrated until the next start");
        }
    }
}

/// The node's WireGuard key. It was in the data directory, whose copies must not identify a
/// machine.
pub fn wireguard_key(data_dir: &Path, config_dir: &Path) -> PathBuf {
    let earlier = Some(data_dir.join(WIREGUARD_KEY)).filter(|file| file.exists());
    earlier.unwrap_or_else(|| config_dir.join(WIREGUARD_KEY))
}

/// The recovery file of a master, which has its former name until [`migrate`] has run.
pub fn recovery_file(pki_dir: &Path) -> PathBuf {
    let (file, earlier) = (pki_dir.join(RECOVERY_FILE), pki_dir.join(ENCRYPTION_KEY));
    if !file.exists() && earlier.exists() {
        return earlier;
    }
    file
}

fn move_wireguard_key(data_dir: &Path, config_dir: &Path) -> io::Result<()> {
    let earlier = data_dir.join(WIREGUARD_KEY);
    if let Some(key) = files::if_exists(fs::read(&earlier))?
        && data_dir != config_dir
    {
        fs::create_dir_all(config_dir)?;
        files::replace(&config_dir.join(WIREGUARD_KEY), key, KEY_MODE)?;
        fs::remove_file(earlier)?;
    }
    Ok(())
}

/// Workers without the directory `cluster` got their serving certificate from the cluster's CA,
/// which masters no longer trust for kubelets. A worker that has none asks for one.
fn renew_serving_certificate(config_dir: &Path) -> io::Result<()> {
    let cluster = config_dir.join("cluster");
    if cluster.exists() || !config_dir.join("pki/kubelet-client.pem").exists() {
        return Ok(());
    }
    files::ignore_not_found(fs::remove_file(config_dir.join(SERVING_CERTIFICATE)))?;
    fs::create_dir(cluster)
}

/// Both files have a key on each line, the newest first.
fn copy_snapshot_keys(pki_dir: &Path) -> io::Result<()> {
    let read = |name| files::if_exists(fs::read_to_string(pki_dir.join(name)));
    let Some(earlier) = read(ENCRYPTION_KEY)? else {
        return Ok(());
    };
    let present = read(RECOVERY_FILE)?.unwrap_or_default();
    let mut lines = Vec::from_iter(present.lines());
    let count = lines.len();
    for line in earlier.lines().filter(|line| !line.starts_with('#')) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    if lines.len() == count {
        return Ok(());
    }
    let text = lines.join("\n") + "\n";
    files::replace(&pki_dir.join(RECOVERY_FILE), text, KEY_MODE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wireguard_key_leaves_the_data_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, config) = (dir.path(), &dir.path().join("config"));
        for key in ["before the upgrade", "after a rollback"] {
            fs::write(data.join(WIREGUARD_KEY), key).expect("written");
            migrate(data, config);
            let path = wireguard_key(data, config);
            assert_eq!(path, config.join(WIREGUARD_KEY));
            assert_eq!(fs::read_to_string(path).expect("read"), key);
        }
    }

    #[test]
    fn a_serving_certificate_of_the_cluster_ca_is_removed_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let (config, serving) = (dir.path(), dir.path().join(SERVING_CERTIFICATE));
        fs::create_dir(config.join("pki")).expect("created");
        fs::write(config.join("pki/kubelet-client.pem"), "").expect("written");
        for stays in [false, true] {
            fs::write(&serving, "").expect("written");
            migrate(config, config);
            assert_eq!(serving.exists(), stays);
        }
    }

    #[test]
    fn the_recovery_file_gets_the_keys_of_earlier_snapshots_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = dir.path().join("pki");
        fs::create_dir(&pki).expect("created");
        fs::write(pki.join(ENCRYPTION_KEY), "# Keys\nsecond\nfirst\n").expect("written");
        assert_eq!(recovery_file(&pki), pki.join(ENCRYPTION_KEY));
        fs::write(pki.join(RECOVERY_FILE), "third\nsecond").expect("written");
        for _ in 0..2 {
            migrate(dir.path(), dir.path());
            let text = fs::read_to_string(recovery_file(&pki)).expect("read");
            assert_eq!(text, "third\nsecond\nfirst\n");
        }
    }
}

//! [`ReleaseKey`]: signs the manifest of a release with the program `minisign`, which also asks for
//! the key's password.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use kontiki_base::Architecture;
use kontiki_machine::release::{self, FileDigest, MANIFEST_FILE, ReleaseManifest, SIGNATURE_FILE};

use crate::command::run;

/// The key of a publisher: `NAME.key`, with its public key in `NAME.pub`.
#[derive(Clone, Debug)]
pub struct ReleaseKey {
    secret_file: PathBuf,
    public_key: String,
}

impl ReleaseKey {
    /// Opens the key in a file.
    ///
    /// # Errors
    /// It or its public key is missing.
    pub fn open(secret_file: &Path) -> Result<ReleaseKey> {
        fs::metadata(secret_file)
            .with_context(|| format!("cannot read the key {}", secret_file.display()))?;
        Ok(ReleaseKey {
            secret_file: secret_file.to_owned(),
            public_key: read_public_keys(&secret_file.with_extension("pub"))?,
        })
    }

    /// As [`ReleaseKey::open`], but generates a key without a password if there is none.
    ///
    /// # Errors
    /// The key cannot be generated.
    pub fn open_or_generate(secret_file: &Path) -> Result<ReleaseKey> {
        let dir = secret_file.parent().context("a key has a directory")?;
        let mut private_dir = fs::DirBuilder::new();
        private_dir.recursive(true).mode(0o700).create(dir)?;
        let _guard = crate::lock::lock_dir(dir)?;
        if !secret_file.exists() {
            run(Command::new("minisign")
                .args(["-G", "-W", "-s"])
                .arg(secret_file)
                .arg("-p")
                .arg(secret_file.with_extension("pub")))?;
        }
        ReleaseKey::open(secret_file)
    }

    /// The public key, as one line with its newline.
    pub fn public_key(&self) -> &str {
        &self.public_key
    }

    /// Writes the manifest of these files of a directory, and its signature.
    ///
    /// # Errors
    /// A file cannot be read, or the password is wrong.
    pub fn sign_files(
        &self,
        architecture: Architecture,
        dir: &Path,
        files: &[impl AsRef<Path>],
    ) -> Result<()> {
        let manifest = ReleaseManifest {
            architecture: architecture.to_string(),
            ..ReleaseManifest::current()
        };
        self.sign_files_as(manifest, dir, files)
    }

    /// As [`ReleaseKey::sign_files`], for another release than that of this program.
    ///
    /// # Errors
    /// As [`ReleaseKey::sign_files`].
    pub fn sign_files_as(
        &self,
        mut manifest: ReleaseManifest,
        dir: &Path,
        files: &[impl AsRef<Path>],
    ) -> Result<()> {
        for file in files.iter().map(AsRef::as_ref) {
            let digest = fs::File::open(file).and_then(FileDigest::read);
            let digest = digest.with_context(|| format!("cannot read {}", file.display()))?;
            let name = file.strip_prefix(dir)?.to_string_lossy().into_owned();
            manifest.files.insert(name, digest);
        }
        let text = serde_json::to_string_pretty(&manifest)? + "\n";
        fs::write(dir.join(MANIFEST_FILE), &text)?;
        let comment = format!("kontiki {} {}", manifest.version, manifest.architecture);
        // The prompt for the password is on the standard output.
        run(Command::new("minisign")
            .args(["-S", "-t", &comment, "-s"])
            .arg(&self.secret_file)
            .arg("-m")
            .arg(dir.join(MANIFEST_FILE))
            .stdin(Stdio::inherit())
            .stdout(Stdio::inherit()))?;
        let signature = fs::read_to_string(dir.join(SIGNATURE_FILE))?;
        ReleaseManifest::verify(text.as_bytes(), &signature, &self.public_key)
            .with_context(|| format!("{} has another public key", self.secret_file.display()))?;
        Ok(())
    }
}

/// The public keys in a file, one per line.
///
/// # Errors
/// The file cannot be read, or has something else.
pub fn read_public_keys(file: &Path) -> Result<String> {
    let unusable = || format!("cannot use the public key {}", file.display());
    let text = fs::read_to_string(file).with_context(unusable)?;
    Ok(release::key_lines(&text).with_context(unusable)?.join("\n") + "\n")
}

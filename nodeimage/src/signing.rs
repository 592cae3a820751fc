//! [`ReleaseKey`]: signs the manifest of a release with the program `minisign`, which also asks for
//! the key's password.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_base::Architecture;
use kontiki_machine::release::{self, FileDigest, MANIFEST_FILE, ReleaseManifest, SIGNATURE_FILE};

use crate::command::run;

/// The algorithm and the key's id, with which minisign's keys and signatures start.
const MINISIGN_PREFIX_BYTES: usize = 10;
/// The DER of a request's `CertificationRequestInfo` before the name, before the key, and after it.
const INFO_START: &[u8] =
    b"\x30\x7e\x02\x01\x00\x30\x4b\x31\x49\x30\x47\x06\x03\x55\x04\x03\x0c\x40";
const KEY_START: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const INFO_END: &[u8] = b"\xa0\x00";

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
        let (version, architecture) = (&manifest.version, &manifest.architecture);
        let request = self.sign_as_request(text.as_bytes())?;
        let comment = format!("kontiki {version} {architecture} pkcs10:{request}");
        self.sign(&dir.join(MANIFEST_FILE), &["-t", &comment])?;
        let signature = fs::read_to_string(dir.join(SIGNATURE_FILE))?;
        ReleaseManifest::verify(text.as_bytes(), &signature, &self.public_key)
            .with_context(|| format!("{} has another public key", self.secret_file.display()))?;
        Ok(())
    }

    /// Writes the signature of a file beside it.
    fn sign(&self, file: &Path, options: &[&str]) -> Result<()> {
        // The prompt for the password is on the standard output.
        run(Command::new("minisign")
            .args(["-S", "-s"])
            .arg(&self.secret_file)
            .args(options)
            .arg("-m")
            .arg(file)
            .stdin(Stdio::inherit())
            .stdout(Stdio::inherit()))
        .map(drop)
    }

    /// OpenSSL 1.1.1 verifies Ed25519 only in certificates and their requests. Returns in base64
    /// the signature of a request (RFC 2986) whose common name is the hash of the manifest. The
    /// install script puts the same request together.
    fn sign_as_request(&self, manifest: &[u8]) -> Result<String> {
        let key = STANDARD.decode(self.public_key.lines().next().unwrap_or_default())?;
        let hash = hex::encode(ring::digest::digest(&ring::digest::SHA256, manifest));
        let key = &key[MINISIGN_PREFIX_BYTES..];
        let info = [INFO_START, hash.as_bytes(), KEY_START, key, INFO_END].concat();
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("info"), info)?;
        // With `-l` minisign signs the file itself, not its hash.
        self.sign(&dir.path().join("info"), &["-l"])?;
        let signature = fs::read_to_string(dir.path().join("info.minisig"))?;
        let signature = STANDARD.decode(signature.lines().nth(1).context("no signature")?)?;
        Ok(STANDARD.encode(&signature[MINISIGN_PREFIX_BYTES..]))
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

//! `kontiki bundle create`: packs a release and container images into one tar archive, for a site
//! without a network.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kontiki_base::files::if_exists;
use kontiki_machine::release::{
    FileDigest, KEYS_FILE, MANIFEST_FILE, ReleaseError, ReleaseManifest, SIGNATURE_FILE,
    check_signature_format, directories,
};

use crate::commands::host::image;
use crate::output;
use crate::program::{Command, Program};

/// The directory that the archive unpacks to.
const TOP_DIR: &str = "kontiki-bundle";

/// Packs a release and images into one file, for a site without a network
#[derive(Debug, clap::Parser)]
pub(crate) enum BundleCommand {
    /// Checks a release and archives of images, and packs them into one file
    Create(CreateArgs),
}

impl Command for BundleCommand {
    const EXAMPLES: &str = "
        kontiki bundle create --release ./kontiki-0.3.0 app.tar  # Writes kontiki-bundle.tar";

    fn run(self, _: &Program) -> Result<()> {
        run(&self)
    }
}

/// Options of `bundle create`.
#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// The directory of the release, or its subdirectory for one architecture. Files that the site
    /// does not need may be missing
    #[arg(long, value_name = "DIR")]
    release: PathBuf,
    /// The file to write
    #[arg(long, value_name = "FILE", default_value = "kontiki-bundle.tar")]
    file: PathBuf,
    /// Archives of images, as for `kontiki image push`
    #[arg(value_name = "IMAGE-ARCHIVE")]
    images: Vec<PathBuf>,
}

fn run(BundleCommand::Create(args): &BundleCommand) -> Result<()> {
    Ok(output::stdout().write_all(create(args)?.as_bytes())?)
}

/// Checks the files of one architecture and describes them in `lines`. Returns their paths.
fn release_files(dir: &Path, lines: &mut Vec<String>) -> Result<Vec<PathBuf>> {
    let manifest = dir.join(MANIFEST_FILE);
    let manifest = fs::read(&manifest).with_context(|| unreadable(&manifest))?;
    let (mut names, mut left_out) = (vec![MANIFEST_FILE, SIGNATURE_FILE], Vec::new());
    let release = ReleaseManifest::parse_unverified(&manifest)?;
    for (name, digest) in &release.files {
        ensure!(
            !name.contains('/'),
            "{MANIFEST_FILE} lists {name}, which is outside of the release"
        );
        let path = dir.join(name);
        if !path.exists() {
            left_out.push(name.as_str());
            continue;
        }
        let found = File::open(&path).and_then(FileDigest::read);
        ensure!(
            found.with_context(|| unreadable(&path))? == *digest,
            ReleaseError::Damaged(name.clone())
        );
        names.push(name);
    }
    ensure!(
        left_out.len() < release.files.len(),
        "{} has no file of the release",
        dir.display()
    );
    check_signature(dir, &manifest)?;
    lines.push(format!(
        "Kontiki {} for {}",
        release.version, release.architecture
    ));
    lines.extend((!left_out.is_empty()).then(|| format!("  without {}", left_out.join(", "))));
    Ok(names.iter().map(|name| dir.join(name)).collect())
}

/// Returns the text for the user. A mistake would show only at the site, so everything is read.
fn create(args: &CreateArgs) -> Result<String> {
    let (mut files, mut lines) = (Vec::new(), Vec::new());
    for dir in directories(&args.release) {
        for path in release_files(&dir, &mut lines)? {
            let name = path.strip_prefix(&args.release)?.to_owned();
            files.push((path, name));
        }
    }
    let script = files.iter().find(|(_, name)| name.ends_with("install.sh"));
    let install =
        script.map(|(_, name)| format!("  sudo sh {} .    # on each host\n", name.display()));
    let install = install.unwrap_or_default();
    let mut seen = BTreeSet::new();
    for path in &args.images {
        let (_, images) = image::read(path, None).with_context(|| unreadable(path))?;
        lines.extend(images.into_iter().map(|image| image.name));
        let name = path.file_name().unwrap_or_default();
        ensure!(
            seen.insert(name),
            "two archives are named {}; rename one",
            name.display()
        );
        files.push((path.clone(), Path::new("images").join(name)));
    }
    let output = std::path::absolute(&args.file)?;
    let unwritable = || format!("cannot write {}", output.display());
    let file = tempfile::NamedTempFile::new_in(output.parent().unwrap_or(&output))
        .with_context(unwritable)?;
    let mut archive = tar::Builder::new(BufWriter::new(&file));
    archive.mode(tar::HeaderMode::Deterministic);
    for (path, name) in files {
        let added = archive.append_path_with_name(&path, Path::new(TOP_DIR).join(name));
        added.with_context(|| format!("cannot pack {}", path.display()))?;
    }
    archive.into_inner()?.flush().with_context(unwritable)?;
    file.persist(&output).with_context(unwritable)?;
    Ok(format!(
        "{}\n\nAt the site:\n  tar -xf {} && cd {TOP_DIR}\n{install}  for f in images/*; do kontiki image push \"$f\"; done    # once the cluster runs\n",
        lines.join("\n"),
        output.file_name().unwrap_or_default().display(),
    ))
}

/// Finds damage, not forgery: the keys come with the release. Without them, it checks the form.
fn check_signature(dir: &Path, manifest: &[u8]) -> Result<()> {
    let (signature, keys) = (dir.join(SIGNATURE_FILE), dir.join(KEYS_FILE));
    let signature = fs::read_to_string(&signature).with_context(|| unreadable(&signature))?;
    check_signature_format(&signature)?;
    if let Some(keys) = if_exists(fs::read_to_string(&keys)).with_context(|| unreadable(&keys))? {
        ReleaseManifest::verify(manifest, &signature, &keys)
            .with_context(|| format!("cannot verify the release with its {KEYS_FILE}"))?;
    }
    Ok(())
}

fn unreadable(path: &Path) -> String {
    format!("cannot read {}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both files have the text `whole`.
    const MANIFEST: &str = r#"{"version": "0.1.0", "architecture": "amd64", "upgradesFrom": "0.1.0", "files": {"install.sh": {"bytes": 5, "sha256": "5d5766cf2d78701614200418ee1450690d9af12c84d52545e4802f001ad53099"}, "kontiki.deb": {"bytes": 5, "sha256": "5d5766cf2d78701614200418ee1450690d9af12c84d52545e4802f001ad53099"}}}"#;
    /// That of `minisign -S` for [`MANIFEST`], with a discarded key.
    const SIGNATURE: &str = "untrusted comment: test
RUR/z/oJscepCgtIXwYxovQgwFQEt3TDMhOkhanjRul8rARYtRa3/5/Kksk8zYNXAXhWfUa4UshrMhed5ON7lx3rJSj7njZH6wU=
trusted comment: test
Fkhj5qHliVPef9Hr62E3mmx50V94nVBGidQJPMTByT5C4oE1PFnLwj5jbabVhSGQBFSSu0H8yKY9yWy2zLNyAw==";
    const KEY: &str = "RWR/z/oJscepCnj+ls24/PBdorL1JUtLUc4luUa0M7wPBxF37s7BmkE0";

    #[test]
    fn the_signature_is_checked_and_only_a_packed_script_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("written");
        };
        let args = CreateArgs {
            release: dir.path().into(),
            file: dir.path().join("bundle.tar"),
            images: Vec::new(),
        };
        let refusal = || format!("{:#}", create(&args).expect_err("refused"));
        let names_script = || create(&args).expect("packed").contains("sh install.sh");
        write(MANIFEST_FILE, &MANIFEST.replace("amd64", "arm64"));
        write("kontiki.deb", "whole");
        write(SIGNATURE_FILE, "");
        assert!(refusal().contains("is not a signature"));
        write(SIGNATURE_FILE, SIGNATURE);
        write(KEYS_FILE, KEY);
        assert!(refusal().contains("the signature does not match"));
        write(MANIFEST_FILE, MANIFEST);
        assert!(!names_script());
        write("install.sh", "whole");
        assert!(names_script());

        // The top of a published release.
        let top = tempfile::tempdir().expect("a directory");
        fs::rename(&dir, top.path().join("amd64")).expect("moved");
        let args = CreateArgs {
            release: top.path().into(),
            file: top.path().join("bundle.tar"),
            images: Vec::new(),
        };
        let text = create(&args).expect("packed");
        assert!(text.contains("sh amd64/install.sh ."), "{text}");
    }

    #[test]
    fn only_whole_files_are_packed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        let mut release = ReleaseManifest::current();
        for name in ["kontiki.deb", "kontiki.iso"] {
            release
                .files
                .insert(name.into(), FileDigest::read(&b"whole"[..]).expect("read"));
        }
        let write = |name: &str, text: &str| fs::write(path(name), text).expect("written");
        write(
            MANIFEST_FILE,
            &serde_json::to_string(&release).expect("JSON"),
        );
        let mut args = CreateArgs {
            release: dir.path().into(),
            file: path("bundle.tar"),
            images: vec![path("kontiki.deb")],
        };
        let refusal = |args: &CreateArgs| format!("{:#}", create(args).expect_err("refused"));
        assert!(refusal(&args).contains("has no file of the release"));
        write("kontiki.deb", "who");
        assert!(refusal(&args).contains("kontiki.deb does not match"));
        write("kontiki.deb", "whole");
        assert!(refusal(&args).contains(SIGNATURE_FILE));
        write(SIGNATURE_FILE, SIGNATURE);
        assert!(refusal(&args).starts_with("cannot read"), "it is no image");
        assert!(!args.file.exists());
        args.images.clear();
        assert!(
            create(&args)
                .expect("packed")
                .contains("without kontiki.iso")
        );
        let mut archive = tar::Archive::new(File::open(&args.file).expect("there"));
        let last = archive
            .entries()
            .expect("an archive")
            .last()
            .expect("files");
        assert_eq!(
            &*last.expect("whole").path_bytes(),
            b"kontiki-bundle/kontiki.deb"
        );
    }
}

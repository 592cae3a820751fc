//! Tests of the signature and the install script of a release. A small program replaces `kontiki`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kontiki_image::{FileTree, ReleaseInputs, ReleaseKey, command, write_release};
use kontiki_machine::release::{MANIFEST_FILE, ReleaseError, ReleaseManifest, SIGNATURE_FILE};

/// Runs the script of `release` with a copy of that directory that `change` has changed. Returns
/// the error, or the empty string.
fn install(release: &Path, prefix: &Path, change: &str) -> Result<String> {
    let copy = tempfile::tempdir()?;
    let script = format!("cp -r \"$0\"/. . && {change}");
    let mut shell = Command::new("sh");
    command::run(shell.args(["-c", &script]).arg(release).current_dir(&copy))?;
    let mut shell = Command::new("sh");
    shell.arg(release.join("install.sh")).arg(copy.path());
    let installed = command::run(shell.env("PREFIX", prefix));
    Ok(installed.err().map(|e| e.to_string()).unwrap_or_default())
}

#[test]
fn only_a_whole_signed_and_fitting_release_is_installed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (release, prefix) = (dir.path().join("release"), dir.path().join("prefix"));
    let key = ReleaseKey::open_or_generate(&dir.path().join("own.key"))?;
    let next = ReleaseKey::open_or_generate(&dir.path().join("next.key"))?;
    ReleaseKey::open_or_generate(&dir.path().join("foreign.key"))?;
    let keys = format!("{}{}", key.public_key(), next.public_key());
    fs::create_dir(&release)?;
    let mut runtime = FileTree::default();
    runtime.add_file("/lib/kontiki/cni/bridge", "", 0o755);
    runtime.add_file("/lib/kontiki/runc", "#!/bin/false\n", 0o755);
    let inputs = ReleaseInputs {
        program: Path::new("/bin/true"),
        runtime: &runtime,
        image: None,
        trusted_keys: &keys,
    };
    write_release(&release, &inputs, &key)?;
    let sign = |key: &str| format!("minisign -Sm release.json -s \"$0\"/../{key}.key");
    let edit = |expression: &str| format!("sed -i '{expression}' release.json");
    let edit_and_sign = |expression| format!("{} && {}", edit(expression), sign("own"));
    let program = prefix.join("bin/kontiki");
    for (change, want) in [
        ("rm release.json.minisig".to_owned(), "cannot get"),
        (": >release.json.minisig".to_owned(), "not signed"),
        (sign("foreign"), "not signed"),
        (edit("s/\"bytes\": /&1/"), "not signed"),
        (
            "truncate -s 1000 kontiki.tar.gz".to_owned(),
            "is incomplete",
        ),
        (edit_and_sign("s/a..64\"/s390x\"/"), "is for s390x"),
    ] {
        let error = install(&release, &prefix, &change)?;
        assert!(error.contains(want), "{change}: {error}");
        assert!(!program.exists());
    }
    assert_eq!(install(&release, &prefix, &sign("next"))?, "");
    assert_eq!(fs::read(&program)?, fs::read(release.join("kontiki"))?);
    assert!(prefix.join("lib/kontiki/cni/bridge").exists());
    assert!(!prefix.join("lib/kontiki/runc").exists(), "it does not run");

    for (installed, want) in [("10.0.0", "is older than"), ("0.0.9", "cannot upgrade")] {
        let old = format!("#!/bin/sh\necho kontiki v1.36.2+kontiki{installed}\n");
        fs::write(&program, &old)?;
        let error = install(&release, &prefix, "true")?;
        assert!(error.contains(want), "{installed}: {error}");
        assert_eq!(fs::read_to_string(&program)?, old);
    }

    // A release replaces only a release.
    write_release(&release, &inputs, &key)?;
    fs::write(release.join("index.html"), "")?;
    for out in [&release, &prefix] {
        assert!(write_release(out, &inputs, &key).is_err());
    }
    assert!(release.join("index.html").exists() && program.exists());
    Ok(())
}

#[test]
fn only_an_unchanged_manifest_of_a_trusted_key_is_accepted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let old = ReleaseKey::open_or_generate(&dir.join("old.key"))?;
    let new = ReleaseKey::open_or_generate(&dir.join("new.key"))?;
    fs::write(dir.join("a"), "abc")?;
    new.sign_files(dir, &[dir.join("a")])?;
    let manifest = fs::read_to_string(dir.join(MANIFEST_FILE))?;
    let signature = fs::read_to_string(dir.join(SIGNATURE_FILE))?;
    let verify = |manifest: &str, signature: &str, keys: &str| {
        ReleaseManifest::verify(manifest.as_bytes(), signature, keys)
    };
    let both = format!("{}{}", old.public_key(), new.public_key());
    let release = verify(&manifest, &signature, &both)?;
    assert!(release.file("a")?.sha256.starts_with("ba7816bf"));
    let changed = manifest.replace("ba7816bf", "00000000");
    let refused = verify(&changed, &signature, &both);
    assert!(matches!(refused, Err(ReleaseError::WrongSignature)));
    let refused = verify(&manifest, &signature, old.public_key());
    assert!(matches!(refused, Err(ReleaseError::UnknownKey)));
    let refused = verify(&manifest, "", &both);
    assert!(matches!(refused, Err(ReleaseError::NoSignature)));
    let refused = verify(&manifest, &signature, "");
    assert!(matches!(refused, Err(ReleaseError::Keys)));
    Ok(())
}

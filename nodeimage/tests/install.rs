//! Tests of the signature and the install script of a release. A small program replaces `kontiki`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kontiki_base::Architecture;
use kontiki_image::{
    FileTree, RPM_FILE, ReleaseInputs, ReleaseKey, check_release_dir, command, write_release,
};
use kontiki_machine::release::{
    MANIFEST_FILE, ReleaseError, ReleaseManifest, SIGNATURE_FILE, TRUSTED_KEYS_PATH,
};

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
    Ok(installed.err().map_or_default(|e| e.to_string()))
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
    runtime.add_file("/lib/kontiki/runc", "", 0o755);
    let inputs = ReleaseInputs {
        architecture: Architecture::CURRENT,
        program: Path::new("/bin/true"),
        runtime: &runtime,
        image: None,
        container_image: None,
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
    assert!(prefix.join("lib/kontiki/runc").exists());

    // The top of a published release has a directory for each architecture.
    let publish =
        |name: &str| format!("mkdir .a && mv * .a && mv .a {name} && cp {name}/install.sh .");
    for architecture in Architecture::ALL {
        let error = install(&release, &prefix, &publish(architecture.name()))?;
        if architecture == Architecture::CURRENT {
            assert_eq!(error, "");
        } else {
            let want = format!("no release for {}", Architecture::CURRENT);
            assert!(error.contains(&want), "{error}");
        }
    }

    let query = |arguments: &[&str]| {
        let mut rpm = Command::new("rpm");
        rpm.arg("--dbpath").arg(dir.path().join("rpm"));
        command::run(rpm.arg("-qp").args(arguments).arg(release.join(RPM_FILE)))
    };
    let files = query(&["--list"])?;
    let files: Vec<&str> = files.lines().collect();
    for file in [
        "/usr/bin/kontiki",
        "/usr/lib/kontiki/runc",
        TRUSTED_KEYS_PATH,
    ] {
        assert!(files.contains(&file), "{files:?}");
    }
    assert!(!files.contains(&"/usr/bin"), "{files:?}");
    assert_eq!(
        query(&["--qf", "%{ARCH}"])?,
        Architecture::CURRENT.machine()
    );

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
fn the_signature_is_verified_with_the_means_of_openssl_1() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let release = dir.path().join("release");
    let own = ReleaseKey::open_or_generate(&dir.path().join("own.key"))?;
    let foreign = ReleaseKey::open_or_generate(&dir.path().join("foreign.key"))?;
    let inputs = ReleaseInputs {
        architecture: Architecture::CURRENT,
        program: Path::new("/bin/true"),
        runtime: &FileTree::default(),
        image: None,
        container_image: None,
        trusted_keys: own.public_key(),
    };
    let install_signed_by = |key, change| {
        write_release(&release, &inputs, key)?;
        let script = fs::read_to_string(release.join("install.sh"))?;
        let script = script.replace("$(openssl version 2>/dev/null)", "'OpenSSL 1.1.1w'");
        assert!(script.contains("1.1.1w"));
        fs::write(release.join("install.sh"), script)?;
        install(&release, &dir.path().join("prefix"), change)
    };
    for (key, change) in [
        (&foreign, "true"),
        (&own, "echo >>release.json"),
        (&own, "sed -i 's/ pkcs10:.*//' release.json.minisig"),
    ] {
        let error = install_signed_by(key, change)?;
        assert!(error.contains("not signed"), "{change}: {error}");
    }
    assert_eq!(install_signed_by(&own, "true")?, "");
    Ok(())
}

#[test]
fn a_release_has_one_version_for_all_architectures() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let write = |subdir: &str, version: &str| -> Result<()> {
        let manifest = ReleaseManifest {
            version: version.parse()?,
            ..ReleaseManifest::current()
        };
        fs::create_dir_all(dir.path().join(subdir))?;
        let file = dir.path().join(subdir).join(MANIFEST_FILE);
        Ok(fs::write(file, serde_json::to_vec(&manifest)?)?)
    };
    let is_fine = |architectures: &[_]| check_release_dir(dir.path(), architectures).is_ok();
    assert!(is_fine(&[Architecture::Arm64]));
    write("", env!("CARGO_PKG_VERSION"))?;
    assert!(!is_fine(&Architecture::ALL));
    fs::remove_file(dir.path().join(MANIFEST_FILE))?;
    write("amd64", env!("CARGO_PKG_VERSION"))?;
    assert!(is_fine(&[Architecture::Arm64]));
    write("amd64", "0.0.1")?;
    assert!(!is_fine(&[Architecture::Arm64]) && is_fine(&Architecture::ALL));
    Ok(())
}

#[test]
fn only_an_unchanged_manifest_of_a_trusted_key_is_accepted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let old = ReleaseKey::open_or_generate(&dir.join("old.key"))?;
    let new = ReleaseKey::open_or_generate(&dir.join("new.key"))?;
    fs::write(dir.join("a"), "abc")?;
    new.sign_files(Architecture::CURRENT, dir, &[dir.join("a")])?;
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

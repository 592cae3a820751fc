//! Tests that building the whole image is reproducible and incremental. The image is not booted,
//! and a small program replaces `kontiki`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use kontiki_base::Architecture;
use kontiki_image::lock::{self, PackageLock};
use kontiki_image::{BuildInputs, NodeImageFiles, ZSTD_LEVEL_FAST, build};

fn inputs(out: &Path) -> Result<BuildInputs> {
    let cache = std::env::var_os("KONTIKI_CACHE").map(PathBuf::from);
    let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache/kontiki")));
    Ok(BuildInputs {
        lock: PackageLock::read(Architecture::CURRENT)?,
        program: env!("CARGO_BIN_EXE_kontiki-image").into(),
        initramfs_init: env!("CARGO_BIN_EXE_kontiki-stage1").into(),
        trusted_keys: String::new(),
        secure_boot_key: None,
        compression_level: ZSTD_LEVEL_FAST,
        cache: cache
            .context("there is no home directory")?
            .join("packages"),
        out: out.into(),
    })
}

fn build_with_steps(inputs: &BuildInputs) -> Result<(NodeImageFiles, Vec<String>)> {
    let mut steps = Vec::new();
    let image = build(inputs, |step, _| steps.push(step.to_owned()))?;
    Ok((image, steps))
}

#[test]
fn builds_are_reproducible_and_incremental() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (first, second) = (
        inputs(&dir.path().join("1"))?,
        inputs(&dir.path().join("2"))?,
    );
    let (image, _) = build_with_steps(&first)?;
    let (again, _) = build_with_steps(&second)?;
    assert_eq!(
        lock::checksums(&image.files())?,
        lock::checksums(&again.files())?
    );
    let (_, steps) = build_with_steps(&first)?;
    assert_eq!(steps, ["up to date"]);

    let list = Command::new("unsquashfs")
        .arg("-l")
        .arg(&image.root)
        .output()?;
    let list = String::from_utf8(list.stdout)?;
    let has = |path: &str| list.lines().any(|l| l == format!("squashfs-root{path}"));
    for path in [
        "/usr/bin/kontiki",
        "/usr/bin/crun",
        "/usr/sbin/runc",
        "/usr/sbin/modprobe",
        "/usr/sbin/fstrim",
        "/etc/ssl/certs",
    ] {
        assert!(has(path), "{path} is missing");
    }
    for part in ["vxlan.ko", "wireguard.ko", "ip_vs.ko", "/boot/config-"] {
        assert!(list.contains(part), "{part} is missing");
    }
    if Architecture::CURRENT == Architecture::Amd64 {
        for part in [
            "/i915.ko",
            "/amdgpu.ko",
            "/xe.ko",
            "/drm.ko",
            "/wmi.ko",
            "/firmware/i915/",
        ] {
            assert!(list.contains(part), "{part} is missing");
        }
        assert!(!list.contains("nouveau.ko"));
    }
    for path in [
        "/usr/bin/sh",
        "/usr/bin/bash",
        "/usr/bin/dpkg",
        "/usr/bin/apt",
    ] {
        assert!(!has(path), "{path} must not be in the image");
    }
    Ok(())
}

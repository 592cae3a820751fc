//! Terraform, its providers, an emulator of AWS, a server of S3, restic and upstream's programs,
//! from conda-forge.

use std::path::PathBuf;

use anyhow::Result;

use crate::cache_dir;
use crate::process::{Run, command};

/// A directory with `bin/terraform` and `bin/tflint`, and with the providers of AWS and Google
/// Cloud in `plugins`.
pub fn terraform() -> Result<PathBuf> {
    install(
        "terraform=1.15.5 terraform-provider-aws=6.46.0 terraform-provider-google=7.33.0 tflint=0.62.1",
    )
}

/// A directory with `bin/moto_server` and its `bin/python`.
pub fn moto() -> Result<PathBuf> {
    install("moto=5.1.22 flask flask-cors")
}

/// A directory with `bin/weed`, which serves S3.
pub fn seaweedfs() -> Result<PathBuf> {
    install("seaweedfs=4.18")
}

/// A directory with `bin/restic`.
pub fn restic() -> Result<PathBuf> {
    install("restic=0.18.1")
}

/// A directory with upstream's programs, kubeadm, etcd, CoreDNS and Helm in `bin`.
pub fn kubernetes() -> Result<PathBuf> {
    install(
        "kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd=3.4 coredns=1.8 kubernetes-helm=4",
    )
}

fn install(packages: &str) -> Result<PathBuf> {
    let name = packages.split(' ').next().unwrap_or_default();
    let prefix = cache_dir("tools")?.join(name.replace('=', "-"));
    let installed = prefix.join("installed");
    if !std::fs::read_to_string(&installed).is_ok_and(|list| list == packages) {
        let mut conda = command("micromamba", "create -y --override-channels -c conda-forge");
        conda
            .args(packages.split(' '))
            .arg("--prefix")
            .arg(&prefix)
            .read()?;
        std::fs::write(installed, packages)?;
    }
    Ok(prefix)
}

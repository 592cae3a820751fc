//! A minimal Debian system as a directory, to which a package cannot add anything.

use std::fs;

use anyhow::Result;
use tempfile::TempDir;

use crate::cache_dir;
use crate::process::{Run, command};

/// What the package of Kontiki, its install script and tests need, as the system reaches no mirror.
const PACKAGES: &str = "ca-certificates,iproute2,kmod,mount,openssl";
/// Runs in the new system.
const DOWNLOAD: &str = r#"
set -e
download() {
  dir=/srv/$1 && shift && mkdir "$dir"
  apt-get install -qq --download-only --no-install-recommends -o Dir::Cache::archives="$dir" "$@"
}
download nftables nftables
download runtime containerd runc containernetworking-plugins
"#;

/// The root directory of a release such as `bullseye`. `/srv/nftables` and `/srv/runtime` have
/// further packages, which are not installed. Building it requires root.
pub fn debian_tree(release: &str) -> Result<String> {
    let cache = cache_dir("vm")?;
    let result = cache.join(format!("minimal-{release}"));
    if !result.exists() {
        let work = TempDir::with_prefix_in("new.", &cache)?;
        let tree = work.path().join("tree");
        command("mmdebstrap", "--quiet --variant=apt")
            .arg(format!("--include={PACKAGES}"))
            .env("SCRIPT", DOWNLOAD)
            .arg(r#"--customize-hook=chroot "$1" sh -c "$SCRIPT""#)
            .args([release.as_ref(), tree.as_os_str()])
            .arg("http://deb.debian.org/debian")
            .run()?;
        fs::rename(tree, &result)?;
    }
    Ok(result.display().to_string())
}

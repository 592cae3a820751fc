//! Writes the packages for hosts, with `dpkg-deb` and `rpmbuild`. Both run the same scripts.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kontiki_base::Architecture;
use kontiki_machine::own_files::{NodeDir, OwnEntry};
use kontiki_machine::release::{ReleaseManifest, TRUSTED_KEYS_PATH};

use crate::command::run;
use crate::{FileEntry, FileTree, libraries};

/// The name of the Debian package in a release.
pub const DEBIAN_PACKAGE_FILE: &str = "kontiki.deb";
/// The name of the rpm in a release.
pub const RPM_FILE: &str = "kontiki.rpm";
const LICENSE: &str = include_str!("../../LICENSE");
const PROGRAM_PATH: &str = "/usr/bin/kontiki";
const SUMMARY: &str = "Kubernetes in one program";
const DESCRIPTION: &str = "A master with its own replicated store, a worker, or both.";
const POSTINST: &str = include_str!("dist/postinst");
const PRERM: &str = include_str!("dist/prerm");
const POSTRM: &str = include_str!("dist/postrm");
/// What cannot come with a release: modprobe belongs to the host's kernel, and the trusted CAs to
/// its administrator. `ip` is for `kontiki lab` and support bundles.
const DEBIAN_DEPENDENCIES: &str = "iproute2, kmod, ca-certificates";
const RPM_DEPENDENCIES: &str = "(iproute or iproute2), kmod, ca-certificates";

/// The script that purges the Debian package, with the files that a node creates.
fn postrm() -> String {
    let words = |dir: NodeDir| {
        let word = |e: OwnEntry| format!("'{}{}'", e.pattern, if e.is_tree { "/" } else { "" });
        Vec::from_iter(dir.own_entries().map(word)).join(" ")
    };
    let script = POSTRM.replace("@DATA@", &words(NodeDir::Data));
    script.replace("@CONFIG@", &words(NodeDir::Config))
}

/// What both packages have.
pub(crate) struct HostPackage<'a> {
    pub(crate) architecture: Architecture,
    pub(crate) program: &'a [u8],
    /// Its files are relative to `/usr`.
    pub(crate) runtime: &'a FileTree,
    /// The public keys that may sign upgrades, one per line.
    pub(crate) trusted_keys: &'a str,
}

impl HostPackage<'_> {
    fn files(&self) -> Result<FileTree> {
        let mut tree = FileTree::default();
        for (path, entry) in self.runtime.entries() {
            let path = Path::new("/usr").join(path.strip_prefix("/")?);
            tree.insert(path, entry.clone());
        }
        tree.add_file(PROGRAM_PATH, self.program, 0o755);
        tree.add_file(TRUSTED_KEYS_PATH, self.trusted_keys, 0o644);
        tree.add_file("/usr/share/doc/kontiki/copyright", LICENSE, 0o644);
        Ok(tree)
    }

    pub(crate) fn write_deb(&self, to: &Path) -> Result<()> {
        let needs = libraries::host_needs(self.program)?;
        let mut tree = self.files()?;
        let size_kib = tree.entries().map(|(_, entry)| match entry {
            FileEntry::File { contents, .. } => contents.len().div_ceil(1024),
            _ => 1,
        });
        let control = format!(
            "Package: kontiki\nVersion: {}\nArchitecture: {}\nMaintainer: The Kontiki project\n\
             Section: admin\nPriority: optional\nInstalled-Size: {}\n\
             Depends: libc6 (>= 2.{}), libgcc-s1 | libgcc1, {}{DEBIAN_DEPENDENCIES}\n\
             Description: {SUMMARY}\n {DESCRIPTION}\n",
            package_version(),
            self.architecture,
            size_kib.sum::<usize>(),
            needs.glibc_minor,
            if needs.has_cxx() { "libstdc++6, " } else { "" },
        );
        tree.add_file("/DEBIAN/control", control, 0o644);
        for (name, script) in [
            ("postinst", POSTINST),
            ("prerm", PRERM),
            ("postrm", &postrm()),
        ] {
            tree.add_file(format!("/DEBIAN/{name}"), script, 0o755);
        }
        let dir = tempfile::tempdir()?;
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
        tree.write_to_dir(dir.path())?;
        // The dpkg of Debian 11 has no zstd.
        run(Command::new("dpkg-deb")
            .env("SOURCE_DATE_EPOCH", "1")
            .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
            .args([dir.path(), to]))
        .map(drop)
    }

    pub(crate) fn write_rpm(&self, to: &Path) -> Result<()> {
        let tree = self.files()?;
        // rpm gives its scripts the number of versions that are installed afterwards.
        let mut spec = format!(
            "Name: kontiki\nVersion: {}\nRelease: 1\nSummary: {SUMMARY}\nLicense: Apache-2.0\nAutoReqProv: no\n\
             Requires: glibc >= 2.{}, {RPM_DEPENDENCIES}\n\
             %description\n{DESCRIPTION}\n\
             %install\ncp -a %{{_topdir}}/root/. %{{buildroot}}\n\
             %post\nif [ \"$1\" = 1 ]; then set -- configure; else set -- configure earlier; fi\n{}\n\
             %preun\n[ \"$1\" != 0 ] || set -- remove\n{}\n\
             %files\n%defattr(-,root,root,755)\n",
            package_version(),
            libraries::host_needs(self.program)?.glibc_minor,
            POSTINST.replace('%', "%%"),
            PRERM.replace('%', "%%"),
        );
        for (path, entry) in tree.entries() {
            match entry {
                FileEntry::Directory if !path.iter().any(|part| part == "kontiki") => {}
                FileEntry::Directory => writeln!(spec, "%dir {}", path.display())?,
                _ => writeln!(spec, "{}", path.display())?,
            }
        }
        let work = tempfile::tempdir()?;
        let (root, spec_file) = (work.path().join("root"), work.path().join("kontiki.spec"));
        fs::create_dir(&root)?;
        tree.write_to_dir(&root)?;
        fs::write(&spec_file, spec)?;
        let definitions = [
            &format!("_topdir {}", work.path().display()),
            &format!("_dbpath {}/db", work.path().display()),
            &format!("_rpmfilename {RPM_FILE}"),
            "_binary_payload w6.zstdio",
            "_binary_filedigest_algorithm 8",
            "_build_id_links none",
            "_buildhost kontiki",
            "clamp_mtime_to_source_date_epoch 1",
            "use_source_date_epoch_as_buildtime 1",
            // The files stay as they are.
            "__os_install_post %{nil}",
        ];
        run(Command::new("rpmbuild")
            .env("SOURCE_DATE_EPOCH", "1")
            .args(["-bb", "--quiet", "--target", self.architecture.machine()])
            .args(definitions.iter().flat_map(|text| ["--define", text]))
            .arg(spec_file))?;
        fs::copy(work.path().join("RPMS").join(RPM_FILE), to)?;
        Ok(())
    }
}

/// In the order of versions of both formats, `~` marks a pre-release.
fn package_version() -> String {
    let version = ReleaseManifest::current().version;
    version.to_string().replacen('-', "~", 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_keeps_volumes_snapshots_the_recovery_file_and_foreign_files() -> Result<()> {
        let root = tempfile::tempdir()?;
        let removed = [
            "var/lib/kontiki/store/db/1.sst",
            "var/lib/kontiki/store.before-restore-1/db",
            "var/lib/kontiki/cluster.json",
            "var/lib/kontiki/kubelet/pods/u/etc-hosts",
            "etc/kontiki/pki/ca.key",
            "etc/kontiki/admin.kubeconfig",
            "etc/kontiki/registries/example.com/.from-cluster",
            "var/log/pods/shop_db_0b1f3c52-7d5e-4f0a-9a51-3f6c1d2e8b47/c/0.log",
        ];
        let kept = [
            "var/lib/kontiki/local-volumes/pvc-1/rows",
            "var/lib/kontiki/kubelet/local-volumes/pvc-2/rows",
            "var/lib/kontiki/snapshots/kontiki-c-20270101T000000Z-r1.snapshot",
            "var/lib/kontiki/photos/wedding.jpg",
            "etc/kontiki/pki/recovery.key",
            "etc/kontiki/config.yaml",
            "var/log/pods/app_logs_2026/1.log",
        ];
        for file in removed
            .iter()
            .chain(&kept)
            .map(|file| root.path().join(file))
        {
            fs::create_dir_all(file.parent().expect("it has one"))?;
            fs::write(file, "")?;
        }
        let mut script = postrm();
        for top in ["var", "etc"] {
            script = script.replace(
                &format!("/{top}/"),
                &format!("{}/{top}/", root.path().display()),
            );
        }
        run(Command::new("sh").args(["-c", &script, "postrm", "purge"]))?;
        let left = removed
            .into_iter()
            .chain(kept)
            .filter(|file| root.path().join(file).exists());
        assert_eq!(Vec::from_iter(left), kept);
        Ok(())
    }
}

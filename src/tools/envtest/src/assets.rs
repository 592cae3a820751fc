//! Writes the directory for `KUBEBUILDER_ASSETS`. Its programs are shell scripts, as envtest passes
//! no options of the user to a link.

use std::path::{Path, PathBuf};

use kontiki_base::files;

use crate::apiserver_flags::IGNORE_UNSUPPORTED_FLAG;
use crate::{Error, Extras};

/// The beginning of every script, by which a later call knows them.
const HEADER: &str = "#!/bin/sh\n# Written by `kontiki envtest assets`.\n";

/// Runs the first kubectl on the PATH whose second line is not that of these scripts.
const KUBECTL: &str = r#"IFS=:
for dir in $PATH; do
  [ -x "$dir/kubectl" ] || continue
  { read -r line; read -r line; } <"$dir/kubectl"
  case $line in *'kontiki envtest assets'*) ;; *) exec "$dir/kubectl" "$@" ;; esac
done
echo "This suite runs kubectl, which is not part of Kontiki: install it on the PATH." >&2
exit 127
"#;

fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Whether a file exists, and is not one of the scripts.
fn is_foreign(path: &Path) -> bool {
    let begins_with_header = || {
        let mut start = [0; HEADER.len()];
        let read = std::fs::File::open(path)
            .and_then(|mut f| std::io::Read::read_exact(&mut f, &mut start));
        read.is_ok() && start == HEADER.as_bytes()
    };
    path.symlink_metadata().is_ok() && !begins_with_header()
}

/// Writes `kube-apiserver`, `etcd` and `kubectl`, and returns the absolute path of their directory.
/// `program` is the `kontiki` binary. A kubectl that is already there stays.
///
/// # Errors
/// The extras are not valid, the directory has other programs of these names, or it cannot be
/// written.
pub fn write_assets(
    dir: &Path,
    program: &Path,
    extras: &Extras,
    ignores_unsupported: bool,
) -> Result<PathBuf, Error> {
    extras.check()?;
    let program = program.to_str().map(quote);
    let program =
        program.ok_or_else(|| Error::Failed("the path of kontiki is not UTF-8".into()))?;
    let flags = extras.to_flags().map(|flag| quote(&flag)).join(" ");
    let flags = format!("{flags} --{IGNORE_UNSUPPORTED_FLAG}={ignores_unsupported}");
    let mut scripts = vec![
        (
            "kube-apiserver",
            format!("exec {program} envtest kube-apiserver -- {flags} \"$@\"\n"),
        ),
        ("etcd", format!("exec {program} envtest etcd -- \"$@\"\n")),
    ];
    if let Some((name, _)) = scripts.iter().find(|(name, _)| is_foreign(&dir.join(name))) {
        return Err(Error::Failed(format!(
            "{} is another program, and is not replaced: choose another directory",
            dir.join(name).display()
        )));
    }
    if !is_foreign(&dir.join("kubectl")) {
        scripts.push(("kubectl", KUBECTL.to_owned()));
    }
    let cannot_write = || Error::cannot(format!("write to {}", dir.display()));
    std::fs::create_dir_all(dir).map_err(cannot_write())?;
    for (name, body) in scripts {
        let (path, script) = (dir.join(name), format!("{HEADER}{body}"));
        // Suites that run in parallel each call the command.
        if std::fs::read_to_string(&path).is_ok_and(|old| old == script) {
            continue;
        }
        files::replace(&path, script, 0o755).map_err(cannot_write())?;
    }
    dir.canonicalize().map_err(cannot_write())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn upstreams_programs_are_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let write = || write_assets(dir.path(), Path::new("/kontiki"), &Extras::default(), false);
        for name in ["etcd", "kubectl"] {
            std::fs::write(dir.path().join(name), "upstream").unwrap();
        }
        assert!(write().is_err() && !dir.path().join("kube-apiserver").exists());
        std::fs::remove_file(dir.path().join("etcd")).unwrap();
        write().unwrap();
        write().unwrap();
        assert_eq!(
            std::fs::read(dir.path().join("kubectl")).unwrap(),
            b"upstream"
        );
    }

    #[test]
    fn kubectl_is_that_of_the_path_even_if_assets_come_first() {
        let root = tempfile::tempdir().unwrap();
        let [first, second, real] = ["a", "it's b", "real"].map(|name| root.path().join(name));
        for dir in [&first, &second] {
            write_assets(dir, Path::new("/kontiki"), &Extras::default(), false).unwrap();
        }
        let run = || {
            let path = std::env::join_paths([&first, &second, &real]).unwrap();
            let mut command = Command::new(first.join("kubectl"));
            command.arg("a b").env("PATH", path).output().unwrap()
        };
        assert_eq!(run().status.code(), Some(127));
        std::fs::create_dir(&real).unwrap();
        files::replace(&real.join("kubectl"), "#!/bin/sh\necho \"$1\"", 0o755).unwrap();
        assert_eq!(run().stdout, b"a b\n");
    }
}

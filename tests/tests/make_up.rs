//! `make up` and `make down` touch only the node that `make up` has made.

use anyhow::{Result, ensure};
use kontiki_tests::process;

/// Runs a script with `echo` as the program, on a machine with these files of a node. Returns the
/// output, and the files that are left.
fn run_script(name: &str, files: &str) -> Result<String> {
    let script = format!(
        "for dir in /var/lib /var/log /run; do mount -t tmpfs none $dir; done
         mkdir /var/lib/kontiki; cd /var/lib/kontiki; touch {files}
         \"$0/scripts/{name}\" /bin/echo /bin/false 2>&1 || echo failed; ls"
    );
    let tests = env!("CARGO_MANIFEST_DIR");
    process::run("unshare", &["--mount", "sh", "-ec", &script, tests])
}

#[test]
fn a_node_of_other_origin_is_neither_adopted_nor_removed() -> Result<()> {
    let up = run_script("up", "cluster.json")?;
    ensure!(up.contains("has not made"), "{up}");
    ensure!(up.ends_with("failed\ncluster.json\n"), "{up}");
    let down = run_script("down", "cluster.json")?;
    ensure!(down.starts_with("nothing to remove"), "{down}");
    let down = run_script("down", "cluster.json made-by-make-up")?;
    ensure!(down.starts_with("reset --yes --delete-volumes"), "{down}");
    Ok(())
}

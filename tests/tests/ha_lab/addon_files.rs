//! Each file in the directory of addons is applied, or the cluster says why not.

use anyhow::{Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;

pub(crate) const FILES: &str = r#"
mkdir -p /etc/kontiki/addons/team; cd /etc/kontiki/addons
map() { printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s, labels: {from: file}}\n' "$1"; }
map a > My_App.yaml
map b > team/b.yml
map c > twin.yaml
map d > twin.yml
map e | iconv -t UTF-16 > powershell.yaml
map f > forgotten.yaml.txt
{ map g; head -c 2000000 /dev/zero | tr '\0' '#'; } > large.yaml
ln -s nowhere dangling.yaml
map h | sed 's/name: h/name: h, namespace: missing/' > failing.yaml
"#;

#[test]
fn files_and_addons_that_are_not_applied_show_in_the_status() -> Result<()> {
    let lab = TestLab::start_with_short_timers(1, &[])?;
    let admin = Administrator::new(&lab)?;
    let in_master =
        |script: &str| lab.run_subcommand("exec", &["master-1", "--", "sh", "-ec", script]);
    let status_has = |parts: &[&str]| {
        admin.until("the status names them", || {
            let status = admin.kontiki("status --server-only")?;
            ensure!(parts.iter().all(|part| status.contains(part)), "{status}");
            Ok(())
        })
    };
    in_master(FILES)?;
    let applied = "get configmaps -l from=file -o jsonpath={.items[*].metadata.name}";
    admin.wait_for(applied, "a b c d e")?;
    status_has(&[
        "Failed: Addon failing of addons/failing.yaml: ConfigMap h",
        "addons/dangling.yaml on master-1: it cannot be read",
        "addons/forgotten.yaml.txt on master-1",
        "addons/large.yaml on master-1",
    ])?;
    admin.kubectl("create namespace missing")?;
    status_has(&["InvalidFile: "])?;
    in_master("cd /etc/kontiki/addons; rm dangling.yaml large.yaml")?;
    status_has(&["SkippedFile: "])?;
    in_master("cd /etc/kontiki/addons; mv forgotten.yaml.txt f.yaml; rm -r team")?;
    admin.wait_for(applied, "a c d e f")?;
    admin.kubectl("wait --for=condition=AddonsApplied clusterconfig/cluster")?;
    Ok(())
}

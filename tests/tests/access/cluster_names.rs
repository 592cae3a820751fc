//! Cluster test: the kubeconfigs of several clusters can be merged.

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;

#[test]
fn each_context_of_merged_kubeconfigs_reaches_its_own_cluster() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let (mut masters, mut files) = (Vec::new(), Vec::new());
    for (n, options) in [
        (1, &[][..]),
        (2, &[]),
        (3, &["--cluster-name", "production"]),
    ] {
        let mut master = TestMaster::new(&process::kontiki_path()?, n)?;
        master.start(&[&["server", "--controllers", "*"], options].concat())?;
        let create = ["kubeconfig", "create", "jane", "--role", "cluster-admin"];
        for (file, command) in [("printed", &["kubeconfig", "print"][..]), ("jane", &create)] {
            std::fs::write(master.path(file), master.run_kontiki(command)?)?;
            files.push(master.path(file).display().to_string());
        }
        masters.push(master);
    }
    let variable = format!("KUBECONFIG={}", files.join(":"));
    let kubectl = |args: &[&str]| process::run("env", &[&[&*variable, "kubectl"], args].concat());
    let contexts = kubectl(&["config", "get-contexts", "-o", "name"])?;
    ensure!(
        contexts.lines().count() == 6 && contexts.contains("jane@production\n"),
        "{contexts}"
    );
    for (index, context) in contexts.lines().enumerate() {
        kubectl(&[
            "--context",
            context,
            "create",
            "namespace",
            &format!("by-{index}"),
        ])?;
    }
    for master in masters {
        let namespaces = master.kubectl(&["get", "namespaces", "-o", "name"])?;
        ensure!(namespaces.matches("/by-").count() == 2, "{namespaces}");
    }
    Ok(())
}

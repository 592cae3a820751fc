//! Cluster tests of identities that must not follow from copied or changed bytes.

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;

use super::path_string;

#[test]
fn the_data_directory_of_a_master_has_no_private_key() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    master.kubectl(&[
        "create",
        "secret",
        "generic",
        "s",
        "--from-literal=k=open-sesame!",
    ])?;
    let files_with_keys = |dir: &str| -> Result<String> {
        let pattern = "BEGIN [A-Z ]*PRIVATE KEY|open-sesame!|b3Blbi1zZXNhbWUh";
        let found = process::output("grep", &["-rlaE", pattern, &path_string(&master, dir)])?;
        Ok(String::from_utf8(found.stdout)?)
    };
    ensure!(files_with_keys("config")?.contains("peer.key"));
    let found = files_with_keys("data")?;
    ensure!(found.is_empty(), "{found}");
    Ok(())
}

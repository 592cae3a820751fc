//! The command line on a user's own machine, which has only `~/.kube/config`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use kontiki_json::Value;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;

#[test]
fn commands_use_the_kubeconfig_in_the_home_directory_and_its_contexts() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &[])?;
    let home = tempfile::tempdir()?;
    std::fs::create_dir(home.path().join(".kube"))?;
    std::fs::copy(lab.lab().kubeconfig(), home.path().join(".kube/config"))?;
    let kontiki = |line: &str| {
        let mut command = Command::new(lab.program());
        command.env("HOME", home.path()).env_remove("KUBECONFIG");
        let output = command.args(line.split(' ')).output()?;
        let (text, errors) = (
            String::from_utf8(output.stdout)?,
            String::from_utf8(output.stderr)?,
        );
        ensure!(output.status.success(), "{line}: {text}{errors}");
        Ok(text)
    };
    let unknown = kontiki("status --context absent").expect_err("no such context");
    ensure!(
        unknown.to_string().contains("master-1, master-2"),
        "{unknown}"
    );

    let token: Value = serde_json::from_str(&kontiki("token create --context master-2 -o json")?)?;
    let command = token["joinCommand"].as_str().context("no command")?;
    for field in ["token", "server", "caCertHash"] {
        ensure!(
            token[field]
                .as_str()
                .is_some_and(|part| command.contains(part)),
            "{token}"
        );
    }
    let secret = token["token"].as_str().context("no token")?;
    ensure!(kontiki("token list --context master-3")?.contains(secret));

    lab.run_subcommand(
        "exec",
        &["master-3", "--", "/proc/1/exe", "snapshot", "save"],
    )?;
    Administrator::new(&lab)?.until("the list of all masters", || {
        let listed = kontiki("snapshot list --context master-1")?;
        ensure!(
            listed.contains(".snapshot") && listed.contains(" master-3:/"),
            "{listed}"
        );
        Ok(())
    })
}

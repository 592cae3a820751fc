//! Cluster tests: a token for masters ends with its use.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::{CA_HASH_FLAG, as_strs, join_args, option_value, start_master};

const DEADLINE: Duration = Duration::from_secs(30);
const INITIAL_TOKEN: &str = "abcdef.0123456789abcdef";

/// The seconds until a token expires; `None` if it does not exist.
fn remaining_seconds(master: &TestMaster, token: &str) -> Result<Option<i64>> {
    let list: Value = master
        .run_kontiki(&["token", "list", "-o", "json"])?
        .parse()?;
    let mut all = list.as_array().into_iter().flatten();
    let Some(row) = all.find(|row| row["token"] == token) else {
        return Ok(None);
    };
    let end: jiff::Timestamp = row["expires"].as_str().context("an expiry")?.parse()?;
    Ok(Some(end.as_second() - jiff::Timestamp::now().as_second()))
}

fn wait_for_end(master: &TestMaster, token: &str) -> Result<()> {
    wait::until("the end of the token", DEADLINE, || {
        ensure!(remaining_seconds(master, token)?.is_none(), "it is listed");
        Ok(())
    })
}

/// Asks for the keys as the master `m2` does, and drops the answer.
fn ask_for_keys(master: &TestMaster, token: &str) -> Result<()> {
    let version: Value = master.kubectl(&["get", "--raw", "/version"])?.parse()?;
    let request = json!({
        "name": "m2", "version": version["gitVersion"], "peerAddress": "192.0.2.102:2380",
        "peerKeyPin": format!("sha256:{}", "ab".repeat(32)), "features": kontiki_membership::join_request::FEATURES,
    });
    let [file, ca] = ["request.json", "config/pki/ca.crt"].map(|name| master.path(name));
    std::fs::write(&file, request.to_string())?;
    let line = format!(
        "--kubeconfig /dev/null --server https://{} --certificate-authority {} --token {token} create --raw /kontiki/v1/servers -f {}",
        master.endpoint(),
        ca.display(),
        file.display()
    );
    process::run("kubectl", &Vec::from_iter(line.split(' '))).map(drop)
}

#[test]
fn a_server_token_admits_one_master_whose_interrupted_join_can_be_repeated() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &[])?;
    let line = join_args(&m1, "server")?;
    let token = option_value(&line, "--token");
    let (mut m2, m3) = (TestMaster::new(&program, 2)?, TestMaster::new(&program, 3)?);

    ask_for_keys(&m1, token)?;
    let text = m3.run_failing(&as_strs(&line))?;
    ensure!(text.contains("this token was used by m2"), "{text}");
    m2.start(&as_strs(&line))?;
    ensure!(ask_for_keys(&m2, token).is_err());
    wait_for_end(&m1, token)?;
    let text = m3.run_failing(&as_strs(&line))?;
    ensure!(text.contains("was deleted or used up"), "{text}");

    // The state of a master that was stopped as a member, but before it had recorded that.
    m2.kill()?;
    let members: Value = m1
        .kubectl(&["get", "--raw", "/kontiki/v1/members"])?
        .parse()?;
    let mut record: Value = std::fs::read_to_string(m2.path("data/cluster.json"))?.parse()?;
    record["stage"] =
        json!({"joining": {"cluster": members["clusterId"], "seeds": ["192.0.2.101:2380"]}});
    std::fs::write(m2.path("data/cluster.json"), record.to_string())?;
    m2.start(&as_strs(&line))?;
    m1.wait_members(&["m1 voter", "m2 learner"])?;

    for (role, seconds) in [("server", 3600), ("worker", 7200)] {
        let remaining = remaining_seconds(&m1, option_value(&join_args(&m1, role)?, "--token"))?;
        ensure!(remaining.is_some_and(|s| (seconds - 60..=seconds).contains(&s)));
    }
    Ok(())
}

#[test]
fn masters_that_boot_together_share_a_token_which_then_ends() -> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &["--cluster-init-master-token", INITIAL_TOKEN])?;
    let create = "token create --role server --masters 2 --print-join-command";
    let line = m1.run_kontiki(&Vec::from_iter(create.split(' ')))?;
    let line = Vec::from_iter(line.split_whitespace().map(str::to_owned));
    let (endpoint, pin) = (m1.endpoint(), option_value(&line, CA_HASH_FLAG));
    let boot_two = |first: u8, token: &str| -> Result<Vec<TestMaster>> {
        let join = ["join", &endpoint, "--server", "--token", token];
        let boot = |n| {
            let mut master = TestMaster::new(&program, n)?;
            master.spawn(&[&join[..], &[CA_HASH_FLAG, pin]].concat())?;
            Ok(master)
        };
        [first, first + 1].map(boot).into_iter().collect()
    };
    wait::until("the initial token", DEADLINE, || {
        remaining_seconds(&m1, INITIAL_TOKEN)?.context("it is not listed")
    })?;

    let _of_the_config = boot_two(2, INITIAL_TOKEN)?;
    m1.wait_roles(&["voter"; 3])?;
    wait::until("the last minute of the token", DEADLINE, || {
        let remaining = remaining_seconds(&m1, INITIAL_TOKEN)?;
        ensure!(remaining.is_some_and(|s| s <= 60), "{remaining:?}");
        Ok(())
    })?;
    let token = option_value(&line, "--token");
    let _counted = boot_two(4, token)?;
    m1.wait_roles(&["voter"; 5])?;
    wait_for_end(&m1, token)?;
    wait_for_end(&m1, INITIAL_TOKEN)
}

#[test]
fn the_tokens_of_machine_configs_are_renewed_and_ended() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &[])?;
    let program = m1.program().display().to_string();
    let dir = m1.path("machines").display().to_string();
    let init = ["machine", "init", "--dir", &dir];
    process::run(
        &program,
        &[&init[..], &["--endpoint", "192.0.2.101:6443"]].concat(),
    )?;
    let file = format!("{dir}/master.yaml");
    let before = std::fs::read_to_string(&file)? + "# Rack 4.\n";
    std::fs::write(&file, &before)?;
    m1.run_kontiki(&["machine", "renew", "-f", &file])?;
    let after = std::fs::read_to_string(&file)?;
    let [old, new] = [&before, &after].map(|text| {
        let token = kontiki_config::machine::parse(text).ok()?.cluster.token;
        Some(token?.expose().to_owned())
    });
    let (old, new) = old.zip(new).context("both have a token")?;
    ensure!(old != new && after == before.replace(&old, &new), "{after}");
    ensure!(remaining_seconds(&m1, &new)?.is_some());

    // Terraform runs this when its machines exist. An administrator's token is not its business.
    let own = m1.run_kontiki(&["token", "create", "--role", "server"])?;
    m1.run_kontiki(&["machine", "wait", "--end-master-tokens"])?;
    ensure!(remaining_seconds(&m1, &new)?.is_none());
    ensure!(remaining_seconds(&m1, own.trim())?.is_some());
    Ok(())
}

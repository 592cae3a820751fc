//! A master in a small cgroup stores more large objects than it has memory, and refuses other
//! objects before it is killed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process::{self, MemoryLimit};
use kontiki_tests::wait;

const LIMIT_MIB: u64 = 320;
/// More than the 96 MiB that this master has for objects.
const LARGE_OBJECTS: usize = 120;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const DEADLINE: Duration = Duration::from_secs(60);

/// Creates objects until one is refused, and returns their number and the refusal.
fn create(
    master: &TestMaster,
    path: &str,
    objects: impl Iterator<Item = Value>,
) -> Result<(usize, String)> {
    let client = ApiClientConfig::from_kubeconfig(&master.path("config/admin.kubeconfig"))?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let (mut connection, mut count) = (client.connect().await?, 0);
        for object in objects {
            match connection
                .call("POST", path, object.to_string().into())
                .await
            {
                Ok(_) => count += 1,
                Err(e) => return Ok((count, format!("{e:#}"))),
            }
        }
        Ok((count, String::new()))
    })
}

#[test]
fn a_master_with_little_memory_survives_what_it_accepts() -> Result<()> {
    let (_host, limit) = (
        TestHost::enter_new_network_namespace()?,
        MemoryLimit::new(LIMIT_MIB)?,
    );
    let mut master = TestMaster::new(&limit.wrap(&process::kontiki_path()?)?, 1)?;
    let server = ["server", "--controllers", "*"];
    master.start(&server)?;
    let text = "x".repeat(1_000_000);
    let large = |n| json!({"metadata": {"name": format!("m{n}")}, "data": {"x": text.as_str()}});
    let (stored, refusal) = create(&master, CONFIG_MAPS, (0..LARGE_OBJECTS).map(large))?;
    ensure!(stored == LARGE_OBJECTS, "{stored}: {refusal}");
    let quota = r#"--patch={"spec":{"store":{"quota":"64Mi"}}}"#;
    let lowered = master.kubectl(&["patch", "clusterconfig/cluster", "--type=merge", quota]);
    let refusal = lowered.err().context("the quota is lowered")?.to_string();
    ensure!(refusal.contains("which is more than 64 MiB"), "{refusal}");

    let annotations = json!({"a": &text[..200_000]});
    let held = |n| json!({"metadata": {"name": format!("a{n}"), "labels": {"a": ""}, "annotations": annotations.clone()}});
    let (stored, refusal) = create(&master, ACCOUNTS, (0..2000).map(held))?;
    let is_explained = refusal.contains("may take 96 MiB");
    ensure!(stored > 100 && is_explained, "{stored}: {refusal}");
    let status = master.kontiki_failing(&["status", "--server-only"])?;
    ensure!(status.contains("add memory"), "{status}");

    master.kill()?;
    master.start(&server)?;
    let oldest = master.kubectl(&["get", "configmap/m0", "-o=jsonpath={.data.x}"])?;
    ensure!(oldest.trim() == text);
    master.kubectl(&["delete", "--raw", &format!("{ACCOUNTS}?labelSelector=a")])?;
    wait::until("growth is accepted", DEADLINE, || {
        master.kubectl(&["create", "configmap", "one-more"])
    })?;
    Ok(())
}

//! Restores the host ports of running pods. A CNI plugin writes their rules only when a pod starts
//! or stops, so it is called again with the arguments that the runtime has cached.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::object::list;
use kontiki_base::IpFamily;
use kontiki_host::Nft;
use kontiki_host::nft::{self, ChainState};
use kontiki_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::cni::{self, Attachment, NETWORK_NAME, Plugins, attachments};
use crate::config::NetworkConfig;

/// The chains of the table `nat` from which `portmap` jumps to its own. The jumps stay when the
/// last pod has gone.
const PORTMAP_CHAINS: [&str; 3] = ["PREROUTING", "OUTPUT", "POSTROUTING"];
/// A plugin waits for a lock, which another program may never release.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until dropped.
pub(super) async fn restore_after_flushes(config: NetworkConfig, nft: Arc<dyn Nft>) {
    let is_own = config.cni_plugins == Plugins::Own;
    let has_lost_rules = |(old, new): (&ChainState, &ChainState)| {
        old.rules > 0 && (new.rules < old.rules || new.table_handle != old.table_handle)
    };
    let mut before = read_chains(&config, &*nft);
    // The rules may have been removed while no agent ran, or be those of `portmap` in 0.2.0.
    let mut is_lost = is_own || before.iter().any(|chain| chain.rules == 0);
    let mut has_failed = false;
    loop {
        if is_lost {
            let restored = restore_all(&config).await;
            has_failed = restored.is_err();
            if let Err(error) = restored {
                tracing::error!(%error, "another program may have removed the rules of host ports, and they cannot be restored: delete their pods");
            }
            before = read_chains(&config, &*nft);
        }
        tokio::time::sleep(nft::CHECK_INTERVAL).await;
        let now = read_chains(&config, &*nft);
        // A table can be written and removed between two checks.
        let lacks_table = is_own && now.first().is_some_and(|chain| chain.rules == 0);
        is_lost = lacks_table && !has_failed || before.iter().zip(&now).any(has_lost_rules);
        before = now;
    }
}

/// The base chains of the plugin; for the own one, that of IPv4 first.
fn read_chains(config: &NetworkConfig, nft: &dyn Nft) -> Vec<ChainState> {
    let state = |family, table, chain| nft.chain_state(nft::family_name(family), table, chain);
    match config.cni_plugins {
        Plugins::Own if !cni::host_ports_dir(&config.ipam_dir).exists() => Vec::new(),
        Plugins::Own => {
            let all =
                IpFamily::ALL.map(|family| state(family, cni::HOST_PORTS_TABLE, "prerouting"));
            all.into_iter().map_while(Result::ok).collect()
        }
        Plugins::Standard => {
            let families = config.families.families().into_iter();
            let all = families.flat_map(|f| PORTMAP_CHAINS.map(|chain| state(f, "nat", chain)));
            all.map(Result::unwrap_or_default).collect()
        }
    }
}

fn port_mappings(attachment: &Attachment) -> &[Value] {
    list(&attachment.capability_args, &["portMappings"])
}

async fn restore_all(config: &NetworkConfig) -> io::Result<()> {
    let dir = config.ipam_dir.clone();
    let mut pods = tokio::task::spawn_blocking(move || attachments(&dir)).await?;
    pods.retain(|attachment| !port_mappings(attachment).is_empty());
    if config.cni_plugins == Plugins::Own {
        return call_own_plugin(config, &pods).await;
    }
    let mut result = Ok(());
    for attachment in pods {
        let mut interfaces = attachment.result.interfaces.iter();
        let namespace = interfaces.find_map(|interface| interface.sandbox.as_deref());
        // The cache outlasts a reboot, which the namespace does not.
        if let Some(namespace) = namespace.filter(|path| Path::new(path).exists()) {
            result = result.and(call_portmap(&config.cni_bin_dir, &attachment, namespace).await);
        }
    }
    result
}

/// The plugin knows its own pods, and takes over those of the standard plugins.
#[allow(clippy::disallowed_macros, reason = "the input of a CNI plugin")]
async fn call_own_plugin(config: &NetworkConfig, pods: &[Attachment]) -> io::Result<()> {
    if pods.is_empty() && !cni::host_ports_dir(&config.ipam_dir).exists() {
        return Ok(());
    }
    let describe = |pod: &Attachment| {
        let port = &pod.result.interfaces.get(1)?.name;
        Some(json!({
            "attachment": {"containerID": pod.container_id, "ifname": pod.if_name},
            "port": port,
            "addresses": Vec::from_iter(pod.result.ips.iter().map(|ip| &ip.address)),
            "portMappings": port_mappings(pod),
        }))
    };
    let mut input = cni::own_plugin(&config.bridge, &config.ipam_dir, &config.service_cidrs());
    input["name"] = json!(NETWORK_NAME);
    input["pods"] = json!(Vec::from_iter(pods.iter().filter_map(describe)));
    let mut plugin = Command::new(config.cni_bin_dir.join(cni::OWN_PLUGIN));
    run(plugin.arg("restore-host-ports"), &input).await
}

#[allow(clippy::disallowed_macros, reason = "the input of a CNI plugin")]
async fn call_portmap(bin_dir: &Path, attachment: &Attachment, namespace: &str) -> io::Result<()> {
    let input = json!({
        "cniVersion": attachment.result.cni_version, "name": NETWORK_NAME, "type": "portmap",
        "runtimeConfig": attachment.capability_args, "prevResult": attachment.whole_result,
    });
    let mut plugin = Command::new(bin_dir.join("portmap"));
    plugin
        .env("CNI_COMMAND", "ADD")
        .env("CNI_CONTAINERID", &attachment.container_id)
        .env("CNI_IFNAME", &attachment.if_name)
        .env("CNI_NETNS", namespace)
        .env("CNI_PATH", bin_dir);
    run(&mut plugin, &input).await
}

async fn run(plugin: &mut Command, input: &Value) -> io::Result<()> {
    let mut plugin = plugin
        .env("PATH", kontiki_host::command::search_path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut stdin = plugin.stdin.take().expect("it is piped");
    let finished = async {
        let written = stdin.write_all(input.to_string().as_bytes()).await;
        drop(stdin);
        let output = plugin.wait_with_output().await?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stdout)));
        }
        written
    };
    tokio::time::timeout(PLUGIN_TIMEOUT, finished).await?
}

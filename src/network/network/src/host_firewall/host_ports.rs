//! Restores the host ports of running pods. The CNI plugin `portmap` writes their rules only when a
//! pod starts, so it is called again with the arguments that the runtime has cached.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::object::list;
use kontiki_host::Nft;
use kontiki_host::nft::{self, ChainState};
use kontiki_json::json;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::cni::{Attachment, NETWORK_NAME, attachments};
use crate::config::NetworkConfig;

/// The chains of the table `nat` from which `portmap` jumps to its own. The jumps stay when the
/// last pod has gone.
const CHAINS: [&str; 3] = ["PREROUTING", "OUTPUT", "POSTROUTING"];
/// The plugin waits for the lock of iptables, which another program may never release.
const PORTMAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until dropped.
pub(super) async fn restore_after_flushes(config: NetworkConfig, nft: Arc<dyn Nft>) {
    let read = || -> Vec<ChainState> {
        let families = config.families.families().into_iter();
        let state = |family, chain| nft.chain_state(nft::family_name(family), "nat", chain);
        let all = families.flat_map(|family| CHAINS.map(|chain| state(family, chain)));
        all.map(Result::unwrap_or_default).collect()
    };
    let has_lost_rules = |(old, new): (&ChainState, &ChainState)| {
        old.rules > 0 && (new.rules < old.rules || new.table_handle != old.table_handle)
    };
    let mut before = read();
    // The rules may have been removed while no agent ran.
    let mut is_lost = before.iter().any(|chain| chain.rules == 0);
    loop {
        if is_lost {
            if let Err(error) = restore_all(&config).await {
                tracing::error!(%error, "another program has removed the rules of host ports, and they cannot be restored: delete their pods");
            }
            before = read();
        }
        tokio::time::sleep(nft::CHECK_INTERVAL).await;
        let now = read();
        is_lost = before.iter().zip(&now).any(has_lost_rules);
        before = now;
    }
}

async fn restore_all(config: &NetworkConfig) -> io::Result<()> {
    let dir = config.ipam_dir.clone();
    let mut result = Ok(());
    for attachment in tokio::task::spawn_blocking(move || attachments(&dir)).await? {
        let mut interfaces = attachment.result.interfaces.iter();
        let namespace = interfaces.find_map(|interface| interface.sandbox.as_deref());
        // The cache outlasts a reboot, which the namespace does not.
        if let Some(namespace) = namespace.filter(|path| Path::new(path).exists())
            && !list(&attachment.capability_args, &["portMappings"]).is_empty()
        {
            let called = call_portmap(&config.cni_bin_dir, &attachment, namespace);
            let called = tokio::time::timeout(PORTMAP_TIMEOUT, called).await;
            result = result.and(called.unwrap_or_else(|elapsed| Err(elapsed.into())));
        }
    }
    result
}

#[allow(clippy::disallowed_macros, reason = "the input of a CNI plugin")]
async fn call_portmap(bin_dir: &Path, attachment: &Attachment, namespace: &str) -> io::Result<()> {
    let input = json!({
        "cniVersion": attachment.result.cni_version, "name": NETWORK_NAME, "type": "portmap",
        "runtimeConfig": attachment.capability_args, "prevResult": attachment.whole_result,
    });
    let mut plugin = Command::new(bin_dir.join("portmap"))
        .env("CNI_COMMAND", "ADD")
        .env("CNI_CONTAINERID", &attachment.container_id)
        .env("CNI_IFNAME", &attachment.if_name)
        .env("CNI_NETNS", namespace)
        .env("CNI_PATH", bin_dir)
        .env("PATH", kontiki_host::command::search_path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut stdin = plugin.stdin.take().expect("it is piped");
    let written = stdin.write_all(input.to_string().as_bytes()).await;
    drop(stdin);
    let output = plugin.wait_with_output().await?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stdout)));
    }
    written
}

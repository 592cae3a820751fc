//! Restores the host ports of running pods. The CNI plugin `portmap` writes their rules only when a
//! pod starts, so it is called again with the arguments that the runtime has cached.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use kontiki_api::object::{list, text};
use kontiki_host::{Nft, nft};
use serde_json::{Value, json};

use crate::cni::{NETWORK_NAME, attachments};
use crate::config::NetworkConfig;

/// Runs until dropped.
pub(super) async fn restore_after_flushes(config: NetworkConfig, nft: Arc<dyn Nft>) {
    // The jumps to this chain stay when the last pod has gone.
    let families_with_rules = || {
        let families = config.families.families().into_iter();
        families
            .filter(|family| !nft.is_flushed(*family, "nat", "CNI-HOSTPORT-DNAT"))
            .count()
    };
    let mut before = 0;
    loop {
        if families_with_rules() < before {
            let config = config.clone();
            let restored = tokio::task::spawn_blocking(move || restore_all(&config)).await;
            if let Ok(Err(error)) = restored {
                tracing::error!(%error, "another program has removed the rules of host ports, and they cannot be restored: delete their pods");
            }
        }
        before = families_with_rules();
        tokio::time::sleep(nft::CHECK_INTERVAL).await;
    }
}

fn restore_all(config: &NetworkConfig) -> io::Result<()> {
    let mut result = Ok(());
    for attachment in attachments(&config.ipam_dir) {
        if !list(&attachment, &["capabilityArgs", "portMappings"]).is_empty() {
            result = result.and(call_portmap(&config.cni_bin_dir, &attachment));
        }
    }
    result
}

fn call_portmap(bin_dir: &Path, attachment: &Value) -> io::Result<()> {
    let input = json!({
        "cniVersion": attachment["result"]["cniVersion"], "name": NETWORK_NAME, "type": "portmap",
        "runtimeConfig": attachment["capabilityArgs"], "prevResult": attachment["result"],
    });
    let mut interfaces = list(attachment, &["result", "interfaces"]).iter();
    let namespace = interfaces.find_map(|interface| interface["sandbox"].as_str());
    let mut plugin = Command::new(bin_dir.join("portmap"))
        .env("CNI_COMMAND", "ADD")
        .env("CNI_CONTAINERID", text(attachment, &["containerId"]))
        .env("CNI_IFNAME", text(attachment, &["ifName"]))
        .env("CNI_NETNS", namespace.unwrap_or_default())
        .env("CNI_PATH", bin_dir)
        .env(
            "PATH",
            std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin",
        )
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let written = write!(plugin.stdin.take().expect("it is piped"), "{input}");
    let output = plugin.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stdout)));
    }
    written
}

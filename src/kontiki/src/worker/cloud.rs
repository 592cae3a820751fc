//! Adds the facts of a cloud instance, and its credential providers, to the kubelet's settings.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use kontiki_api::taints::Taint;
use kontiki_base::error_chain;
use kontiki_config::Cloud;
use kontiki_installation::KontikiConfig;
use kontiki_kubelet::KubeletConfig;
use kontiki_kubelet::images::credential_providers::CredentialProviders;
use kontiki_machine::metadata::Instance;

const ATTEMPTS_MAX: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// # Errors
/// The configuration of the credential providers is not valid.
pub(super) async fn configure(kubelet: &mut KubeletConfig, config: &KontikiConfig) -> Result<()> {
    let options = &config.cloud;
    let providers = config.kubelet.image_credential_provider_config.as_ref();
    let bin_dir = config.kubelet.image_credential_provider_bin_dir.as_ref();
    if let Some((file, bin_dir)) = providers.zip(bin_dir) {
        let text = std::fs::read_to_string(file)
            .with_context(|| format!("cannot read {}", file.display()))?;
        let providers = CredentialProviders::parse(&text, bin_dir);
        let providers =
            providers.map_err(|why| anyhow!("{} is not valid: {why}", file.display()))?;
        kubelet.credential_providers = Arc::new(providers);
    }
    let instance = match options.name {
        Some(cloud) => fetch_instance(cloud).await,
        None => Instance::default(),
    };
    kubelet.provider_id = options.provider_id.clone().unwrap_or(instance.provider_id);
    let labels = [
        ("topology.kubernetes.io/region", instance.region),
        ("topology.kubernetes.io/zone", instance.zone),
        ("node.kubernetes.io/instance-type", instance.kind),
    ];
    // Of two labels with one key the later counts, which is that of --node-labels.
    for (key, value) in labels {
        if !value.is_empty() && kontiki_api::names::label_value_errors(&value).is_empty() {
            kubelet.node_labels.insert(0, (key.to_owned(), value));
        }
    }
    if options.provider.is_some() {
        kubelet.has_external_cloud_provider = true;
        kubelet.node_taints.push(Taint {
            key: "node.cloudprovider.kubernetes.io/uninitialized".into(),
            value: "true".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        });
        let addresses = config.node.ip.to_string();
        kubelet
            .node_annotations
            .push(("alpha.kubernetes.io/provided-node-ip".into(), addresses));
    }
    Ok(())
}

/// Pods must not depend on the metadata service, so a failure leaves the facts empty.
async fn fetch_instance(cloud: Cloud) -> Instance {
    for _ in 0..ATTEMPTS_MAX {
        match kontiki_cloud::instance(cloud).await {
            Ok(instance) => return instance,
            Err(e) => tracing::warn!(
                error = error_chain(&e),
                "the Node may lack its provider ID and zone until the next start"
            ),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Instance::default()
}

//! Warns, in the log and with an Event of the Node, while a worker and the masters disagree about
//! the network in a way that separates pods.
//!
//! A worker keeps the network options that it has joined with. Masters that run no pods have no
//! Node, so the pod network itself does not notice when they change theirs.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_base::{SystemClock, Tasks, error_chain};
use kontiki_join::kubeadm::{self, PodNetworkOptions};
use kontiki_network::NetworkMode;
use kontiki_reconcile::events::ObjectRef;
use kontiki_reconcile::{Api, Client, EventRecorder};
use serde_json::Value;

const COMPONENT: &str = "kontiki-network";
/// Nodes may read the ConfigMap with the mode of the masters, but not watch it.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The number of checks after which a warning is repeated, because Events expire after an hour.
const CHECKS_PER_WARNING: u32 = 30;

/// Starts to compare the options of this worker with those that the masters publish.
pub(crate) fn start(node_name: &str, own: PodNetworkOptions, api: &Arc<dyn Api>, tasks: &Tasks) {
    let client = Client::new(api.clone(), COMPONENT);
    let clock = Arc::new(SystemClock);
    let recorder = EventRecorder::start(tasks, client.clone(), COMPONENT, node_name, clock);
    let node = ObjectRef::node(node_name);
    let checks = async move {
        let mut mismatches: u32 = 0;
        loop {
            match published_options(&client)
                .await
                .and_then(|masters| mismatch(&own, &masters))
            {
                Some(message) => {
                    if mismatches.is_multiple_of(CHECKS_PER_WARNING) {
                        tracing::warn!("{message}");
                        recorder.warning(node.clone(), "PodNetworkModeDiffers", message);
                    }
                    mismatches += 1;
                }
                None => mismatches = 0,
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tasks.spawn_until_cancelled("check of the network options", checks);
}

/// The options of the masters; `None` if they do not answer.
async fn published_options(client: &Client) -> Option<PodNetworkOptions> {
    let (namespace, name) = (kubeadm::NAMESPACE, kubeadm::KUBEADM_CONFIG);
    let read = client.get(known::configmaps(), namespace, name).await;
    let config_map: Value = read
        .inspect_err(|e| {
            tracing::debug!(
                error = error_chain(e),
                "the mode of the masters is not known"
            );
        })
        .ok()?;
    kubeadm::pod_network(&config_map).ok()
}

/// The warning for the first option that must not differ. Workers alone may turn a built-in part
/// off, because masters that run no pods need no replacement.
fn mismatch(own: &PodNetworkOptions, masters: &PodNetworkOptions) -> Option<String> {
    let parts = [
        ("--cni", "pod network", &own.cni, &masters.cni),
        ("--proxy-mode", "service proxy", &own.proxy, &masters.proxy),
    ];
    for (flag, part, own, masters) in parts {
        if own.is_none() && masters.is_some() {
            return Some(format!(
                "the masters have {flag} none, but this node still runs the built-in {part}, \
                 which conflicts with its replacement; restart this node with {flag} none"
            ));
        }
    }
    let mode = |options: &PodNetworkOptions| options.mode.as_ref()?.parse().ok();
    mode_mismatch(mode(own)?, mode(masters)?)
}

/// The warning if only one side uses WireGuard. The other modes may differ between nodes on
/// purpose.
fn mode_mismatch(node_mode: NetworkMode, masters: NetworkMode) -> Option<String> {
    let consequence = match (node_mode, masters) {
        (NetworkMode::WireGuard, NetworkMode::WireGuard) => return None,
        (_, NetworkMode::WireGuard) => "its packets are not encrypted, and its pods",
        (NetworkMode::WireGuard, _) => "its pods",
        _ => return None,
    };
    Some(format!(
        "the masters have the pod network mode {masters}, but this node has {node_mode}: {consequence} cannot reach those of nodes in mode \
         {masters}; restart this node with --pod-network-mode {masters} (podNetworkMode in its configuration)"
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_reconcile::fake::FakeApi;
    use serde_json::json;

    use super::*;

    fn options(json: Value) -> PodNetworkOptions {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn a_built_in_part_that_the_masters_have_turned_off_is_reported() {
        let built_in = options(json!({"mode": "vxlan"}));
        for (key, flag) in [("cni", "--cni none"), ("proxy", "--proxy-mode none")] {
            let off = options(json!({key: "none"}));
            assert!(mismatch(&built_in, &off).unwrap().ends_with(flag));
            assert_eq!(mismatch(&off, &off), None);
            assert_eq!(mismatch(&off, &built_in), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_gets_an_event_when_the_masters_change_to_wireguard() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let publish = |mode: &str| {
            let metadata =
                json!({"name": kubeadm::KUBEADM_CONFIG, "namespace": kubeadm::NAMESPACE});
            let data = json!({"PodNetwork": json!({"mode": mode}).to_string()});
            api.put(
                known::configmaps(),
                json!({"metadata": metadata, "data": data}),
            );
        };
        publish("vxlan-cross-subnet");
        start("n1", options(json!({"mode": "vxlan"})), &api.api(), &tasks);
        tokio::time::sleep(CHECK_INTERVAL * 2).await;
        assert_eq!(api.objects(known::events()), Vec::<Value>::new());
        publish("wireguard");
        tokio::time::sleep(CHECK_INTERVAL * 2).await;
        let events = api.objects(known::events());
        assert_eq!(events.len(), 1);
        assert_eq!(events[0]["reason"], "PodNetworkModeDiffers");
        assert!(events[0].to_string().contains("not encrypted"));
        tasks.stop().await;
    }
}

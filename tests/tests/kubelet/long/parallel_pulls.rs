//! Kubelet test with a real containerd and an in-memory API: the number of concurrent image pulls
//! from a registry that never answers is limited, and they delay no other pod.

use std::net::{Ipv4Addr, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use kontiki_api::catalogue::known;
use kontiki_config::KubeletSettings;
use kontiki_tests::wait::until;

use crate::kubelet::image_pulls::put_pod_with_image;
use crate::kubelet::{
    KubeletFixture, WAIT_TIMEOUT, is_ready, put_web_config_and_secret, web_pod_spec,
};

#[test]
fn pulls_beyond_the_limit_wait_until_the_pod_of_a_hanging_pull_is_deleted() -> Result<()> {
    let node = KubeletFixture::start()?;
    put_web_config_and_secret(&node);
    let kubelet = node.start_kubelet()?;
    let registry = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    registry.set_nonblocking(true)?;
    let address = registry.local_addr()?;
    // Each pull holds one connection.
    let mut connections: Vec<TcpStream> = Vec::new();
    let mut wait_for_pulls = |expected: usize| {
        until(
            &format!("{expected} pulls have begun"),
            WAIT_TIMEOUT,
            || {
                connections.extend(registry.incoming().map_while(Result::ok));
                ensure!(
                    connections.len() == expected,
                    "{} have begun",
                    connections.len()
                );
                Ok(())
            },
        )
    };
    // Creates a pod with an image of its own and no pull secret.
    let pull = |name: &str| {
        put_pod_with_image(&node, &format!("{address}/{name}:1"), name, "Always", None);
    };
    let limit = KubeletSettings::default().max_parallel_image_pulls as usize;
    for n in 0..limit {
        pull(&format!("hanging-{n}"));
    }
    wait_for_pulls(limit)?;
    pull("waiting");
    until("the last pod has the event Pulling", WAIT_TIMEOUT, || {
        let events = node.api.objects(known::events());
        ensure!(
            events
                .iter()
                .any(|e| e["involvedObject"]["name"] == "waiting" && e["reason"] == "Pulling")
        );
        Ok(())
    })?;
    node.put_pod("web", &web_pod_spec());
    node.wait_for_pod("web", "became ready", is_ready)?;
    wait_for_pulls(limit)?;
    node.delete_pod_with_grace_seconds("hanging-0", 1)?;
    node.wait_for_pod_removal("hanging-0")?;
    wait_for_pulls(limit + 1)?;
    node.tokio_runtime.block_on(kubelet.stop());
    Ok(())
}

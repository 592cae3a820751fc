//! Kubelet test with a real containerd and an in-memory API: the number of concurrent image pulls from a registry that never answers is
//! limited, and they delay no other pod.

use std::net::{Ipv4Addr, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use kontiki_api::catalogue::known;
use kontiki_kubelet::config::IMAGE_PULLS_MAX_DEFAULT;
use kontiki_tests::wait::until;

use crate::image_pulls::put_pod;
use crate::{TestNode, WAIT_MAX, is_ready, put_objects, web};

#[test]
fn pulls_beyond_the_limit_wait_until_the_pod_of_a_hanging_pull_is_deleted() -> Result<()> {
    let node = TestNode::start()?;
    put_objects(&node);
    let kubelet = node.start_kubelet()?;
    let registry = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    registry.set_nonblocking(true)?;
    let address = registry.local_addr()?;
    // Each pull holds one connection.
    let mut connections: Vec<TcpStream> = Vec::new();
    let mut wait_for_pulls = |expected: usize| {
        until(&format!("{expected} pulls have begun"), WAIT_MAX, || {
            connections.extend(registry.incoming().map_while(Result::ok));
            ensure!(
                connections.len() == expected,
                "{} have begun",
                connections.len()
            );
            Ok(())
        })
    };
    let pull = |name: &str| put_pod(&node, &format!("{address}/{name}:1"), name, "Always", None);
    let limit = IMAGE_PULLS_MAX_DEFAULT as usize;
    for n in 0..limit {
        pull(&format!("hanging-{n}"));
    }
    wait_for_pulls(limit)?;
    pull("waiting");
    until("the last pod has the event Pulling", WAIT_MAX, || {
        let events = node.api.objects(known::events());
        ensure!(
            events
                .iter()
                .any(|e| e["involvedObject"]["name"] == "waiting" && e["reason"] == "Pulling")
        );
        Ok(())
    })?;
    node.put_pod("web", &web());
    node.wait("web", "became ready", is_ready)?;
    wait_for_pulls(limit)?;
    node.delete("hanging-0", 1)?;
    node.wait_gone("hanging-0")?;
    wait_for_pulls(limit + 1)?;
    node.executor.block_on(kubelet.stop());
    Ok(())
}

//! Tests of dumps and of the connection, with the kernel.

use std::collections::HashSet;

use super::*;
use crate::testing::NetworkNamespace;

#[tokio::test]
async fn concurrent_dumps_succeed() {
    let tasks = Tasks::default();
    let links = NetlinkLinks::open(&tasks).expect("a netlink socket");
    let all = futures::future::join_all((0..32).map(|_| links.addresses())).await;
    for addresses in all {
        let addresses = addresses.expect("the addresses of this machine");
        assert!(addresses.iter().any(|(name, _)| name == "lo"));
    }
    tasks.stop().await;
}

#[tokio::test]
async fn dropping_the_last_handle_does_not_fail_the_task_group() {
    let tasks = Tasks::default();
    let (dropped, other) = (NetlinkLinks::open(&tasks), NetlinkLinks::open(&tasks));
    drop(dropped.expect("a netlink socket"));
    // The task of the dropped connection runs during this request.
    let addresses = other.as_ref().expect("a netlink socket").addresses().await;
    assert_eq!(tasks.failure(), None);
    addresses.expect("the addresses of this machine");
    tasks.stop().await;
}

#[test]
#[ignore = "needs root"]
fn an_address_is_listed_while_others_are_removed() {
    let namespace = &NetworkNamespace::new("dump");
    let address = |n: u16| IpNet::from(IpAddr::from([10, 0, (n >> 8) as u8, n as u8]));
    // The dump has many parts, and each removal shifts the addresses behind it.
    let all: Vec<IpNet> = (1..=3000).map(address).collect();
    let (removed, kept) = all.split_at(100);
    let additions = all.iter().map(|a| format!("address add {a} dev lo\n"));
    namespace.ip_batch(&String::from_iter(additions));
    std::thread::scope(|scope| {
        let remover = scope.spawn(move || {
            for address in removed {
                namespace.ip(&format!("address del {address} dev lo"));
            }
        });
        namespace.block_on(|| async {
            let tasks = Tasks::default();
            let links = NetlinkLinks::open(&tasks).expect("a netlink socket");
            loop {
                let is_last = remover.is_finished();
                let listed = match links.addresses().await {
                    Err(LinkError::Interrupted(_)) if !is_last => continue,
                    listed => listed.expect("the addresses"),
                };
                let listed: HashSet<IpNet> = listed.into_iter().map(|(_, a)| a).collect();
                assert_eq!(kept.iter().find(|a| !listed.contains(a)), None);
                if is_last {
                    break;
                }
            }
            tasks.stop().await;
        });
    });
}

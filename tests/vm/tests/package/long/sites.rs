//! A worker behind a home router joins a master behind the 1:1 NAT of a cloud, as
//! docs/network/sites.md says. The machines keep their addresses in 192.0.2.0/24 only for the
//! test's shell.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_vm::node_vm::Lan;

use super::{install, show};

const TIMEOUT: Duration = Duration::from_secs(600);
const PUBLIC: &str = "203.0.113.10";
const ROUTER_RULES: &str = "add table ip isp
    add chain ip isp private { type filter hook prerouting priority -300; }
    add rule ip isp private ip daddr { 172.31.0.0/24, 192.168.1.0/24 } fib daddr type != local meta pkttype host drop
    add chain ip isp in { type nat hook prerouting priority -100; }
    add rule ip isp in ip daddr 203.0.113.10 dnat to 172.31.0.10
    add chain ip isp own { type nat hook output priority -100; }
    add rule ip isp own ip daddr 203.0.113.10 dnat to 172.31.0.10
    add chain ip isp out { type nat hook postrouting priority 100; }
    add rule ip isp out ip saddr 192.168.1.0/24 snat to 198.51.100.2 random";
/// The pod `home` is behind the Ingress, the load balancer and the webhook.
const OBJECTS: &str = r"kontiki apply -f - <<EOF
{apiVersion: v1, kind: Pod, metadata: {name: cloud, namespace: default, labels: {app: cloud}},
 spec: {nodeName: debian-1, containers: [{name: web, image: 'nginx:stable'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: home, namespace: default, labels: {app: home}},
 spec: {nodeName: debian-2, containers: [{name: web, image: 'nginx:stable'}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cloud, namespace: default},
 spec: {selector: {app: cloud}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: home, namespace: default},
 spec: {type: LoadBalancer, selector: {app: home}, ports: [{port: 8080, targetPort: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: home, namespace: default},
 spec: {defaultBackend: {service: {name: home, port: {number: 8080}}}}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: home},
 webhooks: [{name: home.example.com, sideEffects: None, admissionReviewVersions: [v1],
   clientConfig: {service: {namespace: default, name: home, port: 8080}},
   rules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [resourcequotas]}]}]}
EOF";

#[test]
fn a_worker_behind_a_home_router_joins_a_master_in_a_cloud() -> Result<()> {
    let lan = Lan::new();
    let [master, worker] = install(&lan)?;
    let router = lan.namespace();
    for (machine, network) in [(&master, "172.31.0"), (&worker, "192.168.1")] {
        router.ip(&format!("addr add {network}.1/24 dev lan"));
        machine.run(&format!("ip addr add {network}.10/24 dev eth0; ip route flush default; ip route add default via {network}.1"))?;
    }
    router.ip("route add 203.0.113.0/24 dev lan");
    router.run_inside(|| {
        std::fs::write("/proc/sys/net/ipv4/conf/all/send_redirects", "0")?;
        std::fs::write("/proc/sys/net/ipv4/conf/lan/send_redirects", "0")?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")
    })?;
    for rule in ROUTER_RULES.lines() {
        router.nft(rule.trim());
    }

    show(
        &master,
        &format!("kontiki up --node-external-ip {PUBLIC} --network-mode wireguard"),
    )?;
    show(
        &worker,
        &master.run("kontiki token create --print-join-command --site home")?,
    )?;
    master.run("kontiki image push /mnt/web.tar")?;
    master.run(OBJECTS)?;
    let dir = tempfile::tempdir()?;
    let kubeconfig = dir.path().join("kubeconfig");
    let text = master.run("cat /etc/kontiki/admin.kubeconfig; echo")?;
    std::fs::write(&kubeconfig, text.replace("172.31.0.10", PUBLIC))?;
    let expect = |script: &str, expected: &str| {
        let script = format!(
            "export HOME={0} KUBECONFIG={0}/kubeconfig; {script} 2>&1; true",
            dir.path().display()
        );
        let output = lan.run_until(TIMEOUT, "sh".as_ref(), &["-c", &script], |o| {
            o.contains(expected)
        })?;
        kontiki_vm::print_line(&format!("$ {script}\n{output}"));
        anyhow::Ok(output)
    };
    let check_traffic = || {
        expect(
            "kubectl exec cloud -- timeout 10 wget -qO- http://home:8080",
            "Welcome",
        )?;
        expect(
            "kubectl exec home -- timeout 10 wget -qO- http://cloud",
            "Welcome",
        )?;
        expect(
            "kubectl exec home -- sh -c 'timeout 10 nc kubernetes 443 </dev/null && echo connected'",
            "connected",
        )?;
        for port in [80, 8080] {
            expect(
                &format!("curl --noproxy '*' -m 10 -s http://{PUBLIC}:{port}"),
                "Welcome",
            )?;
        }
        expect("kubectl logs home", "GET /")
    };
    check_traffic()?;
    for object in ["ingress/home", "service/home"] {
        let published = expect(
            &format!("kubectl get {object} -o 'jsonpath={{.status..ip}}'"),
            PUBLIC,
        )?;
        ensure!(published.trim() == PUBLIC, "{published}");
    }
    expect("kubectl top pod home", "MEMORY")?;
    // The master's TLS handshake reaches the plain HTTP server.
    expect("kubectl create quota q; kubectl logs home", r#""\x16\x03"#)?;
    master.run_until("kontiki status")?;

    // The router gets another address. A new zone makes it forget its connections.
    router.nft("add chain ip isp forget { type filter hook prerouting priority -300; }");
    router
        .nft("add rule ip isp forget ip saddr != 172.31.0.1 ip daddr != 172.31.0.1 ct zone set 2");
    // The test's own connections begin in the default zone.
    router.nft("insert rule ip isp forget fib daddr type local accept");
    router.nft("insert rule ip isp out ip saddr 192.168.1.0/24 snat to 198.51.100.3 random");
    check_traffic()?;
    master.run_until("kontiki status")
}

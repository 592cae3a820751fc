//! Takeovers of clusters of upstream's programs, on a lab. `takeover/machine.sh` sets them up.

mod machines;
mod objects;

use std::time::Duration;

use anyhow::{Result, ensure};

use machines::Machines;
use objects::Objects;

const MASTER: &str = "master-1";
const WORKER: &str = "worker-1";
const ROWS: &str = "sql 'select count(*), sum(hashtext(text)) from rows'";
const KEY_IDS: &str = r#"kubectl get --raw /openid/v1/jwks | grep -o '"kid":"[^"]*"'"#;
const API_AWAY_MAX: Duration = Duration::from_secs(30);
/// Each web pod reaches the Service and the other pods, by a name of the cluster's DNS.
const PODS_REACH_EACH_OTHER: &str = r#"
  addresses=$(kubectl -n shop get pods -l app=web -o jsonpath='{.items[*].status.podIP}')
  for pod in $(kubectl -n shop get pods -l app=web -o name); do
    for host in web.shop.svc.cluster.local $addresses; do
      kubectl -n shop exec $pod -- timeout 3 wget -qO /dev/null http://$host/
    done
  done"#;
/// Asks for the API every 100 ms, and notes when it answers.
const PROBE: &str = r#"
  setsid bash -c 'while [ ! -e /run/probe.stop ]; do
    ! timeout 1 bash -c "</dev/tcp/127.0.0.1/6443" || date +%s%3N; sleep 0.1; done' >/run/probe 2>/dev/null &"#;

/// The shop in the old cluster, and what has to stay as it is.
struct Shop<'a> {
    machines: &'a Machines,
    rows: String,
    token: String,
    key_ids: String,
}

impl Shop<'_> {
    fn install<'a>(machines: &'a Machines, database_node: &str) -> Result<Shop<'a>> {
        machines.run(database_node, "create_volume")?;
        machines.run(MASTER, &format!("install_shop {database_node}"))?;
        machines.run(MASTER, "sql 'create table rows (text text)'")?;
        let fill_caches = "for pod in $(kubectl -n shop get pods -l app=web -o name); do
            kubectl -n shop exec $pod -- touch /cache/kept; done";
        machines.run(MASTER, fill_caches)?;
        let mut shop = Shop {
            machines,
            rows: String::new(),
            key_ids: machines.run(MASTER, KEY_IDS)?,
            token: machines.run(MASTER, "kubectl -n shop create token default --duration 2h")?,
        };
        shop.add_rows()?;
        Ok(shop)
    }

    fn add_rows(&mut self) -> Result<()> {
        let insert = "insert into rows select md5(random()::text) from generate_series(1, 20000)";
        self.machines.run(MASTER, &format!("sql '{insert}'"))?;
        self.rows = self.machines.run(MASTER, ROWS)?;
        Ok(())
    }

    /// Checks the shop with the old cluster's kubeconfig and token, and adds rows.
    fn check(&mut self) -> Result<()> {
        self.machines.wait_for(MASTER, PODS_REACH_EACH_OTHER)?;
        let rows = self.machines.wait_for(MASTER, ROWS)?;
        ensure!(
            rows == self.rows,
            "the rows were {}, and are {rows}",
            self.rows
        );
        let token = self.token.trim();
        let script = format!(
            "kubectl -n shop exec deployment/web -- ls /cache/kept
             kubectl -n shop logs db-0 >/dev/null
             kubectl -n shop get secret login -o jsonpath='{{.data.password}}' | base64 -d
             kubectl --kubeconfig /dev/null -s https://127.0.0.1:6443 --insecure-skip-tls-verify --token {token} auth whoami"
        );
        let printed = self.machines.run(MASTER, &script)?;
        for expected in [
            "a-password-of-the-shop",
            "system:serviceaccount:shop:default",
        ] {
            ensure!(printed.contains(expected), "{printed}");
        }
        // Clouds verify tokens with a copy of these keys.
        ensure!(self.machines.run(MASTER, KEY_IDS)? == self.key_ids);
        self.add_rows()
    }
}

/// Converts the first master, and checks for how long nothing has listened at the API's port.
fn convert_master(machines: &Machines) -> Result<String> {
    machines.run(MASTER, &format!("rm -f /run/probe.stop; {PROBE}"))?;
    let printed = machines.run(MASTER, "kontiki takeover convert --yes")?;
    let times = machines.run(MASTER, "touch /run/probe.stop; cat /run/probe")?;
    let times = times
        .lines()
        .map(str::parse)
        .collect::<Result<Vec<u64>, _>>()?;
    let gaps = times
        .windows(2)
        .map(|pair| Duration::from_millis(pair[1] - pair[0]));
    let away: Duration = gaps.filter(|gap| *gap > Duration::from_millis(500)).sum();
    kontiki_vm::print_line(&format!("the API was away for {away:.1?}"));
    ensure!(!away.is_zero() && away < API_AWAY_MAX);
    Ok(printed)
}

/// What only Kontiki does with the shop.
fn check_is_kontikis(machines: &Machines) -> Result<()> {
    machines.wait_for(
        MASTER,
        "kontiki status && kontiki volume list | grep 'data-db-0 .*Bound'",
    )?;
    let upgrade = "helm upgrade shop $HERE/chart -n shop --set greeting=again --wait --timeout 1m
        kubectl -n shop get widget first -o jsonpath='{.spec.greeting}' | grep again
        ! grep -rqF -e a-password-of-the-shop -e \"$(printf a-password-of-the-shop | base64)\" /var/lib/kontiki/store";
    machines.run(MASTER, upgrade).map(drop)
}

fn revert_master(machines: &Machines) -> Result<()> {
    machines.run(MASTER, "kubectl create configmap lost-later")?;
    let refused = machines.run(MASTER, "! kontiki takeover revert 2>&1")?;
    ensure!(
        refused.contains("created configmap/lost-later"),
        "{refused}"
    );
    let revert = "echo '# edited' >>/etc/kontiki/config.yaml
        kontiki takeover revert --yes
        grep '# edited' /etc/kontiki.edited/etc/kontiki/config.yaml";
    machines.run(MASTER, revert)?;
    let is_old = "kubectl get --raw /readyz && ! kubectl get --raw /version | grep kontiki";
    machines.wait_for(MASTER, is_old).map(drop)
}

fn revert_worker_alone(machines: &Machines) -> Result<()> {
    machines.run(WORKER, "kontiki takeover revert --yes")?;
    let script = format!("kubectl get node {WORKER} -o jsonpath='{{.metadata.annotations}}'");
    let annotations = machines.run(MASTER, &script)?;
    ensure!(
        !annotations.contains("kontiki.dev/local-volume"),
        "{annotations}"
    );
    Ok(())
}

#[test]
fn kubeadm_with_two_nodes_is_converted_put_back_and_converted_again() -> Result<()> {
    let machines = Machines::start(1, 1)?;
    machines.install_kubeadm(&[MASTER], &[WORKER])?;
    let mut shop = Shop::install(&machines, WORKER)?;
    let refused = machines.run(WORKER, "! kontiki takeover convert --yes 2>&1")?;
    ensure!(
        refused.contains("convert the control plane first"),
        "{refused}"
    );
    for is_last in [false, true] {
        shop.check()?;
        let before = Objects::read(&machines)?;
        machines.run(MASTER, "kontiki takeover plan")?;
        convert_master(&machines)?;
        shop.check()?;
        machines.run(MASTER, "! kontiki takeover finish")?;
        machines.run(WORKER, "kontiki takeover convert --yes")?;
        machines.wait_for(MASTER, "kontiki volume list | grep 'data-db-0 .*Adopting'")?;
        if is_last {
            revert_worker_alone(&machines)?;
            shop.check()?;
            machines.run(WORKER, "kontiki takeover convert --yes")?;
        }
        machines.run(MASTER, "kontiki takeover finish")?;
        let refused = machines.run(WORKER, "! kontiki takeover revert --yes 2>&1")?;
        ensure!(refused.contains("put the masters back first"), "{refused}");
        shop.check()?;
        before.compare(&Objects::read(&machines)?)?;
        check_is_kontikis(&machines)?;
        if !is_last {
            revert_master(&machines)?;
            machines.run(WORKER, "kontiki takeover revert --yes")?;
        }
    }
    Ok(())
}

#[test]
fn one_node_on_kine_is_converted_put_back_and_converted_again() -> Result<()> {
    let machines = Machines::start(1, 0)?;
    machines.install_k3s()?;
    let mut shop = Shop::install(&machines, MASTER)?;
    for is_last in [false, true] {
        shop.check()?;
        let before = Objects::read(&machines)?;
        let printed = convert_master(&machines)?;
        ensure!(printed.contains("The takeover is finished"), "{printed}");
        shop.check()?;
        before.compare(&Objects::read(&machines)?)?;
        check_is_kontikis(&machines)?;
        // The Corefile has this name, so CoreDNS has to go on answering.
        let rewritten =
            "kubectl -n shop exec deployment/web -- timeout 3 wget -qO- http://shop.example.com/";
        machines.wait_for(MASTER, rewritten)?;
        if !is_last {
            revert_master(&machines)?;
        }
    }
    Ok(())
}

#[test]
fn a_conversion_that_is_killed_at_any_step_is_resumed_or_undone() -> Result<()> {
    let machines = Machines::start(1, 0)?;
    machines.install_kubeadm(&[MASTER], &[])?;
    let mut shop = Shop::install(&machines, MASTER)?;
    let kill_after = |step: &str| {
        let script = format!(
            "setsid kontiki takeover convert --yes >/dev/null 2>&1 &
             until grep -qs '\"{step}\"' /var/lib/kontiki/takeover.json; do kill -0 $!; sleep 0.05; done
             sleep 0.3; kill -KILL -$!"
        );
        machines.run(MASTER, &script)
    };
    for step in ["Configure", "TakeTurn", "AdoptFiles"] {
        kill_after(step)?;
        machines.run(MASTER, "kontiki takeover revert --yes")?;
        shop.check()?;
    }
    for step in [
        "Configure",
        "StartMaster",
        "StopPods",
        "AdoptFiles",
        "StartNode",
    ] {
        kill_after(step)?;
    }
    machines.run(MASTER, "kontiki takeover convert")?;
    shop.check()?;
    check_is_kontikis(&machines)
}

#[test]
fn three_machines_of_a_control_plane_become_three_masters() -> Result<()> {
    let masters = [MASTER, "master-2", "master-3"];
    let machines = Machines::start(3, 0)?;
    machines.install_kubeadm(&masters, &[])?;
    let mut shop = Shop::install(&machines, masters[2])?;
    let refused = machines.run(MASTER, "! kontiki takeover convert --yes 2>&1")?;
    ensure!(refused.contains("convert --join"), "{refused}");
    std::thread::scope(|scope| {
        let machines = &machines;
        let join =
            |name| scope.spawn(move || machines.run(name, "kontiki takeover convert --join --yes"));
        let others = [masters[1], masters[2]].map(join);
        for name in &masters[1..] {
            machines.wait_for(
                name,
                "grep -q StopControlPlane /var/lib/kontiki/takeover.json",
            )?;
        }
        convert_master(machines)?;
        others
            .into_iter()
            .try_for_each(|other| other.join().expect("no panic").map(drop))
    })?;
    shop.check()?;
    machines.wait_for(MASTER, "kontiki status | grep '3 healthy of 3'")?;
    check_is_kontikis(&machines)
}

//! Backs up, moves and restores a volume on the node image: with XFS, quotas and cgroup v2.

use std::time::Duration;

use anyhow::Result;
use kontiki_vm::{node_vm, print_line};

use super::site::Site;

const VM_LIFETIME_MAX: Duration = Duration::from_mins(30);
/// The pod adds a line at each start, and keeps its volume changing.
const WRITER: &str = r#"kubectl apply --validate=false -f - <<'END'
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: standby}
provisioner: kontiki.dev/local
volumeBindingMode: WaitForFirstConsumer
parameters: {standbyInterval: 10s}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: nginx:stable
        command: [sh, -ec, 'echo start >>/v/starts; while sleep 1; do echo row >>/v/rows; done']
        volumeMounts: [{name: data, mountPath: /v}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: standby, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
END"#;

#[test]
fn a_volume_is_backed_up_moved_and_restored_and_keeps_its_quota() -> Result<()> {
    let site = Site::new()?;
    let image = node_vm::build_test_image(&site.kontiki)?;
    let boot = |number: u8, config: &str| -> Result<_> {
        let fields = format!(
            "node: {{name: m{number}}}\ndisks: {{state: /dev/vdb}}\n\
             network: {{links: [{{addresses: [192.0.2.{number}/24], name: eth0}}]}}"
        );
        let config = site.configs.machine_config(config, &fields)?;
        let vm = site.lan.create_vm(number, &config)?;
        Ok((vm.start(&image, VM_LIFETIME_MAX)?, vm))
    };
    let (mut master, mut worker) = (boot(1, "master.yaml")?, boot(11, "worker.yaml")?);
    site.bootstrap(&mut master.0)?;
    node_vm::wait_until_ready(&mut worker.0, print_line)?;
    site.run("kontiki image push $IMAGE")?;
    site.run_until(WRITER)?;
    let in_pod = |script: &str| format!("kubectl exec db-0 -- sh -ec '{script}'");
    let starts = |count: u8| {
        site.run_until(&in_pod(&format!(
            "test $(busybox wc -l </v/starts) = {count}"
        )))
    };
    let node = || site.run("kubectl get pod db-0 -o jsonpath={.spec.nodeName}");
    let write = |mib: u8| {
        in_pod(&format!(
            "busybox dd if=/dev/urandom of=/v/large bs=1M count={mib}"
        ))
    };
    let check = |count: u8, sum: &str| -> Result<()> {
        starts(count)?;
        assert_eq!(site.run(&in_pod("busybox md5sum /v/large"))?, sum);
        let refusal = site.refusal(&write(20));
        assert!(refusal.contains("No space left"), "{refusal}");
        Ok(())
    };

    starts(1)?;
    site.run(&write(4))?;
    let (sum, first) = (site.run(&in_pod("busybox md5sum /v/large"))?, node()?);
    site.run("kontiki volume backup data-db-0")?;
    site.run("kubectl wait pvc data-db-0 --for condition=StandbyReady --timeout 5m")?;
    site.run("kontiki volume move data-db-0")?;
    check(2, &sum)?;
    assert_ne!(node()?, first);
    site.run("kontiki volume restore data-db-0 --overwrite --yes")?;
    // The backup has one start.
    check(2, &sum)
}

//! Restores and recovers a cluster on the node image, with the commands of the manual.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kontiki_vm::node_vm::{self, Lan};
use kontiki_vm::print_line;

use super::CLUSTER_TIMEOUT;

const VM_LIFETIME_MAX: Duration = Duration::from_mins(30);
const S3: &str = "--backups-s3-endpoint http://192.0.2.254:8333";
const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "id", "secretKey": "secret"}]}]}"#;
/// The fields of the machine config with which a master writes to the bucket.
const BACKUPS: &str = r#"
backups:
  interval: 10s
  destination: s3://backups/prod
  s3Endpoint: http://192.0.2.254:8333
  s3CredentialsFile: /run/s3-credentials
files:
- path: /run/s3-credentials
  content: "[default]\naws_access_key_id = id\naws_secret_access_key = secret\n"
"#;

#[test]
fn a_destroyed_cluster_is_restored_from_s3_and_the_recovery_file_alone() -> Result<()> {
    let kontiki = kontiki_vm::find_workspace_program("kontiki")?;
    let image = node_vm::build_test_image(&kontiki)?;
    let weed = xtask::artefacts::seaweedfs()?.join("bin/weed");
    let (lan, temporary) = (Lan::new(), tempfile::tempdir()?);
    let (weed, dir) = (weed.display(), temporary.path().display());
    let shell = |script: &str| {
        let script = format!(
            "set -e; cd {dir}; export KUBECONFIG=cluster/admin.kubeconfig NO_PROXY='*' AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret; \
             kontiki() {{ {} \"$@\"; }}; {script}",
            kontiki.display()
        );
        lan.run(Path::new("sh"), &["-c", &script])
    };
    let until = |script: &str| node_vm::retry_until(CLUSTER_TIMEOUT, || shell(script), |_| true);
    let refusal = |script: &str| format!("{:#}", shell(script).expect_err(script));
    let boot = |number: u8, config: &str, more: &str| -> Result<_> {
        let config = shell(&format!("cat cluster/{config}"))?;
        let config = format!(
            "{config}\ntime: {{servers: []}}\nnode: {{name: m{number}}}\ndisks: {{state: /dev/vdb}}\n\
             network: {{links: [{{addresses: [192.0.2.{number}/24], name: eth0}}]}}\n{more}"
        );
        let vm = lan.create_vm(number, &config)?;
        Ok((vm.start(&image, VM_LIFETIME_MAX)?, vm))
    };

    std::fs::write(temporary.path().join("s3.json"), IDENTITIES)?;
    let _s3 = lan.spawn(&format!(
        "{weed} server -dir={dir} -ip=192.0.2.254 -master.volumeSizeLimitMB=16 -volume.max=16 -s3 -s3.config={dir}/s3.json 2>/dev/null"
    ))?;
    until(
        "curl -sf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u id:secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD http://192.0.2.254:8333/backups",
    )?;
    shell(
        "kontiki machine init --endpoint 192.0.2.1:6443 --dir cluster; cp cluster/recovery.key .",
    )?;
    let mut first = boot(1, "master.yaml", BACKUPS)?;
    node_vm::wait_for_line(&mut first.0, "starting the node", &mut print_line)?;
    let bootstrap = "kontiki machine bootstrap -f cluster/bootstrap.yaml --wait-for-masters";
    shell(&format!("{bootstrap} 1 --node 192.0.2.1"))?;
    until("kontiki secrets rotate-key")?;
    until("kubectl create secret generic till --from-literal=pin=1234")?;
    until(&format!(
        "kontiki snapshot export s3://backups/prod secrets/till {S3} --recovery-file recovery.key --node-ip 192.0.2.254"
    ))?;
    drop(first);
    shell("rm -r cluster")?;

    // As terraform does it: through the port of the API server, which a waiting master forwards.
    print_line(&shell(&format!(
        "kontiki machine init --endpoint 192.0.2.2:6443 --dir cluster --from-snapshot s3://backups/prod {S3}"
    ))?);
    let (second, mut third) = (boot(2, "master.yaml", "")?, boot(3, "master.yaml", "")?);
    print_line(&shell(&format!("{bootstrap} 2"))?);
    let has_secret = "test $(kubectl get secret till -o jsonpath={.data.pin}) = MTIzNA==";
    until(has_secret)?;
    let restore = "kontiki machine restore -f cluster/bootstrap.yaml";
    let e = refusal(&format!(
        "{restore} cluster/bootstrap.snapshot --replace-store"
    ));
    assert!(e.contains("nothing is restored"), "{e}");
    let recover = "kontiki machine recover --nodes 192.0.2.3";
    until("kontiki machine status --nodes 192.0.2.3 | grep 'health   ready'")?;
    assert!(refusal(recover).contains("its cluster works"));

    drop(second);
    until(&format!("{recover} 2>&1 | grep -e --others-are-lost"))?;
    print_line(&shell(&format!("{recover} --others-are-lost"))?);
    shell("kubectl config set-cluster kontiki --server https://192.0.2.3:6443")?;
    until(has_secret)?;

    // A reset master is rolled back to the snapshot, after it has refused one that it lacks.
    until("kubectl delete secret till --ignore-not-found")?;
    shell("kontiki machine reset --yes --nodes 192.0.2.3")?;
    // Without firmware, a reboot ends the virtual machine.
    while third.0.next_line()?.is_some() {}
    third.0 = third.1.start(&image, VM_LIFETIME_MAX)?;
    let restore = format!("{restore} --node 192.0.2.3");
    until(&format!(
        "{restore} missing 2>&1 | grep 'snapshots.*missing\\|missing.*snapshots'"
    ))?;
    print_line(&shell(&format!("{restore} s3://backups/prod {S3}"))?);
    until(has_secret)?;
    drop(third);
    Ok(())
}

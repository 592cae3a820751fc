//! Routine edits and mistakes destroy nothing.

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;

use super::declared::refused;

#[test]
fn copies_that_a_backup_tool_brings_back_do_no_harm() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &[])?;
    let admin = Administrator::new(&lab)?;
    let back_up = |object: &str| -> Result<String> {
        let text = admin.kubectl(&format!("get {object} -o json"))?;
        let mut copy: kontiki_json::Value = serde_json::from_str(&text)?;
        let metadata = copy["metadata"].clone();
        copy["metadata"] =
            json!({"name": metadata["name"], "annotations": metadata["annotations"]});
        Ok(copy.to_string())
    };
    let config = "clusterconfig/cluster";
    admin.patch_spec(config, &json!({"rollout": {"trialSeconds": 20}}))?;
    let copy = back_up(config)?;
    admin.patch_spec(config, &json!({"rollout": {"trialSeconds": 30}}))?;
    refused(admin.apply(&copy), "it is a copy")?;

    // Created anew, it would cover the certificates that the user has got since.
    admin.kontiki("certs revoke jane")?;
    let copy = back_up(admin.kubectl("get revocations -o name")?.trim())?;
    admin.kubectl("delete revocations --all")?;
    refused(admin.apply(&copy), "it is a copy")
}

#[test]
fn a_machine_is_not_removed_without_intent() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let uid = |object: &str| admin.kubectl(&format!("get {object} -o jsonpath={{.metadata.uid}}"));
    admin.wait_for("get machine worker-1 -o yaml", "kontiki.dev/remove-machine")?;
    let (node, machine) = (uid("node/worker-1")?, uid("machine/worker-1")?);
    refused(
        admin.kubectl("delete machines --all --wait=false"),
        "kontiki.dev/remove=true",
    )?;

    // The garbage collector deletes an object whose owner is missing.
    let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": "gone", "uid": "1"});
    let patch = json!({"metadata": {"ownerReferences": [owner]}});
    admin.kubectl(&format!("patch machine worker-1 --type=merge -p {patch}"))?;
    admin.watch_until("the machine registers again", |api| {
        ensure!(api.read_line("get machine/worker-1 -o jsonpath={.metadata.uid}")? != machine);
        Ok(())
    })?;
    ensure!(uid("node/worker-1")? == node);
    ensure!(!admin.kubectl("get nodes")?.contains("SchedulingDisabled"));
    ensure!(!admin.kubectl("get revocations")?.contains("worker-1"));
    Ok(())
}

#[test]
fn an_addon_prunes_nothing_that_holds_data() -> Result<()> {
    const MANIFESTS: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: scratch, annotations: {kontiki.dev/prune: 'true'}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: plain, namespace: shop}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: owner, namespace: shop}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: orders.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {plural: orders, kind: Order}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";
    let lab = TestLab::start_with_masters(1, &[])?;
    let admin = Administrator::new(&lab)?;
    let apply = |inline: &str, generation: &str| {
        let spec = json!({"manifests": [{"inline": inline}]});
        let addon = json!({"apiVersion": "kontiki.dev/v1", "kind": "Addon", "metadata": {"name": "shop"}, "spec": spec});
        admin.apply(&addon.to_string())?;
        admin.wait_for(
            "get addon shop -o jsonpath={.status.observedGeneration}",
            generation,
        )
    };
    apply(MANIFESTS, "1")?;
    let uid = admin.kubectl("-n shop get configmap owner -o jsonpath={.metadata.uid}")?;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "shop", "ownerReferences": [owner]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    admin.apply(&claim.to_string())?;
    let data_is_intact = || -> Result<()> {
        let objects = "namespace/shop configmap/owner pvc/data crd/orders.example.com";
        let found = admin.kubectl(&format!("-n shop get {objects} -o yaml"))?;
        ensure!(!found.contains("deletionTimestamp"), "{found}");
        Ok(())
    };

    apply(
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: rest}}",
        "2",
    )?;
    data_is_intact()?;
    refused(admin.kubectl("-n shop get configmap plain"), "NotFound")?;
    let scratch = admin.kubectl("get namespace scratch --ignore-not-found")?;
    ensure!(!scratch.contains("Active"), "{scratch}");
    let conditions = admin.kubectl("get addon shop -o jsonpath={.status.conditions}")?;
    ensure!(conditions.contains("ConfigMap shop/owner"), "{conditions}");
    admin.kubectl("delete addon shop")?;
    data_is_intact()
}

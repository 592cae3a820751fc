//! `kontiki history` and `kontiki undo`. `KONTIKI_TEST_SEED` repeats a sequence of edits.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kontiki_api::object::{list, name, text, uid};
use kontiki_json::{Value, json};
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const SHOP: &str = include_str!("../../manifests/shop.yaml");
const ORDERS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: orders.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: orders, kind: Order}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
";
const ORDER: &str = "---\n{apiVersion: example.com/v1, kind: Order, metadata: {name: first, namespace: shop}, spec: {apples: 3}}";

fn get(admin: &Administrator<'_>, what: &str) -> Result<Value> {
    let printed = admin.kubectl(&format!("get {what} -o json --show-managed-fields"))?;
    Ok(serde_json::from_str(&printed)?)
}

/// The command with which an undo says that it can be taken back.
fn way_back(printed: &str) -> Result<String> {
    let (_, command) = printed
        .split_once("back: kontiki ")
        .context(printed.to_owned())?;
    Ok(format!("{} --yes", command.trim()))
}

fn check_nothing_to_do(admin: &Administrator<'_>, command: &str) -> Result<()> {
    let again = admin.kontiki(command)?;
    ensure!(again.contains("nothing to do"), "{command}: {again}");
    Ok(())
}

#[test]
fn a_namespace_comes_back_after_the_loss_of_the_leader() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    admin.apply(SHOP)?;
    admin.apply(ORDERS)?;
    admin.until("the kind is served", || admin.apply(ORDER))?;
    let order = get(&admin, "-n shop order/first")?;
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Order", "name": "first", "uid": uid(&order)});
    let metadata = json!({"name": "receipt", "namespace": "shop", "ownerReferences": [owner]});
    admin.apply(
        &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}).to_string(),
    )?;
    admin.kubectl("-n shop expose deployment/web --port=80 --type=NodePort")?;
    admin.kubectl("-n shop create service clusterip other --tcp=80")?;
    admin.kubectl(
        r#"-n shop patch serviceaccount default -p {"imagePullSecrets":[{"name":"a"}]}"#,
    )?;
    admin.wait_for("-n shop get deployment/web", "1/1")?;
    let write = "-n shop exec deploy/web -- busybox cp /etc/hostname /data/first-pod";
    admin.until("the pod is reached", || admin.kubectl(write))?;
    let read = "-n shop exec deploy/web -- cat /data/first-pod";
    let (data, service) = (admin.kubectl(read)?, get(&admin, "-n shop service/web")?);
    let taken = get(&admin, "-n shop service/other")?;
    admin.kubectl(r#"-n shop patch secret payment -p {"stringData":{"key":"changed"}}"#)?;
    admin.kubectl("delete namespace shop")?;
    let address = text(&taken, &["spec", "clusterIP"]);
    admin.kubectl(&format!(
        "create service clusterip taker --tcp=80 --clusterip={address}"
    ))?;

    let before = admin.kontiki("history -n shop")?;
    ensure!(
        before.contains("deleted secret/payment -n shop, with"),
        "{before}"
    );
    ensure!(
        before.contains("data.key: (hidden) → (hidden)") && !before.contains("pod/"),
        "{before}"
    );
    lab.run_subcommand("kill", &[&lab.leader()?])?;
    let after = admin.until("a master answers", || admin.kontiki("history -n shop"))?;
    ensure!(after == before, "{after}");

    let printed = admin.kontiki("undo namespace/shop --yes")?;
    ensure!(
        printed.contains("service/other -n shop has a new address"),
        "{printed}"
    );
    admin.wait_for("-n shop get deployment/web", "1/1")?;
    ensure!(admin.until("the pod is reached", || admin.kubectl(read))? == data);
    let restored = get(&admin, "-n shop service/web")?;
    ensure!(restored["spec"] == service["spec"], "{restored}");
    ensure!(
        restored["metadata"]["managedFields"] == service["metadata"]["managedFields"],
        "{restored}"
    );
    let account = get(&admin, "-n shop serviceaccount/default")?;
    ensure!(account["imagePullSecrets"][0]["name"] == "a");
    check_nothing_to_do(&admin, "undo namespace/shop --yes")?;
    // The change before the deletion has an undo of its own.
    let key = || admin.kubectl("-n shop get secret/payment -o jsonpath={.data.key}");
    ensure!(key()? == "Y2hhbmdlZA==");
    admin.kontiki("undo secret/payment -n shop --yes")?;
    ensure!(key()? == "ZXhhbXBsZQ==");

    // The definition takes its objects along, and those take what they own.
    admin.kubectl("delete crd orders.example.com")?;
    admin.kubectl("-n shop wait --for=delete configmap/receipt")?;
    admin.kontiki("undo crd/orders.example.com --yes")?;
    let order = get(&admin, "-n shop order/first")?;
    let receipt = get(&admin, "-n shop configmap/receipt")?;
    ensure!(order["spec"]["apples"] == 3);
    ensure!(receipt["metadata"]["ownerReferences"][0]["uid"] == uid(&order));
    Ok(())
}

#[test]
fn scaling_down_odd_names_and_a_changed_type_are_undone() -> Result<()> {
    const SET: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: db, image: 'nginx:stable', volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
";
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    admin.apply(SET)?;
    for name in ["a", "a?x"] {
        admin.kubectl(&format!("create role {name} --verb=get --resource=pods"))?;
    }
    admin.kontiki("undo role/a?x --yes")?;
    ensure!(admin.kubectl("get roles -o name")?.trim() == "role.rbac.authorization.k8s.io/a");

    admin.kubectl("create service clusterip web --tcp=80")?;
    let service = get(&admin, "service/web")?;
    admin.patch_spec(
        "service/web",
        &json!({"type": "ExternalName", "externalName": "example.com"}),
    )?;
    admin.kontiki("undo service/web --yes")?;
    ensure!(get(&admin, "service/web")?["spec"] == service["spec"]);

    admin.wait_for("get statefulset/db", "1/1")?;
    admin.kubectl("exec db-0 -- busybox touch /data/kept")?;
    admin.kubectl("scale statefulset/db --replicas=0")?;
    admin.kubectl("wait --for=delete pvc/data-db-0")?;
    admin.kontiki("undo statefulset/db --yes")?;
    admin.wait_for("get statefulset/db", "1/1")?;
    admin.kubectl("exec db-0 -- cat /data/kept").map(drop)
}

/// What users have written of the objects in `shop`, with the names of their owners.
fn state(admin: &Administrator<'_>) -> Result<BTreeMap<String, Value>> {
    let all = get(admin, "-n shop configmaps,secrets,services,deployments")?;
    let uids = BTreeMap::from_iter(list(&all, &["items"]).iter().map(|o| (uid(o), name(o))));
    let written = |object: &Value| {
        let owners = list(object, &["metadata", "ownerReferences"]).iter();
        let owners = Vec::from_iter(owners.map(|owner| uids.get(text(owner, &["uid"]))));
        let parts = [
            &object["data"],
            &object["spec"],
            &object["metadata"]["labels"],
        ];
        (name(object).to_owned(), json!([parts, owners]))
    };
    Ok(list(&all, &["items"]).iter().map(written).collect())
}

#[test]
fn an_adopted_object_stays_when_its_later_owner_is_undone() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &[])?;
    let admin = Administrator::new(&lab)?;
    admin.kubectl("create namespace shop")?;
    admin.kubectl("-n shop create configmap adopted --from-literal=a=1")?;
    let (time, wanted) = (Timestamp::now(), state(&admin)?);
    // It has another UID than at that time.
    admin.kubectl("-n shop delete configmap adopted")?;
    admin.kontiki("undo configmap/adopted -n shop --yes")?;
    admin.kubectl("-n shop create configmap owner")?;
    let owner = get(&admin, "-n shop configmap/owner")?;
    let owner =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid(&owner)});
    let patch = json!({"metadata": {"ownerReferences": [owner]}});
    admin.kubectl(&format!(
        "-n shop patch configmap/adopted --type=merge -p {patch}"
    ))?;
    let command = format!("undo namespace/shop --to {time} --yes");
    admin.kontiki(&command)?;
    ensure!(state(&admin)? == wanted);
    check_nothing_to_do(&admin, &command)
}

/// Creates, changes or deletes one of a few objects.
fn edit(admin: &Administrator<'_>, random: &mut StdRng) -> Result<()> {
    let kind = *["configmap", "secret", "service", "deployment"]
        .choose(random)
        .context("a kind")?;
    let (name, n) = (
        format!("{kind}-{}", random.random_range(0..2)),
        random.random_range(1..4),
    );
    let (object, label) = (format!("{kind}/{name}"), random.random_range(0..3));
    let exists = !admin
        .kubectl(&format!("-n shop get {object} --ignore-not-found"))?
        .is_empty();
    let line = match (exists, kind, random.random_range(0..5)) {
        (false, "configmap", _) => format!("create configmap {name} --from-literal=k{n}=1"),
        (false, "secret", _) => format!("create secret generic {name} --from-literal=k{n}=1"),
        (false, "service", _) => format!("create service nodeport {name} --tcp={n}"),
        (false, ..) => format!("create deployment {name} --image=web:{n} --replicas=0"),
        (_, _, 0) => format!("delete {object} --cascade=foreground"),
        (_, _, 1) => format!(
            "label {object} l{label}={n} l{}- --overwrite",
            (label + 1) % 3
        ),
        (_, "configmap", 2) => {
            let found = admin.kubectl("-n shop get deployment/deployment-0 --ignore-not-found -o jsonpath={.metadata.uid}")?;
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "deployment-0", "uid": found, "blockOwnerDeletion": true});
            let owners = Vec::from_iter((!found.is_empty()).then_some(owner));
            format!(
                "patch {object} --type=merge -p {}",
                json!({"metadata": {"ownerReferences": owners}})
            )
        }
        (_, "service", _) => format!("set selector {object} app=a{n}"),
        (_, "deployment", _) => format!("set env {object} K{label}={n}"),
        _ => format!(r#"patch {object} -p {{"data":{{"k{n}":"{label}AAA"}}}}"#),
    };
    admin.kubectl(&format!("-n shop {line}")).map(drop)
}

#[test]
fn random_edits_and_deletions_are_undone_and_so_is_the_undo() -> Result<()> {
    let seed =
        std::env::var("KONTIKI_TEST_SEED").map_or(Ok(rand::random()), |seed| seed.parse())?;
    kontiki_vm::print_line(&format!("seed {seed}"));
    let mut random = StdRng::seed_from_u64(seed);
    let lab = TestLab::start_with_masters(1, &[])?;
    let admin = Administrator::new(&lab)?;
    admin.kubectl("create namespace shop")?;
    let mut states = Vec::new();
    for _ in 0..6 {
        states.push((Timestamp::now(), state(&admin)?));
        for _ in 0..random.random_range(3..12) {
            edit(&admin, &mut random)?;
        }
        let mut present = state(&admin)?;
        if random.random_bool(0.3) {
            admin.kubectl("delete namespace shop")?;
            admin.kontiki("undo namespace/shop --yes")?;
            ensure!(state(&admin)? == present, "{present:?}");
        }
        let (time, wanted) = states.choose(&mut random).context("a state")?;
        let command = format!("undo namespace/shop --to {time} --yes");
        let printed = admin.kontiki(&command)?;
        let undone = state(&admin)?;
        ensure!(
            undone == *wanted,
            "{printed}\n{undone:?}\nis not\n{wanted:?}"
        );
        check_nothing_to_do(&admin, &command)?;
        if undone != present && random.random_bool(0.7) {
            let printed = admin.kontiki(&way_back(&printed)?)?;
            let redone = std::mem::replace(&mut present, state(&admin)?);
            ensure!(
                present == redone,
                "{printed}\n{present:?}\nis not\n{redone:?}"
            );
        }
    }
    Ok(())
}

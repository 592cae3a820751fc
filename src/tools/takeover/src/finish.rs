//! Ends a takeover: removes the add-ons that only the old nodes needed, and makes the adopted
//! volumes Kontiki's own. It can be repeated.

use anyhow::{Context, Result, ensure};
use kontiki_api::catalogue::{self, known};
use kontiki_api::local_volumes::{
    self, FINALIZER, NODE_ANNOTATION, PROVISIONER, STATE_ANNOTATION, VOLUMES_ROOT_ANNOTATION,
    VolumeState,
};
use kontiki_api::well_known::SERVICE_NAME_LABEL;
use kontiki_api::{Resource, model, object};
use kontiki_apiserver::FormerKubeletCa;
use kontiki_json::Value;
use kontiki_model::{core_v1, metadata, metadata_mut, storage_v1};
use kontiki_proxy::views::{PROXY_NAME, PROXY_NAME_LABEL};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::{PROVISIONED_BY, PersistentVolume};
use kontiki_reconcile::{Client, DeleteOptions, ListParams, NO_SUBRESOURCE, PatchKind};

use crate::finding::names;
use crate::marks::{self, LOCAL_PATH_PROVISIONER, Remaining, SYSTEM_NAMESPACE};
use crate::options::KUBE_PROXY;
use crate::turn::is_converted;

const DNS_SERVICE: &str = "kube-dns";
/// Follows the name of a StorageClass in that of its copy, while it is created again.
const COPY_SUFFIX: &str = ".kontiki-takeover";

async fn delete(
    api: &Client,
    resource: &'static Resource,
    namespace: &str,
    name: &str,
) -> Result<()> {
    match api
        .delete(resource, namespace, name, &DeleteOptions::default())
        .await
    {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}

async fn merge(
    api: &Client,
    resource: &'static Resource,
    key: (&str, &str),
    patch: Value,
) -> Result<()> {
    api.patch(resource, key, NO_SUBRESOURCE, PatchKind::Merge, &patch)
        .await?;
    Ok(())
}

/// The names of the Nodes that are not converted yet.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn waiting_nodes(api: &Client) -> Result<Vec<String>> {
    let mut nodes: Vec<NodeView> = api.list(known::nodes(), ListParams::default()).await?;
    nodes.retain(|n| !is_converted(n) || n.metadata.labels.contains_key(marks::FORMER_KUBELET));
    Ok(nodes.into_iter().map(|node| node.metadata.name).collect())
}

/// Finishes the takeover, and returns what it has done. `None` if the cluster has none in progress.
///
/// # Errors
/// A node is not converted yet, or the API refuses.
pub async fn run(api: &Client) -> Result<Option<Vec<String>>> {
    let record = api.get_opt::<Value>(known::configmaps(), SYSTEM_NAMESPACE, marks::CONFIG_MAP);
    let Some(record) = record.await? else {
        return Ok(None);
    };
    let text = core_v1::ConfigMap::of(&record)
        .data()
        .entry(marks::REMAINING_KEY)
        .get();
    let remaining: Remaining = serde_json::from_str(text).context(marks::CONFIG_MAP)?;
    let waiting = waiting_nodes(api).await?;
    ensure!(
        waiting.is_empty(),
        "not converted yet: {}. Run `kontiki takeover convert` there, or delete the Node of a machine that is gone",
        names(waiting)
    );
    let mut done = Vec::new();
    if remaining.has_kube_proxy {
        let daemon_sets = catalogue::by_name("apps", "v1", "daemonsets").expect("it is built in");
        delete(api, daemon_sets, SYSTEM_NAMESPACE, KUBE_PROXY).await?;
        done.push("Removed kube-proxy.".to_owned());
    }
    if remaining.has_stock_dns {
        remove_dns(api).await?;
        done.push("Removed CoreDNS.".to_owned());
    }
    let nodes: Vec<NodeView> = api.list(known::nodes(), ListParams::default()).await?;
    let (adopted, left) = adopt_volumes(api, &nodes).await?;
    done.extend((!adopted.is_empty()).then(|| format!("Adopted the volumes {}.", names(adopted))));
    match &remaining.provisioner {
        Some((namespace, name)) if left.is_empty() => {
            replace_classes(api).await?;
            delete(api, known::deployments(), namespace, name).await?;
            done.push("Removed local-path; its classes make local volumes.".to_owned());
        }
        _ if left.is_empty() => {}
        _ => done.push(format!(
            "local-path keeps {}, without backups.",
            names(left)
        )),
    }
    for node in &nodes {
        let patch = model!(core_v1::Node, {"metadata": {"labels": {FormerKubeletCa::LABEL: null}}});
        merge(api, known::nodes(), ("", &node.metadata.name), patch).await?;
    }
    delete(
        api,
        known::configmaps(),
        SYSTEM_NAMESPACE,
        marks::CONFIG_MAP,
    )
    .await?;
    Ok(Some(done))
}

/// Makes the Service that of the built-in DNS, which every node serves at its address already.
async fn remove_dns(api: &Client) -> Result<()> {
    let patch = model!(core_v1::Service, {
        "metadata": {"labels": {PROXY_NAME_LABEL: PROXY_NAME}},
        "spec": {"selector": null},
    });
    merge(
        api,
        known::services(),
        (SYSTEM_NAMESPACE, DNS_SERVICE),
        patch,
    )
    .await?;
    delete(api, known::endpoints(), SYSTEM_NAMESPACE, DNS_SERVICE).await?;
    let selection = ListParams {
        namespace: SYSTEM_NAMESPACE.into(),
        label_selector: format!("{SERVICE_NAME_LABEL}={DNS_SERVICE}"),
        ..ListParams::default()
    };
    for slice in api
        .list::<Value>(known::endpointslices(), selection)
        .await?
    {
        delete(
            api,
            known::endpointslices(),
            SYSTEM_NAMESPACE,
            object::name(&slice),
        )
        .await?;
    }
    delete(api, known::deployments(), SYSTEM_NAMESPACE, "coredns").await
}

/// Adopts the volumes of local-path whose directories a node has among its own. Returns their
/// claims, and those of the others.
async fn adopt_volumes(api: &Client, nodes: &[NodeView]) -> Result<(Vec<String>, Vec<String>)> {
    let (mut adopted, mut left) = (Vec::new(), Vec::new());
    let all: Vec<PersistentVolume> = api
        .list(known::persistentvolumes(), ListParams::default())
        .await?;
    for PersistentVolume {
        metadata: volume,
        spec,
        ..
    } in all
    {
        if volume
            .annotations
            .get(PROVISIONED_BY)
            .is_none_or(|by| by != LOCAL_PATH_PROVISIONER)
        {
            continue;
        }
        let shown = spec.claim_ref.map_or(volume.name.clone(), |c| {
            format!("{}/{}", c.namespace, c.name)
        });
        let mut nodes = nodes.iter().map(|node| &node.metadata);
        let node =
            nodes.find(|node| local_volumes::has_directory(node, &volume.name) == Some(true));
        let root = node.and_then(|node| node.annotations.get(VOLUMES_ROOT_ANNOTATION));
        let (Some(node), Some(root), false) = (node, root, volume.is_deleting()) else {
            left.push(shown);
            continue;
        };
        let mut finalizers = volume.finalizers.clone();
        finalizers.retain(|name| !name.starts_with("external-provisioner."));
        finalizers.push(FINALIZER.to_owned());
        let patch = model!(core_v1::PersistentVolume, {
            "metadata": {
                "resourceVersion": volume.resource_version,
                "finalizers": finalizers,
                "annotations": {
                    PROVISIONED_BY: PROVISIONER, NODE_ANNOTATION: node.name,
                    STATE_ANNOTATION: VolumeState::Used.as_str(),
                },
            },
            "spec": {"hostPath": null, "local": {"path": format!("{root}/{}", volume.name)}},
        });
        merge(api, known::persistentvolumes(), ("", &volume.name), patch).await?;
        adopted.push(shown);
    }
    Ok((adopted, left))
}

/// A class like this one under a name, with the built-in provisioner.
fn with_own_provisioner(old: &Value, name: &str) -> Value {
    let mut class = local_volumes::built_in_class();
    let mut own = metadata_mut(&mut class);
    own.name().set(name);
    own.labels().copy_from(metadata(old).labels());
    own.annotations().copy_from(metadata(old).annotations());
    let reclaim_policy = storage_v1::StorageClass::of(old).reclaim_policy();
    storage_v1::StorageClass::of_mut(&mut class)
        .reclaim_policy()
        .copy_from(reclaim_policy);
    class
}

/// The provisioner of a class cannot change. A copy outlasts an interruption between its deletion
/// and its creation.
async fn replace_classes(api: &Client) -> Result<()> {
    let classes = known::storageclasses();
    let create = async |class: Value| match api.create(classes, "", &class).await {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    };
    for class in api.list::<Value>(classes, ListParams::default()).await? {
        let listed = object::name(&class);
        let name = listed.trim_end_matches(COPY_SUFFIX);
        let copy = format!("{name}{COPY_SUFFIX}");
        if storage_v1::StorageClass::of(&class).provisioner().get() == LOCAL_PATH_PROVISIONER {
            create(with_own_provisioner(&class, &copy)).await?;
            delete(api, classes, "", name).await?;
        } else if listed != copy {
            continue;
        }
        create(with_own_provisioner(&class, name)).await?;
        delete(api, classes, "", &copy).await?;
    }
    Ok(())
}

//! Kubelet test with a real containerd: pulls images from a registry on loopback, with and without
//! credentials.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_tests::registry::{Images, Registry};

use super::{IMAGE, KubeletFixture, build_busybox_image, is_ready};

/// Creates a pod whose image comes from the registry.
pub(super) fn put_pod_with_image(
    node: &KubeletFixture,
    image: &str,
    name: &str,
    policy: &str,
    secret: Option<&str>,
) {
    let container = json!({
        "name": "c", "image": image, "imagePullPolicy": policy, "command": ["sleep", "1000"],
    });
    let spec = json!({
        "nodeName": "node1", "terminationGracePeriodSeconds": 1, "containers": [container],
        "imagePullSecrets": secret.map(|name| json!({"name": name})).into_iter().collect::<Vec<_>>(),
    });
    let metadata = json!({"name": name, "namespace": "default"});
    let pod = json!({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}});
    node.api.put(known::pods(), pod);
}

/// Waits until the image of a pod cannot be pulled, and removes the pod. Returns the message of its
/// status.
fn wait_for_pull_failure(node: &KubeletFixture, image: &str, name: &str) -> Result<String> {
    let waiting = |p: &Value| p["status"]["containerStatuses"][0]["state"]["waiting"].clone();
    let pod = node.wait_for_pod(name, "had no image", |p| {
        waiting(p)["reason"] == "ImagePullBackOff"
    })?;
    node.delete_pod_with_grace_seconds(name, 0)?;
    node.wait_for_pod_removal(name)?;
    let message = waiting(&pod)["message"].as_str().map(str::to_owned);
    let message = message.context("the waiting state has no message")?;
    let start = format!("Back-off pulling image {image:?}: ErrImagePull: ");
    let is_expected = message.starts_with(&start) && message.contains("rpc error: code = ");
    ensure!(is_expected, "{message}");
    Ok(message)
}

pub(super) fn images_are_pulled(node: &KubeletFixture) -> Result<()> {
    // containerd does not fetch layers that it already has, so this image gets a unique layer.
    // `build_busybox_image` packs `image/root` as the image's file system.
    let dir = node.dir.path().join("registry");
    std::fs::create_dir_all(dir.join("image/root"))?;
    std::fs::write(dir.join("image/root/pulled"), "from the registry")?;
    let images = Images::open(&build_busybox_image(&dir)?)?;
    let serve = Registry::serve(images, (Ipv4Addr::LOCALHOST, 0).into());
    let registry = node.tokio_runtime.block_on(serve)?;
    // containerd uses plain HTTP for registries on loopback.
    let address = registry.address().to_string();
    let image = IMAGE.replace("localhost", &address);
    registry.require_credentials("robot", "sesame");
    let login = |password: &str| json!({"username": "robot", "password": password});
    let repository = format!("{address}/busybox");
    let auths = json!({"auths": {repository: login("wrong"), address: login("sesame")}});
    let data = json!({".dockerconfigjson": BASE64.encode(auths.to_string())});
    let metadata = json!({"name": "registry", "namespace": "default"});
    let secret = json!({"metadata": metadata, "data": data});
    node.api.put(known::secrets(), secret);

    put_pod_with_image(node, &image, "anonymous", "Always", None);
    wait_for_pull_failure(node, &image, "anonymous")?;
    registry.set_truncates_blobs(true);
    put_pod_with_image(node, &image, "interrupted", "Always", Some("registry"));
    wait_for_pull_failure(node, &image, "interrupted")?;
    registry.set_truncates_blobs(false);
    put_pod_with_image(node, &image, "allowed", "Always", Some("registry"));
    node.wait_for_pod("allowed", "became ready", is_ready)?;
    // The image is on the node now, but a pod without the credentials must not use it.
    put_pod_with_image(node, &image, "stranger", "IfNotPresent", None);
    wait_for_pull_failure(node, &image, "stranger")?;
    put_pod_with_image(node, &image, "second", "IfNotPresent", Some("registry"));
    node.wait_for_pod("second", "became ready", is_ready)?;
    for name in ["allowed", "second"] {
        node.delete_pod_with_grace_seconds(name, 1)?;
        node.wait_for_pod_removal(name)?;
    }
    Ok(())
}

/// A corrupt layer is refused. Then two pods pull the intact image from a mirror at the same time,
/// by its tag and by its digest.
pub(super) fn images_are_verified_and_pulled_from_mirrors(node: &KubeletFixture) -> Result<()> {
    let dir = node.dir.path().join("mirror");
    std::fs::create_dir_all(dir.join("image/root"))?;
    std::fs::write(dir.join("image/root/mirrored"), "from the mirror")?;
    let archive = build_busybox_image(&dir)?;
    let images = Images::open(&archive)?;
    let digest = images
        .digest_of("busybox:test")
        .context("the archive lacks the tag")?
        .to_owned();
    let serve = Registry::serve(images, (Ipv4Addr::LOCALHOST, 0).into());
    let mirror = node.tokio_runtime.block_on(serve)?;
    let settings = node
        .containerd_config
        .registries_dir
        .join("registry.invalid");
    std::fs::create_dir_all(&settings)?;
    let hosts = format!(
        "[host.\"http://{}\"]\ncapabilities = [\"pull\", \"resolve\"]\n",
        mirror.address()
    );
    std::fs::write(settings.join("hosts.toml"), hosts)?;

    let intact = std::fs::read(&archive)?;
    let mut corrupt = intact.clone();
    // The layer is nearly all of the archive.
    corrupt[intact.len() / 2] ^= 1;
    std::fs::write(&archive, corrupt)?;
    let by_tag = "registry.invalid/busybox:test";
    put_pod_with_image(node, by_tag, "corrupt", "Always", None);
    let message = wait_for_pull_failure(node, by_tag, "corrupt")?;
    ensure!(message.contains("unexpected commit digest"), "{message}");
    std::fs::write(&archive, intact)?;

    let by_digest = format!("registry.invalid/busybox@{digest}");
    put_pod_with_image(node, by_tag, "tag", "Always", None);
    put_pod_with_image(node, &by_digest, "digest", "Always", None);
    for name in ["tag", "digest"] {
        let pod = node.wait_for_pod(name, "became ready", is_ready)?;
        ensure!(
            pod["status"]["containerStatuses"][0]["imageID"] == by_digest,
            "{pod:#}"
        );
        node.delete_pod_with_grace_seconds(name, 0)?;
        node.wait_for_pod_removal(name)?;
    }
    Ok(())
}

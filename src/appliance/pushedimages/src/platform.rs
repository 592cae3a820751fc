//! Selects the blobs of an image that a node needs, by its architecture. No I/O of its own.

use std::collections::BTreeSet;
use std::io;

use kontiki_base::Architecture;
use serde::Deserialize;

use crate::archive::{DOCUMENT_BYTES_MAX, Manifest};
use crate::{Blob, Image, invalid};

/// The platform in the configuration of an image.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
}

impl Platform {
    /// As in containerd, a processor also runs the 32-bit code of its family.
    fn runs_on(&self, node: Architecture) -> bool {
        let narrow = match node {
            Architecture::Amd64 => "386",
            Architecture::Arm64 => "arm",
        };
        ["", "linux"].contains(&&*self.os)
            && ["", node.name(), node.machine(), narrow].contains(&&*self.architecture)
    }
}

/// The blobs of an image without the layers of other platforms. `read` returns a blob's content.
///
/// # Errors
/// No platform of the image runs on the node, or a blob cannot be read.
pub(crate) async fn blobs_for<F: Future<Output = io::Result<Vec<u8>>>>(
    image: &Image,
    node: Architecture,
    read: impl Fn(Blob) -> F,
) -> io::Result<BTreeSet<Blob>> {
    let (mut needed, mut others) = (BTreeSet::new(), BTreeSet::new());
    let (mut pending, mut runs) = (vec![image.manifest.clone()], false);
    let is_readable = |blob: &Blob| image.blobs.contains(blob) && blob.size <= DOCUMENT_BYTES_MAX;
    while let Some(blob) = pending.pop() {
        if !is_readable(&blob) || !needed.insert(blob.clone()) {
            continue;
        }
        let manifest: Manifest = serde_json::from_slice(&read(blob).await?)?;
        pending.extend(manifest.manifests.into_iter().flatten().map(|m| m.blob));
        let Some(config) = manifest
            .config
            .map(|c| c.blob)
            .filter(|c| image.blobs.contains(c))
        else {
            continue;
        };
        needed.insert(config.clone());
        let platform: Platform = match is_readable(&config) {
            // Artifacts have other configurations.
            true => serde_json::from_slice(&read(config).await?).unwrap_or_default(),
            false => Platform::default(),
        };
        let layers = Vec::from_iter(manifest.layers.into_iter().flatten().map(|l| l.blob));
        // Attestations have this platform.
        if platform.os == "unknown" || !layers.iter().all(|layer| image.blobs.contains(layer)) {
            continue;
        }
        if platform.runs_on(node) {
            runs = true;
            needed.extend(layers);
        } else {
            others.insert(format!("{}/{}", platform.os, platform.architecture));
        }
    }
    if !runs {
        return Err(invalid(format!(
            "it is only for {}, and this node is linux/{node}; push an archive with all platforms (`docker buildx build --platform`), or select nodes by the label kubernetes.io/arch",
            Vec::from_iter(others).join(" and ")
        )));
    }
    Ok(needed)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kontiki_json::json;

    use super::*;

    /// The layers that a node gets of an index. Each platform has a layer with its name, unless
    /// that ends with `!`.
    async fn layers(architectures: &[&str], node: Architecture) -> io::Result<Vec<String>> {
        let mut contents = BTreeMap::new();
        let mut add = |text: String| {
            let blob = Blob::read(text.as_bytes()).expect("in memory");
            contents.insert(blob.clone(), text);
            blob
        };
        let mut manifests = Vec::new();
        for name in architectures {
            let config = json!({"os": "linux", "architecture": name.trim_end_matches('!')});
            let (config, layer) = (add(config.to_string()), add((*name).to_owned()));
            manifests.push(add(json!({"config": config, "layers": [layer]}).to_string()));
        }
        let manifest = add(json!({"manifests": manifests}).to_string());
        contents.retain(|_, text| !text.ends_with('!'));
        let image = Image {
            name: "web".into(),
            media_type: String::new(),
            manifest,
            blobs: contents.keys().cloned().collect(),
        };
        let read = |blob| std::future::ready(Ok(contents[&blob].clone().into_bytes()));
        let texts = blobs_for(&image, node, read)
            .await?
            .into_iter()
            .map(|b| contents[&b].clone());
        Ok(texts.filter(|text| !text.starts_with('{')).collect())
    }

    #[tokio::test]
    async fn a_node_gets_its_own_platform_or_an_error_that_names_the_others() {
        for node in Architecture::ALL {
            let found = layers(&["amd64", "arm64", "s390x"], node).await;
            assert_eq!(found.expect("it has both"), [node.name()]);
        }
        for architectures in [&["amd64"][..], &["amd64", "arm64!"]] {
            let refused = layers(architectures, Architecture::Arm64).await;
            let text = refused.expect_err("no arm64").to_string();
            assert!(
                text.contains("only for linux/amd64, and this node is linux/arm64"),
                "{text}"
            );
        }
    }
}

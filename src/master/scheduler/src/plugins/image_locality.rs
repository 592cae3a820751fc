//! The plugin `ImageLocality`: prefers nodes that already have the images of the pod. An image
//! counts more if many nodes have it.

use super::SCORE_MAX;
use crate::cache::{NodeInfo, SchedulerCache};
use crate::pod::Pod;

const MEBIBYTE: i64 = 1024 * 1024;
/// A node scores only if the total size of the pod's images on it exceeds this size.
const BYTES_MIN: i64 = 23 * MEBIBYTE;
/// The total size per image that gives the highest score.
const BYTES_MAX_PER_IMAGE: i64 = 1000 * MEBIBYTE;

/// The scores of the nodes.
pub fn score(pod: &Pod, nodes: &[&NodeInfo], cache: &SchedulerCache) -> Vec<i64> {
    // Only images that some node has can score.
    let images = pod
        .image_hashes
        .iter()
        .map(|hash| (*hash, cache.nodes_with_image(*hash)));
    let images: Vec<(u64, i64)> = images.filter(|(_, nodes)| *nodes > 0).collect();
    if images.is_empty() {
        return vec![0; nodes.len()];
    }
    let all_nodes = cache.node_indices_in_search_order().len();
    let score_node = |info: &&NodeInfo| {
        // The cache also has entries for nodes that do not exist but have pods assigned.
        let Some(node) = &info.node else {
            return 0;
        };
        let sum = images.iter().map(|(hash, nodes_with_image)| {
            let bytes = node.images.bytes(*hash).unwrap_or(0);
            weighted_bytes(bytes, *nodes_with_image, all_nodes)
        });
        score_from_bytes(sum.sum(), pod.image_hashes.len())
    };
    nodes.iter().map(score_node).collect()
}

/// The size, reduced for images that few nodes have: otherwise all pods would be attracted by the
/// first node that has pulled their image.
#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "an estimate"
)]
fn weighted_bytes(bytes: i64, nodes_with_image: i64, all_nodes: usize) -> i64 {
    (bytes as f64 * (nodes_with_image as f64 / all_nodes as f64)) as i64
}

fn score_from_bytes(bytes: i64, images: usize) -> i64 {
    let images = i64::try_from(images).unwrap_or(i64::MAX);
    let bytes_max = BYTES_MAX_PER_IMAGE.saturating_mul(images);
    if bytes_max <= BYTES_MIN {
        return 0;
    }
    SCORE_MAX * (bytes.clamp(BYTES_MIN, bytes_max) - BYTES_MIN) / (bytes_max - BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::super::testing::{cache_with, node, pod};
    use super::*;
    use crate::node::SchedulerNode;

    #[test]
    fn images_on_many_nodes_score_more() {
        let with = |name: &str, images: &[(&str, i64)]| {
            let images = images.iter().map(
                |(image, mebibytes)| json!({"names": [image], "sizeBytes": mebibytes * MEBIBYTE}),
            );
            SchedulerNode {
                images: kontiki_json::from_value(images.collect()).expect("images"),
                ..node(name, &json!({}), &json!({}))
            }
        };
        let nodes = vec![
            with("a", &[("web:latest", 1000)]),
            with("b", &[("db:1", 1000)]),
            with("c", &[("db:1", 1000)]),
            with("d", &[]),
        ];
        let c = cache_with(nodes, vec![]);
        let infos: Vec<&NodeInfo> = c.nodes().map(|(_, i)| i).collect();
        let scores_for = |image: &str| {
            let spec = json!({"containers": [{"image": image}]});
            score(&pod("p", &json!({}), &spec), &infos, &c)
        };
        assert_eq!(
            scores_for("web"),
            [23, 0, 0, 0],
            "an image without a tag means `latest`"
        );
        assert_eq!(scores_for("db:1"), [0, 48, 48, 0]);
        assert_eq!(scores_for("db:2"), [0; 4]);
        let as_volume =
            json!({"containers": [{"image": "x"}], "volumes": [{"image": {"reference": "db:1"}}]});
        let as_container = json!({"containers": [{"image": "x"}, {"image": "db:1"}]});
        let [a, b] =
            [as_volume, as_container].map(|s| score(&pod("p", &json!({}), &s), &infos, &c));
        assert_eq!(a, b);
    }
}

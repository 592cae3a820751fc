//! Finds the mirrors of a registry in containerd's `hosts.toml`, so that each gets its own login.

use std::path::Path;

use crate::images::reference::ImageReference;

/// Further mirrors get no login.
const MIRRORS_MAX: usize = 16;

/// The `hosts.toml` that containerd uses for a registry; empty if there is none.
pub(crate) fn read_hosts_file(dir: &Path, registry: &str) -> String {
    let escaped = registry
        .rsplit_once(':')
        .map(|(host, port)| format!("{host}_{port}_"));
    let mut names = escaped.as_deref().into_iter().chain([registry, "_default"]);
    let text =
        names.find_map(|name| std::fs::read_to_string(dir.join(name).join("hosts.toml")).ok());
    text.unwrap_or_default()
}

/// The host that serves a registry.
pub(super) fn host_of(registry: &str) -> &str {
    if registry == "docker.io" {
        "registry-1.docker.io"
    } else {
        registry
    }
}

/// The names of an image at its mirrors, and then its own.
pub(crate) fn sources<'a>(
    image: &ImageReference<'a>,
    hosts_file: &'a str,
) -> Vec<ImageReference<'a>> {
    let mut sources = Vec::new();
    for url in hosts_file.lines().filter_map(url_in_line) {
        let address = url
            .split_once("://")
            .map_or(url, |(_, rest)| rest)
            .trim_end_matches('/');
        let (host, path) = address.split_once('/').unwrap_or((address, ""));
        let mut source = image.clone();
        source.registry = host;
        if let Some(project) = path.strip_prefix("v2/") {
            source.repository = format!("{project}/{}", image.repository);
        }
        let is_origin = host == host_of(image.registry) && source.repository == image.repository;
        if !is_origin && sources.len() < MIRRORS_MAX && !sources.contains(&source) {
            sources.push(source);
        }
    }
    sources.push(image.clone());
    sources
}

/// The URL in `[host."URL"]` or `server = "URL"`.
fn url_in_line(line: &str) -> Option<&str> {
    let mut parts = line.split(['"', '\'']);
    let start: String = parts.next()?.split_whitespace().collect();
    parts
        .next()
        .filter(|_| start == "[host." || start == "server=")
}

//! Warnings for files of a volume of which one is, or is below, another.

use std::fmt;

use kontiki_model::core_v1::{KeyToPath, Volume};
use kontiki_model::{Field, List};

/// How many earlier files a file is compared with.
const COMPARED_MAX: usize = 64;
/// The limit for the warnings about one volume, each of which repeats names and paths.
const WARNINGS_MAX: usize = 16;

/// The type of a source of files, and the name of its object.
#[derive(Clone, Copy)]
struct Source<'a>(&'static str, Option<&'a str>);

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)?;
        self.1.map_or(Ok(()), |name| write!(f, " {name:?}"))
    }
}

/// The path of a file, with its source if the volume has several.
type File<'a> = (&'a str, Option<Source<'a>>);

pub(super) fn add_warnings(out: &mut Vec<String>, volume: Field<'_, Volume>) {
    let name = volume.name().get();
    let config_map = volume.config_map();
    let secret = volume.secret();
    for (source, items) in [
        (
            Source("ConfigMap", Some(config_map.name().get())),
            config_map.items(),
        ),
        (
            Source("Secret", Some(secret.secret_name().get())),
            secret.items(),
        ),
        (
            Source("DownwardAPI", None),
            volume.downward_api().items().cast(),
        ),
    ] {
        add_overlaps(out, name, source, files(items, None));
    }
    let sources = volume.projected().sources();
    for _ in sources
        .iter()
        .filter(|s| s.equals(Field::unset()))
        .take(WARNINGS_MAX)
    {
        out.push(format!(
            "volume {name:?} (Projected) has no sources provided"
        ));
    }
    let projected = sources.iter().flat_map(|source| {
        let config_map = Source("ConfigMap", Some(source.config_map().name().get()));
        let secret = Source("Secret", Some(source.secret().name().get()));
        let token = source.service_account_token().path().opt();
        let downward_api = Source("DownwardAPI", None);
        let bundle = source.cluster_trust_bundle();
        let bundle_name = bundle.name().opt().or(bundle.signer_name().opt());
        let bundle_source = Some(Source("ClusterTrustBundle", bundle_name));
        let certificate = source.pod_certificate();
        let credentials = [
            (certificate.certificate_chain_path(), "PodCertificate chain"),
            (certificate.key_path(), "PodCertificate key"),
            (
                certificate.credential_bundle_path(),
                "PodCertificate credential bundle",
            ),
        ];
        let credentials = credentials.into_iter().filter(|(path, _)| !path.is_empty());
        let by_kind: [Vec<File<'_>>; 6] = [
            files(source.config_map().items(), Some(config_map)).collect(),
            files(source.secret().items(), Some(secret)).collect(),
            files(source.downward_api().items().cast(), Some(downward_api)).collect(),
            Vec::from_iter(token.map(|path| (path, Some(Source("ServiceAccountToken", None))))),
            Vec::from_iter(bundle.path().opt().map(|path| (path, bundle_source))),
            credentials
                .map(|(path, kind)| (path.get(), Some(Source(kind, None))))
                .collect(),
        ];
        // A source of several kinds is invalid, and only its first kind counts.
        by_kind
            .into_iter()
            .find(|files| !files.is_empty())
            .unwrap_or_default()
    });
    add_overlaps(out, name, Source("Projected", None), projected);
}

fn files<'a>(
    items: Field<'a, List<KeyToPath>>,
    source: Option<Source<'a>>,
) -> impl Iterator<Item = File<'a>> {
    items.iter().map(move |item| (item.path().get(), source))
}

fn add_overlaps<'a>(
    out: &mut Vec<String>,
    volume: &str,
    kind: Source<'_>,
    files: impl Iterator<Item = File<'a>>,
) {
    let is_within = |path: &str, other: &str| {
        path.strip_prefix(other)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let describe = |(path, source): File<'_>| match source {
        Some(source) => format!("{path:?} ({source})"),
        None => format!("{path:?}"),
    };
    let count_max = out.len() + WARNINGS_MAX;
    let mut earlier: Vec<File<'_>> = Vec::new();
    for (path, source) in files {
        let path = path.trim_end_matches('/');
        for other in earlier.iter().rev().take(COMPARED_MAX).rev() {
            if out.len() < count_max && (is_within(path, other.0) || is_within(other.0, path)) {
                let pair = format!("{} with {}", describe((path, source)), describe(*other));
                out.push(format!(
                    "volume {volume:?} ({kind}): overlapping paths: {pair}"
                ));
            }
        }
        earlier.push((path, source));
    }
}

//! Content negotiation: chooses a response's media type and transformation (such as a Table) from
//! the `Accept` header. No I/O.

use http::header::{ACCEPT, AsHeaderName, HeaderMap};
use kontiki_api::{ApiError, Reason};

use crate::engine::request::RequestQuery;
use crate::storage::cache::Reduction;

/// A media type that is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MediaFormat {
    Json,
    Yaml,
    Protobuf,
}

impl MediaFormat {
    /// The media type.
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            MediaFormat::Json => "application/json",
            MediaFormat::Yaml => "application/yaml",
            MediaFormat::Protobuf => kontiki_schema::protobuf::MEDIA_TYPE,
        }
    }

    /// The media type of a watch.
    pub(crate) fn watch_content_type(self) -> &'static str {
        match self {
            MediaFormat::Json | MediaFormat::Yaml => "application/json",
            MediaFormat::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        }
    }
}

/// How objects are transformed before they are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transform {
    None,
    Table,
    PartialMetadata,
    PartialMetadataList,
    Reduced(Reduction),
}

impl Transform {
    pub(crate) fn reduction(self) -> Option<Reduction> {
        match self {
            Transform::Reduced(reduction) => Some(reduction),
            _ => None,
        }
    }
}

/// How much of an object a table's row carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IncludeObject {
    None,
    Metadata,
    Object,
}

/// The negotiated representation of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcceptedMediaType {
    pub(crate) format: MediaFormat,
    pub(crate) transform: Transform,
    /// Version of the transformed kinds in `meta.k8s.io`.
    pub(crate) meta_version: &'static str,
    pub(crate) include_object: IncludeObject,
}

impl AcceptedMediaType {
    pub(crate) const JSON: AcceptedMediaType = AcceptedMediaType {
        format: MediaFormat::Json,
        transform: Transform::None,
        meta_version: "v1",
        include_object: IncludeObject::Metadata,
    };

    /// Whether stored bytes can be sent as they are.
    pub(crate) fn is_untransformed_json(&self) -> bool {
        self.format == MediaFormat::Json && self.transform == Transform::None
    }
}

/// One clause of an Accept header.
struct Clause<'a> {
    media: &'a str,
    params: Vec<(&'a str, &'a str)>,
    quality: f32,
}

fn clauses(accept: &str) -> Vec<Clause<'_>> {
    let mut out: Vec<Clause<'_>> = accept
        .split(',')
        .map(|c| {
            let mut parts = c.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default();
            let mut quality = 1.0;
            let mut params = Vec::new();
            for p in parts {
                let (k, v) = p.split_once('=').unwrap_or((p, ""));
                if k == "q" {
                    quality = v.parse().unwrap_or(0.0);
                } else {
                    params.push((k, v));
                }
            }
            Clause {
                media,
                params,
                quality,
            }
        })
        .filter(|c| !c.media.is_empty())
        .collect();
    out.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    out
}

fn format_of(media: &str) -> Option<MediaFormat> {
    match media {
        "application/json" | "*/*" | "application/*" => Some(MediaFormat::Json),
        "application/yaml" => Some(MediaFormat::Yaml),
        kontiki_schema::protobuf::MEDIA_TYPE => Some(MediaFormat::Protobuf),
        _ => None,
    }
}

/// The representations that a response has beside JSON and YAML.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfferedRepresentations {
    /// Whether it can be served as a Table or as partial metadata.
    pub(crate) has_tables: bool,
    pub(crate) has_protobuf: bool,
}

/// Chooses the representation of a response.
///
/// # Errors
/// 406 if the client accepts no supported representation.
pub(crate) fn negotiate(
    accept: &str,
    query: &RequestQuery,
    offered: OfferedRepresentations,
) -> Result<AcceptedMediaType, ApiError> {
    let mut accepted = AcceptedMediaType::JSON;
    accepted.include_object = match query.get("includeObject") {
        "None" => IncludeObject::None,
        "Object" => IncludeObject::Object,
        _ => IncludeObject::Metadata,
    };
    if accept.trim().is_empty() {
        return Ok(accepted);
    }
    for clause in clauses(accept) {
        let Some(format) = format_of(clause.media) else {
            continue;
        };
        let param = |name: &str| {
            clause
                .params
                .iter()
                .find(|(k, _)| *k == name)
                .map(|(_, v)| *v)
        };
        accepted.format = format;
        let (kind, group, version) = (param("as"), param("g"), param("v"));
        accepted.transform = match kind {
            None if format == MediaFormat::Protobuf && !offered.has_protobuf => continue,
            None => Transform::None,
            Some(_) if !offered.has_tables || group != Some("meta.k8s.io") => continue,
            Some("Table") => Transform::Table,
            Some("PartialObjectMetadata") => Transform::PartialMetadata,
            Some("PartialObjectMetadataList") => Transform::PartialMetadataList,
            Some(_) => continue,
        };
        accepted.meta_version = match version {
            Some("v1beta1") => "v1beta1",
            Some("v1") | None => "v1",
            Some(_) => continue,
        };
        return Ok(accepted);
    }
    Err(not_acceptable())
}

/// Chooses the format of a response that has no transforms, such as a `Status`.
///
/// # Errors
/// As [`negotiate`].
pub(crate) fn negotiate_format(headers: &HeaderMap) -> Result<AcceptedMediaType, ApiError> {
    let accept = header_text(headers, ACCEPT).unwrap_or_default();
    let offered = OfferedRepresentations {
        has_tables: false,
        has_protobuf: true,
    };
    negotiate(accept, &RequestQuery::default(), offered)
}

/// The first value of a header, if it is text.
pub(crate) fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

fn not_acceptable() -> ApiError {
    ApiError::new(
        Reason::NotAcceptable,
        "only the following media types are accepted: application/json, application/yaml, application/vnd.kubernetes.protobuf",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(accept: &str) -> Option<(MediaFormat, Transform)> {
        let offered = OfferedRepresentations {
            has_tables: true,
            has_protobuf: true,
        };
        negotiate(accept, &RequestQuery::default(), offered)
            .ok()
            .map(|a| (a.format, a.transform))
    }

    #[test]
    fn the_first_supported_clause_decides() {
        assert_eq!(choose(""), Some((MediaFormat::Json, Transform::None)));
        assert_eq!(choose("*/*"), Some((MediaFormat::Json, Transform::None)));
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        assert_eq!(choose(kubectl), Some((MediaFormat::Json, Transform::Table)));
        assert_eq!(
            choose("application/vnd.kubernetes.protobuf, */*"),
            Some((MediaFormat::Protobuf, Transform::None))
        );
        assert_eq!(
            choose("text/html;q=1, application/yaml;q=0.2"),
            Some((MediaFormat::Yaml, Transform::None))
        );
        assert_eq!(
            choose("application/json;as=Table;v=v9;g=meta.k8s.io,application/json"),
            Some((MediaFormat::Json, Transform::None))
        );
        assert_eq!(choose("text/html"), None);
    }
}

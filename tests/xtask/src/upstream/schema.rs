//! The tables of `kontiki-schema` that follow from Go types and markers. The rules are those of
//! Go's `encoding/json`, and of upstream's generator of OpenAPI definitions.

use std::collections::HashSet;

use anyhow::{Context, Result};

use super::go::{Body, Markers, StructField, Type};
use super::source::Source;

/// The structs that encode themselves, with the JSON of their zero values.
const SELF_ENCODING: [(&str, &str); 11] = [
    ("Quantity", "\"0\""),
    ("IntOrString", "0"),
    ("Time", "null"),
    ("MicroTime", "null"),
    ("Duration", "\"0s\""),
    ("RawExtension", "null"),
    ("FieldsV1", "null"),
    ("JSON", "null"),
    ("JSONSchemaPropsOrArray", "null"),
    ("JSONSchemaPropsOrBool", "null"),
    ("JSONSchemaPropsOrStringArray", "null"),
];

/// The feature gates of fields whose markers are missing, or name no gate.
const CORRECTED_GATES: [(&str, &str); 7] = [
    (
        "authentication.v1.TokenRequestSpec\tattestations",
        "APIServerWebhookAuthenticationToken",
    ),
    (
        "autoscaling.v2.HorizontalPodAutoscalerCondition\tobservedGeneration",
        "HPAGeneration",
    ),
    ("core.v1.Lifecycle\tstopSignal", "ContainerStopSignals"),
    (
        "core.v1.VolumeMountStatus\tvolumeStatus",
        "ImageVolumeWithDigest",
    ),
    (
        "core.v1.VolumeProjection\tpodCertificate",
        "PodCertificateRequest",
    ),
    // Without its namespace, the reference would name another object. The strategy drops all of it.
    ("core.v1.TypedObjectReference\tnamespace", ""),
    ("storage.v1.CSINode\tstatus", "CSIVolumeHealth"),
];

/// The rows of the tables.
#[derive(Default)]
pub(super) struct SchemaFacts {
    pub(super) fields: Vec<String>,
    pub(super) lists: Vec<String>,
    pub(super) unions: Vec<String>,
}

/// `k8s.io/api/core/v1` becomes `io.k8s.api.core.v1`.
fn definition_prefix(package: &str) -> String {
    package.replacen("k8s.io", "io.k8s", 1).replace('/', ".")
}

/// A field is listed with those of its feature gates that are among `gates`.
pub(super) fn tables(source: &Source, gates: &HashSet<&str>) -> Result<SchemaFacts> {
    let mut facts = SchemaFacts::default();
    for (path, package) in source.packages.iter().filter(|p| source.is_served(p.0)) {
        for (name, declaration) in &package.types {
            let definition = format!("{}.{name}", definition_prefix(path));
            if let Some(kind) = declaration.markers.get("structType") {
                facts
                    .lists
                    .push(format!("{definition}\t\tmap={kind}\t\t\t"));
            }
            let fields = json_fields(source, path, name)?;
            for (package, field) in &fields {
                let key = format!("{definition}\t{}", field.json_name());
                let row = describe(source, package, field).context(key.clone())?;
                let mut needed = gates_of(&key, field);
                needed.retain(|gate| gates.contains(gate));
                facts
                    .fields
                    .push(format!("{key}\t{row}\t{}", needed.join(",")));
                let list = merge_behaviour(field);
                facts.lists.extend(list.map(|row| format!("{key}\t{row}")));
            }
            let members = fields.iter().map(|(_, field)| *field);
            let union = union(&declaration.markers, members);
            facts
                .unions
                .extend(union.map(|row| format!("{definition}\t{row}")));
        }
    }
    Ok(facts)
}

/// The fields of a struct in JSON, each with the import path of its package; none for other types.
fn json_fields<'a>(
    source: &'a Source,
    package: &'a str,
    name: &str,
) -> Result<Vec<(&'a str, &'a StructField)>> {
    let mut all = Vec::new();
    match &source.declaration(package, name)?.body {
        Body::Defined(Type::Named(package, name)) if source.packages.contains_key(package) => {
            return json_fields(source, package, name);
        }
        Body::Defined(_) => {}
        Body::Struct(fields) => {
            for field in fields {
                match (&field.ty, field.json_name()) {
                    (_, "-") => {}
                    (Type::Named(package, name), "") => {
                        all.extend(json_fields(source, package, name)?);
                    }
                    _ => all.push((package, field)),
                }
            }
        }
    }
    Ok(all)
}

/// The JSON of a type's zero value, and whether `omitempty` omits it.
fn zero(source: &Source, ty: &Type) -> Result<(&'static str, bool)> {
    Ok(match ty {
        Type::Pointer(_) | Type::Slice(_) | Type::Map(_) => ("null", true),
        Type::Builtin(name) if name == "string" => ("\"\"", true),
        Type::Builtin(name) if name == "bool" => ("false", true),
        Type::Builtin(_) => ("0", true),
        Type::Named(package, name) => match SELF_ENCODING.iter().find(|(n, _)| n == name) {
            Some((_, json)) => (json, false),
            None => match &source.declaration(package, name)?.body {
                Body::Struct(_) => ("{}", false),
                Body::Defined(inner) => zero(source, inner)?,
            },
        },
    })
}

/// The columns `omit`, `empty`, `required`, `default` and `enum`.
fn describe(source: &Source, package: &str, field: &StructField) -> Result<String> {
    let has_option = |option| field.tag("json").split(',').any(|o| o == option);
    let has_marker = |name| field.markers.get(name).is_some();
    let omits_empty = has_option("omitempty");
    let (zero, can_be_omitted) = zero(source, &field.ty)?;
    let (omit, empty) = match field.ty {
        Type::Pointer(_) if omits_empty => ("p", ""),
        _ if omits_empty && can_be_omitted => ("v", ""),
        _ if has_option("omitzero") => ("p", ""),
        _ => ("a", zero),
    };
    let is_required = has_marker("required") || !omits_empty && !has_marker("optional");
    let default = match field.markers.get("default") {
        Some(default) => match default
            .strip_prefix("ref(")
            .and_then(|d| d.strip_suffix(')'))
        {
            Some(constant) => format!(
                "{:?}",
                source
                    .constant(package, constant)
                    .context(default.to_owned())?
            ),
            None => default.to_owned(),
        },
        None if zero == "{}" || can_be_omitted && !omits_empty && zero != "null" => zero.into(),
        None => String::new(),
    };
    let required = if is_required { "yes" } else { "" };
    let values = enum_values(source, &field.ty).join("|");
    Ok(format!("{omit}\t{empty}\t{required}\t{default}\t{values}"))
}

/// The feature gates that a field needs. `key` has its definition and its name.
fn gates_of<'a>(key: &str, field: &'a StructField) -> Vec<&'a str> {
    match CORRECTED_GATES.iter().find(|(k, _)| key.ends_with(k)) {
        Some((_, gate)) => vec![gate],
        None => Vec::from_iter(field.markers.all("featureGate").flat_map(|m| m.split(','))),
    }
}

/// The markers of a field's type.
fn type_markers<'a>(source: &'a Source, ty: &Type) -> Option<&'a Markers> {
    match ty {
        Type::Pointer(inner) => type_markers(source, inner),
        Type::Named(package, name) => Some(&source.declaration(package, name).ok()?.markers),
        _ => None,
    }
}

/// The values of an enum, or of the items of a list or map of such, in ascending order.
fn enum_values<'a>(source: &'a Source, ty: &Type) -> Vec<&'a str> {
    let is_enum = |m: &Markers| m.get("enum").or(m.get("k8s:enum")).is_some();
    match ty {
        Type::Pointer(inner) | Type::Slice(inner) | Type::Map(inner) => enum_values(source, inner),
        Type::Named(package, name) if type_markers(source, ty).is_some_and(is_enum) => {
            let mut values = source.values_of(package, name);
            values.sort_unstable();
            values
        }
        _ => Vec::new(),
    }
}

/// The columns of `list-facts.tsv`; `None` if all are empty.
fn merge_behaviour(field: &StructField) -> Option<String> {
    let markers = &field.markers;
    let map_type = markers.get("mapType").or(markers.get("structType"));
    let kind = match (markers.get("listType"), map_type) {
        (Some(list_type), _) => list_type.to_owned(),
        (None, Some(map_type)) => format!("map={map_type}"),
        (None, None) => String::new(),
    };
    let keys = Vec::from_iter(markers.all("listMapKey")).join(",");
    let [strategy, key] =
        ["patchStrategy", "patchMergeKey"].map(|name| markers.get(name).unwrap_or_default());
    let row = format!("{kind}\t{keys}\t{strategy}\t{key}");
    (!row.trim().is_empty()).then_some(row)
}

/// The discriminator and the members of a union, of which only one may be set.
fn union<'a>(markers: &Markers, fields: impl Iterator<Item = &'a StructField>) -> Option<String> {
    markers.get("union")?;
    let (discriminator, members): (Vec<_>, Vec<_>) =
        fields.partition(|field| field.markers.get("unionDiscriminator").is_some());
    let member =
        |field: &&StructField| Some(format!("{}={}", field.json_name(), field.go_name.as_ref()?));
    let mut members = Vec::from_iter(members.iter().filter_map(member));
    members.sort();
    let discriminator = discriminator.first().map_or("", |field| field.json_name());
    Some(format!("{discriminator}\t{}", members.join(",")))
}

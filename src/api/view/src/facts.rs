//! Upstream's structs and enums, from the tables in `facts/`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use proc_macro2::TokenStream;
use quote::ToTokens;

/// The rows of a table without their first column, by that column.
type Table = BTreeMap<&'static str, Vec<&'static str>>;

/// A row has the name and the type of a field. An inlined struct has no name.
static STRUCTS: LazyLock<Table> = LazyLock::new(|| table(include_str!("../facts/fields.tsv")));
/// A row is a constant.
static ENUMS: LazyLock<Table> = LazyLock::new(|| table(include_str!("../facts/enums.tsv")));

fn table(text: &'static str) -> Table {
    let mut table = Table::new();
    for line in text.lines().skip(1) {
        let (key, rest) = line.split_once('\t').expect("a row has columns");
        table.entry(key).or_default().push(rest);
    }
    table
}

/// The names and types of the fields of a struct, with those of the structs that it inlines.
fn fields(name: &str) -> Vec<(&'static str, &'static str)> {
    let mut out = Vec::new();
    for row in STRUCTS.get(name).into_iter().flatten() {
        match row.split_once('\t').expect("a field has a type") {
            ("", inlined) => out.extend(fields(inlined)),
            field => out.push(field),
        }
    }
    out
}

/// The error is a message for the author of the view.
pub(crate) fn check_struct(name: &str) -> Result<(), String> {
    if STRUCTS.contains_key(name) {
        return Ok(());
    }
    let hint = suggestion(name, STRUCTS.keys().copied());
    Err(format!("the model has no struct `{name}`{hint}"))
}

/// The types that a field has in those of the structs that have it. The error is a message for the
/// author of the view.
pub(crate) fn types_of_field(structs: &[String], name: &str) -> Result<Vec<&'static str>, String> {
    let all = Vec::from_iter(structs.iter().flat_map(|of| fields(of)));
    let found = all.iter().filter(|(field, _)| *field == name);
    let types = Vec::from_iter(found.map(|(_, ty)| *ty));
    if types.is_empty() {
        let hint = suggestion(name, all.iter().map(|(field, _)| *field));
        let structs = structs.join("` or `");
        return Err(format!("there is no field `{name}` in `{structs}`{hint}"));
    }
    Ok(types)
}

/// Names what has the most letters in common with `name` at its start and its end.
pub(crate) fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let is_same = |(a, b): &(u8, u8)| a.eq_ignore_ascii_case(b);
    let scored = known.map(|other| {
        let start = name.bytes().zip(other.bytes()).take_while(is_same);
        let end = name.bytes().rev().zip(other.bytes().rev());
        let common = start.count() + end.take_while(is_same).count();
        (common * 100 / name.len().max(other.len()), other)
    });
    match scored.max() {
        Some((50.., closest)) => format!("; did you mean `{closest}`?"),
        _ => String::new(),
    }
}

/// A type in code, as the tables write it.
pub(crate) fn name_of(ty: &impl ToTokens) -> String {
    ty.to_token_stream().to_string().replace(' ', "")
}

/// The `T` of `List<T>` or `Map<T>`, whichever `container` names.
pub(crate) fn element_type<'a>(ty: &'a str, container: &str) -> Option<&'a str> {
    let inner = ty.strip_prefix(container)?.strip_prefix('<')?;
    inner.strip_suffix('>')
}

/// Checks the struct or enum in a type. The compiler checks the other names.
pub(crate) fn check_type(ty: &str) -> Result<(), String> {
    match element_type(ty, "List").or_else(|| element_type(ty, "Map")) {
        Some(inner) => check_type(inner),
        None if ty.contains("::") && !ENUMS.contains_key(ty) => check_struct(ty),
        None => Ok(()),
    }
}

pub(crate) fn has_constant(ty: &str, text: &str) -> bool {
    ENUMS.get(ty).is_some_and(|all| all.contains(&text))
}

/// The Rust type for a type of the table, such as `List<core_v1::Volume>`.
pub(crate) fn rust_type(ty: &str) -> TokenStream {
    fn code(ty: &str) -> String {
        match ty.strip_suffix('>').and_then(|ty| ty.split_once('<')) {
            Some((outer, inner)) => format!("{}<{}>", code(outer), code(inner)),
            None if matches!(ty, "str" | "i64" | "bool") => ty.to_owned(),
            None if ty.contains("::") || ty == "Quantity" => format!("::kontiki_api::{ty}"),
            None => format!("::kontiki_api::view_of::{ty}"),
        }
    }
    tokens(&code(ty))
}

pub(crate) fn tokens(code: &str) -> TokenStream {
    code.parse().expect("the generated code is valid")
}

/// `kubernetes.io/tls` becomes `KubernetesIoTls`.
fn variant_name(value: &str) -> String {
    let capitalized = |word: &str| word[..1].to_uppercase() + &word[1..];
    let words = value.split(|c: char| !c.is_alphanumeric());
    match value {
        "" => "Empty".into(),
        "*" => "Wildcard".into(),
        _ if value.ends_with('-') => variant_name(value.trim_end_matches('-')) + "Prefix",
        _ => words.filter(|w| !w.is_empty()).map(capitalized).collect(),
    }
}

/// The code of a module for each API group.
pub(crate) fn modules() -> String {
    let split = |name: &'static str| name.split_once("::").expect("a name has its module");
    let mut modules = BTreeMap::<&str, String>::new();
    for (module, name) in STRUCTS.keys().copied().map(split) {
        let _ = write!(modules.entry(module).or_default(), "pub enum {name} {{}}");
    }
    for (full_name, values) in &*ENUMS {
        let (module, name) = split(full_name);
        let variants = values.iter().map(|v| format!("{} {v:?}", variant_name(v)));
        let variants = Vec::from_iter(variants).join(", ");
        let out = modules.entry(module).or_default();
        let _ = write!(out, "enumeration!({name} {{ {variants} }});");
        let _ = write!(out, "impl ::kontiki_api::ViewOf<{name}> for {name} {{}}");
    }
    let allowed = "missing_docs, clippy::upper_case_acronyms, clippy::enum_variant_names";
    let module = |(name, items)| format!("#[allow({allowed})] pub mod {name} {{ {items} }}");
    modules.into_iter().map(module).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_in_inlined_structs_and_in_any_of_several() {
        let structs = ["core_v1::Container", "core_v1::EphemeralContainer"].map(String::from);
        assert_eq!(types_of_field(&structs, "tty"), Ok(vec!["bool", "bool"]));
        let of_one = types_of_field(&structs, "targetContainerName");
        assert_eq!(of_one, Ok(vec!["str"]));
    }

    #[test]
    fn a_misspelt_name_is_refused_with_the_closest_one() {
        let error = |name| types_of_field(&["core_v1::PodStatus".into()], name).unwrap_err();
        assert_eq!(
            error("podIp"),
            "there is no field `podIp` in `core_v1::PodStatus`; did you mean `podIP`?"
        );
        assert!(error("conditons").ends_with("did you mean `conditions`?"));
        assert!(error("xyz").ends_with("in `core_v1::PodStatus`"));
        let error = check_struct("core_v1::PodSpek").unwrap_err();
        assert!(error.ends_with("did you mean `core_v1::PodSpec`?"));
    }
}

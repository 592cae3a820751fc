//! `cargo xtask upstream PATH`: rewrites the tables of API facts from a source tree of Kubernetes,
//! and prints what is new, changed and gone.

mod columns;
mod definitions;
mod feature_gates;
mod go;
mod model;
mod protobuf;
mod schema;
mod source;
mod versions;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};

use source::Source;
use versions::ServedMinors;

const RESOURCES: &str = "src/api/api/resources.tsv";
const FEATURE_GATES: &str = "src/api/api/feature-gates.tsv";
const GO_FIELDS: &str = "src/api/schema/facts/go-fields.tsv";
const DEFINITIONS: &str = "src/api/schema/facts/definitions.tsv";
const LIST_FACTS: &str = "src/api/schema/facts/list-facts.tsv";
const COLUMNS: &str = "src/api/registry/columns.tsv";

pub(crate) fn run(tree: &str) -> Result<()> {
    let source = Source::read(Path::new(tree))?;
    let [fields, enums] = model::tables(&source)?;
    let definitions = definitions::table(&source)?;
    let protobuf = protobuf::table(&source)?;
    let columns = columns::table(&source)?;
    let served = ServedMinors::read()?;
    let gates = feature_gates::updated_page(&source.root, served.newest())?;
    let gate_rows = served.gate_rows(&feature_gates::of_page(&gates.1), &read(FEATURE_GATES)?);
    let schema = schema::tables(&source, &served.gates_not_always_on(&gate_rows))?;
    for (path, rows, columns) in [
        (DEFINITIONS, &definitions, usize::MAX),
        // Without the gates, which have a table of their own for all versions.
        (GO_FIELDS, &schema.fields, 7),
        (LIST_FACTS, &schema.lists, usize::MAX),
        (COLUMNS, &columns, usize::MAX),
    ] {
        let earlier_path = path.replace(".tsv", ".earlier.tsv");
        let earlier = served.earlier_rows(rows, columns, &read(path)?, &read(&earlier_path)?);
        std::fs::write(&earlier_path, earlier).context(earlier_path)?;
    }
    write_table(FEATURE_GATES, "gate on_in_minors", 1, &gate_rows)?;
    write_table(
        RESOURCES,
        "group version resource subresource kind namespaced verbs since",
        4,
        &served.with_since(&resources(&source), &read(RESOURCES)?, 4),
    )?;
    write_table(
        "src/api/view/facts/fields.tsv",
        "struct field type",
        2,
        &fields,
    )?;
    write_table("src/api/view/facts/enums.tsv", "enum value", 2, &enums)?;
    write_table(
        DEFINITIONS,
        "definition property type description",
        2,
        &definitions,
    )?;
    write_table(
        GO_FIELDS,
        "definition property omit empty required default enum gates since",
        2,
        &served.with_since(&schema.fields, &read(GO_FIELDS)?, 2),
    )?;
    write_table(
        LIST_FACTS,
        "definition property list_or_map_type list_map_keys patch_strategy patch_merge_key",
        2,
        &schema.lists,
    )?;
    write_table(
        "src/api/schema/facts/unions.tsv",
        "definition discriminator fields",
        1,
        &schema.unions,
    )?;
    write_table(
        "src/api/schema/facts/protobuf-fields.tsv",
        "message field number label type",
        2,
        &protobuf,
    )?;
    write_table(
        COLUMNS,
        "kind name type format priority description",
        2,
        &columns,
    )?;
    replace(feature_gates::PAGE, &gates.0, &gates.1, ('|', 2))
}

fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

/// Writes a TSV file of the repository. So many `key_columns` identify a row.
fn write_table(
    path: &'static str,
    header: &str,
    key_columns: usize,
    rows: &[String],
) -> Result<()> {
    let old = read(path)?;
    let new = format!("{}\n{}\n", header.replace(' ', "\t"), rows.join("\n"));
    replace(path, &old, &new, ('\t', key_columns))
}

/// Writes a file, and prints how its rows have changed.
fn replace(path: &str, old: &str, new: &str, key: (char, usize)) -> Result<()> {
    let changes = changes(old, new, key);
    if !changes.is_empty() {
        println!("{path}\n  {}", changes.join("\n  ").replace('\t', " "));
    }
    std::fs::write(path, new).with_context(|| format!("cannot write {path}"))
}

/// A row is known by so many columns between separators.
fn changes(old: &str, new: &str, (separator, columns): (char, usize)) -> Vec<String> {
    let key = |row| Vec::from_iter(str::split(row, separator).take(columns));
    let [old, new] = [old, new].map(|text| BTreeMap::from_iter(text.lines().map(|r| (key(r), r))));
    let present = new.iter().filter_map(|(key, row)| match old.get(key) {
        None => Some(format!("new      {row}")),
        Some(before) if before != row => Some(format!("changed  {row}\n    from   {before}")),
        Some(_) => None,
    });
    let gone = old.iter().filter(|(key, _)| !new.contains_key(*key));
    present
        .chain(gone.map(|(_, row)| format!("gone     {row}")))
        .collect()
}

/// The rows of `resources.tsv`.
fn resources(source: &Source) -> Vec<String> {
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let mut rows = Vec::new();
    for document in &source.discovery {
        let group_version = text(&document["groupVersion"]);
        let (group, version) = group_version
            .split_once('/')
            .unwrap_or(("", &group_version));
        for resource in document["resources"].as_array().into_iter().flatten() {
            let name = text(&resource["name"]);
            let (plural, subresource) = name.split_once('/').unwrap_or((&name, ""));
            let verbs = resource["verbs"].as_array().into_iter().flatten().map(text);
            let (mut kind, mut verbs) = (text(&resource["kind"]), Vec::from_iter(verbs).join(","));
            if kind.ends_with("Options") {
                verbs = "connect".into();
            }
            if !subresource.is_empty() {
                let own = |key, default| resource[key].as_str().unwrap_or(default);
                kind = format!("{}/{}/{kind}", own("group", group), own("version", version));
            }
            let namespaced = &resource["namespaced"];
            rows.push(format!(
                "{group}\t{version}\t{plural}\t{subresource}\t{kind}\t{namespaced}\t{verbs}"
            ));
        }
    }
    rows.sort();
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_new_changed_or_gone() {
        let found = changes("a,1\nb,1\nc,1", "a,1\nb,2\nd,1", (',', 1));
        let expected = [
            "changed  b,2\n    from   b,1",
            "new      d,1",
            "gone     c,1",
        ];
        assert_eq!(found, expected);
    }
}

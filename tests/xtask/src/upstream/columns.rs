//! The columns of the tables that `kubectl get` prints, from upstream's printers.

use std::path::Path;

use anyhow::{Context, Result};

use super::source::{META, Source};

/// The files with definitions of columns. Those of the first name their kinds, and those of the
/// last are for all other kinds.
const FILES: [(&str, Option<&str>); 3] = [
    ("pkg/printers/internalversion/printers.go", None),
    (
        "staging/src/k8s.io/kube-aggregator/pkg/registry/apiservice/etcd/etcd.go",
        Some("APIService"),
    ),
    (
        "staging/src/k8s.io/apiserver/pkg/registry/rest/table.go",
        Some(""),
    ),
];

/// The rows of `columns.tsv`.
pub(super) fn table(source: &Source) -> Result<Vec<String>> {
    let mut rows = Vec::new();
    for (file, kind_of_file) in FILES {
        let text = read(&source.root.join(file))?;
        let mut columns = Vec::new();
        for line in text.lines().map(str::trim) {
            if line.starts_with("{Name: ") {
                columns.push(column(source, &text, line).with_context(|| line.to_owned())?);
            }
            let kind = kind_of_file.or_else(|| {
                let (_, printer) = between(line, "TableHandler(", ")")?.split_once(", ")?;
                let (_, kind) =
                    between(&text, &format!("func {printer}("), ",")?.split_once('.')?;
                Some(kind.trim_end_matches("List"))
            });
            if let Some(kind) = kind {
                rows.extend(columns.drain(..).map(|column| format!("{kind}\t{column}")));
            }
        }
    }
    // Its storage does not use them.
    rows.retain(|row| !row.starts_with("CSIStorageCapacity\t"));
    Ok(rows)
}

fn column(source: &Source, file: &str, line: &str) -> Result<String> {
    let field = |name| between(line, name, ",").unwrap_or("").trim_matches('"');
    let [name, ty, format, priority] = ["Name: ", "Type: ", "Format: ", "Priority: "].map(field);
    let (_, expression) = line.split_once("Description: ").unwrap_or(("", "\"\""));
    let description = match between(expression, "[\"", "\"]") {
        Some(field) => field_description(source, file, expression, field)?,
        None => expression.trim_end_matches("},").to_owned(),
    };
    Ok(format!(
        "{name}\t{ty}\t{format}\t{priority:0>1}\t{description}"
    ))
}

/// The value of `package.Type{}.SwaggerDoc()["field"]`, in quotes.
fn field_description(source: &Source, file: &str, expression: &str, field: &str) -> Result<String> {
    let expression = expression.replace("Event{}.InvolvedObject", "ObjectReference{}");
    let named = expression.split_once("{}").and_then(|(ty, _)| {
        let (alias, ty) = ty.split_once('.')?;
        Some((between(file, &format!("\t{alias} \""), "\"")?, ty))
    });
    let (package, ty) = named.unwrap_or((META, "ObjectMeta"));
    let docs = read(
        &source
            .dir_of(package)
            .join("types_swagger_doc_generated.go"),
    )?;
    let fields = between(&docs, &format!("var map_{ty} = "), "\n}").context("unknown type")?;
    let key = format!("\t\"{field}\":");
    let found = fields.lines().find_map(|line| line.strip_prefix(&key));
    Ok(found
        .unwrap_or("\"\"")
        .trim()
        .trim_end_matches(',')
        .to_owned())
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| path.display().to_string())
}

//! The table of protobuf fields, from the files `generated.proto`.

use anyhow::{Context, Result};

use super::source::{Source, VERSION};

/// The packages with messages that API types refer to, and no API types of their own.
const HELPER_PACKAGES: [&str; 3] = [
    "k8s.io/apimachinery/pkg/api/resource",
    "k8s.io/apimachinery/pkg/runtime",
    "k8s.io/apimachinery/pkg/util/intstr",
];

pub(super) fn table(source: &Source) -> Result<Vec<String>> {
    let served = source
        .packages
        .keys()
        .filter(|path| source.is_served(path) && *path != VERSION);
    let mut rows = Vec::new();
    for package in served.map(String::as_str).chain(HELPER_PACKAGES) {
        let path = source.dir_of(package).join("generated.proto");
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        rows.extend(fields(&text));
    }
    Ok(rows)
}

fn fields(text: &str) -> Vec<String> {
    let (mut package, mut message, mut rows) = ("", "", Vec::new());
    for line in text.lines() {
        let words = Vec::from_iter(line.trim_end_matches(';').split_whitespace());
        let (label, ty, name, number) = match words[..] {
            ["package", name] => {
                package = name;
                continue;
            }
            ["message", name, "{"] => {
                message = name;
                continue;
            }
            [label @ ("optional" | "repeated"), ty, name, "=", n] => (label, ty.into(), name, n),
            [key, value, name, "=", n] if key.starts_with("map<") => {
                ("", format!("{key} {value}"), name, n)
            }
            _ => continue,
        };
        let ty = ty.trim_start_matches('.');
        rows.push(format!(
            "{package}.{message}\t{name}\t{number}\t{label}\t{ty}"
        ));
    }
    rows
}

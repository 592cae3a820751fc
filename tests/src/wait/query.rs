//! Parses the arguments of `kubectl get`, and renders its JSONPath templates.

use anyhow::{Result, ensure};
use kontiki_apiextensions::JsonPath;
use kontiki_client::percent_encode;
use kontiki_json::Value;

/// A `kubectl get` of one object or of lists.
pub(super) struct Query<'a> {
    pub namespace: &'a str,
    /// Names of resources, separated by commas.
    pub resources: &'a str,
    pub name: Option<&'a str>,
    labels: &'a str,
    fields: &'a str,
    pub ignores_not_found: bool,
    pub format: Format,
}

pub(super) enum Format {
    Names,
    Template(Template),
    /// Only kubectl prints it.
    Other,
}

impl<'a> Query<'a> {
    /// `None` for other commands, and for options that are not known here.
    pub(super) fn parse(args: &[&'a str]) -> Option<Query<'a>> {
        let (mut namespace, mut labels, mut fields, mut output) = ("default", "", "", "");
        let mut ignores_not_found = false;
        let mut words = Vec::new();
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            let (flag, value) = arg.split_once('=').unzip();
            let mut value = || value.or_else(|| args.next());
            match flag.unwrap_or(arg) {
                "-n" | "--namespace" => namespace = value()?,
                "-l" | "--selector" => labels = value()?,
                "--field-selector" => fields = value()?,
                "-o" | "--output" => output = value()?,
                _ if arg == "--ignore-not-found" => ignores_not_found = true,
                _ if arg == "--show-labels" => {}
                _ if arg.starts_with('-') => return None,
                _ => words.push(arg),
            }
        }
        let (resources, name) = match words[..] {
            ["get", word] => word
                .split_once('/')
                .map_or((word, None), |(r, n)| (r, Some(n))),
            ["get", resource, name] if !name.contains('/') => (resource, Some(name)),
            _ => return None,
        };
        let format = match output.strip_prefix("jsonpath=").and_then(Template::parse) {
            Some(template) => Format::Template(template),
            None if output == "name" => Format::Names,
            None => Format::Other,
        };
        (resources != "all").then_some(Query {
            namespace,
            resources,
            name,
            labels,
            fields,
            ignores_not_found,
            format,
        })
    }

    /// The query string of its lists and watches.
    pub(super) fn selectors(&self) -> String {
        let by_name = self.name.map(|name| format!("metadata.name={name}"));
        let fields = percent_encode(by_name.as_deref().unwrap_or(self.fields));
        let labels = percent_encode(self.labels);
        format!("labelSelector={labels}&fieldSelector={fields}")
    }
}

/// Text with paths in braces, such as `{.status.phase} {.spec.nodeName}`.
pub(super) struct Template(Vec<Part>);

enum Part {
    Text(String),
    /// A path, and the paths of the lists that it indexes with `[0]`.
    Path(JsonPath, Vec<JsonPath>),
}

impl Template {
    /// `None` if it has `range`, `..`, a union or anything else beyond one plain path in braces.
    fn parse(text: &str) -> Option<Template> {
        let mut pieces = text.split('{');
        let mut parts = vec![Part::Text(pieces.next()?.to_owned())];
        for piece in pieces {
            let (path, text) = piece.split_once('}')?;
            if !path.starts_with('.') || path.contains([',', ' ']) {
                return None;
            }
            let lists = path.match_indices("[0]");
            let lists = lists.map(|(at, _)| JsonPath::parse(&path[..at]).ok());
            let lists = lists.collect::<Option<_>>()?;
            parts.push(Part::Path(JsonPath::parse(path).ok()?, lists));
            parts.push(Part::Text(text.to_owned()));
        }
        Some(Template(parts))
    }

    /// As in kubectl, a missing field prints nothing, and the first item of an empty list is an
    /// error.
    pub(super) fn render(&self, object: &Value) -> Result<String> {
        let print = |v: &Value| v.as_str().map_or_else(|| v.to_string(), str::to_owned);
        let mut output = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => output += text,
                Part::Path(path, lists) => {
                    let mut lists = lists.iter().flat_map(|list| list.find(object));
                    let is_empty = |list: &Value| list.as_array().is_some_and(Vec::is_empty);
                    ensure!(!lists.any(is_empty), "array index out of bounds");
                    output += &Vec::from_iter(path.find(object).into_iter().map(print)).join(" ");
                }
            }
        }
        Ok(output)
    }
}

//! Resolves field paths such as `.spec.color` and `.spec['some.name']` in a CRD's schema
//! (upstream's `cel.ValidFieldPath`). No I/O.

use super::node::SchemaNode;

const NO_FIELD: &str = "does not refer to a valid field";
const UNEXPECTED_END: &str = "unexpected end of JSON path";

/// A field that a path refers to.
#[derive(Debug)]
pub(super) struct ResolvedField<'a> {
    /// The names from the root to the field.
    pub(super) names: Vec<String>,
    /// The field's schema.
    pub(super) schema: SchemaNode<'a>,
}

/// The notations that a path may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathNotation {
    /// Only `.name`.
    Dots,
    /// `.name` and `['name']`.
    DotsAndBrackets,
}

/// Finds the field that `path` names in `schema`.
pub(super) fn resolve<'a>(
    path: &str,
    schema: SchemaNode<'a>,
    notation: PathNotation,
) -> Result<ResolvedField<'a>, String> {
    let mut found = ResolvedField {
        names: Vec::new(),
        schema,
    };
    let mut rest = path;
    while !rest.is_empty() {
        let name = match next_token(&mut rest) {
            "." if rest.is_empty() => return Err(UNEXPECTED_END.to_owned()),
            "." => next_token(&mut rest).to_owned(),
            "[" if notation == PathNotation::Dots => {
                return Err("array notation is not allowed".to_owned());
            }
            "[" => parse_bracketed_name(&mut rest)?,
            other => return Err(format!("expected [ or . but got: {other}")),
        };
        found.schema = child_schema(found.schema, &name).ok_or(NO_FIELD)?;
        found.names.push(name);
    }
    Ok(found)
}

/// The schema of a property, or else the schema of a map's values.
fn child_schema<'a>(schema: SchemaNode<'a>, name: &str) -> Option<SchemaNode<'a>> {
    if schema.has_non_default("properties") {
        schema.property(name)
    } else {
        schema.object_field("additionalProperties")
    }
}

/// Reads `'name']`.
fn parse_bracketed_name(rest: &mut &str) -> Result<String, String> {
    if rest.is_empty() {
        return Err(UNEXPECTED_END.to_owned());
    }
    let token = next_token(rest);
    let quoted = token.strip_prefix('\'').and_then(|t| t.strip_suffix('\''));
    let Some(quoted) = quoted else {
        return Err(format!("expected single quoted string but got {token}"));
    };
    if rest.is_empty() {
        return Err(UNEXPECTED_END.to_owned());
    }
    match next_token(rest) {
        "]" => Ok(quoted.replace("\\'", "'").replace("\\\\", "\\")),
        other => Err(format!("expected ] but got {other}")),
    }
}

/// A dot, a bracket, a string in single quotes, or the text up to the next dot or bracket.
fn next_token<'a>(rest: &mut &'a str) -> &'a str {
    let bytes = rest.as_bytes();
    let end = match bytes.first() {
        Some(b'.' | b'[' | b']') => 1,
        Some(b'\'') => {
            let closing = (1..bytes.len()).find(|i| bytes[*i] == b'\'' && bytes[i - 1] != b'\\');
            closing.map_or(bytes.len(), |i| i + 1)
        }
        _ => {
            let delimiter = |b: &u8| matches!(b, b'.' | b'[' | b']');
            bytes.iter().position(delimiter).unwrap_or(bytes.len())
        }
    };
    let (token, after) = rest.split_at(end);
    *rest = after;
    token
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn paths_are_followed() {
        let schema = json!({"properties": {"spec": {"properties": {
            "a.b": {"type": "string"}, "m": {"additionalProperties": {"type": "integer"}}}}}});
        let find = |path: &str, notation| {
            resolve(path, SchemaNode(&schema), notation)
                .map(|f| (f.names.join("/"), f.schema.text("type").to_owned()))
        };
        let found = |names: &str, kind: &str| Ok((names.to_owned(), kind.to_owned()));
        assert_eq!(
            find(".spec['a.b']", PathNotation::DotsAndBrackets),
            found("spec/a.b", "string")
        );
        assert_eq!(
            find(".spec.m.x", PathNotation::DotsAndBrackets),
            found("spec/m/x", "integer")
        );
        for (path, why) in [
            ("spec", "expected [ or . but got: spec"),
            (".spec['a.b']", "array notation is not allowed"),
            (".spec.", UNEXPECTED_END),
            (".nothing", NO_FIELD),
            (".spec.m.x.y", NO_FIELD),
            (".", UNEXPECTED_END),
        ] {
            assert_eq!(
                find(path, PathNotation::Dots),
                Err(why.to_owned()),
                "{path}"
            );
        }
        assert_eq!(
            find(".spec['x", PathNotation::DotsAndBrackets).unwrap_err(),
            "expected single quoted string but got 'x"
        );
        assert_eq!(
            find(".spec['é", PathNotation::DotsAndBrackets).unwrap_err(),
            "expected single quoted string but got 'é"
        );
        assert_eq!(
            find(".spec['", PathNotation::DotsAndBrackets).unwrap_err(),
            "expected single quoted string but got '"
        );
    }
}

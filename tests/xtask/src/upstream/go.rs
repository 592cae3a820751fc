//! Reads the declarations of a Go package of API types. The source has to be formatted by gofmt.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::{Context, Result};

/// The comments of the form `+name=value` above a declaration.
#[derive(Clone, Default)]
pub(super) struct Markers(Vec<(String, String)>);

impl Markers {
    /// The values of a marker, in their order.
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let named = self.0.iter().filter(move |(n, _)| n == name);
        named.map(|(_, value)| value.as_str())
    }

    pub(super) fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next()
    }
}

/// A type expression.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Type {
    /// A type of the language, such as `int32`.
    Builtin(String),
    /// The import path and the name of a declared type.
    Named(String, String),
    Pointer(Box<Type>),
    Slice(Box<Type>),
    /// A map with text as keys.
    Map(Box<Type>),
}

pub(super) struct StructField {
    /// `None` for an embedded struct.
    pub(super) go_name: Option<String>,
    pub(super) ty: Type,
    tags: String,
    pub(super) markers: Markers,
}

impl StructField {
    /// The value of a struct tag, or empty.
    pub(super) fn tag(&self, name: &str) -> &str {
        let rest = self.tags.split_once(&format!("{name}:\""));
        rest.and_then(|(_, rest)| rest.split('"').next())
            .unwrap_or_default()
    }

    /// The name in JSON. It is empty if the fields of an embedded struct are inlined.
    pub(super) fn json_name(&self) -> &str {
        self.tag("json").split(',').next().unwrap_or_default()
    }
}

pub(super) enum Body {
    Struct(Vec<StructField>),
    /// Another name for a type, as in `type Protocol string`.
    Defined(Type),
}

pub(super) struct Declaration {
    pub(super) body: Body,
    pub(super) markers: Markers,
}

/// A constant with a declared type.
pub(super) struct Constant {
    pub(super) name: String,
    pub(super) ty: String,
    /// The expression: text in quotes, or the name of another constant.
    pub(super) value: String,
}

#[derive(Default)]
pub(super) struct Package {
    pub(super) types: BTreeMap<String, Declaration>,
    pub(super) constants: Vec<Constant>,
}

impl Package {
    /// Reads the files in `dir` that are neither tests nor generated.
    pub(super) fn read(dir: &Path, import_path: &str) -> Result<Package> {
        let entries = std::fs::read_dir(dir).with_context(|| format!("{}", dir.display()))?;
        let mut files = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
        files.sort();
        let mut package = Package::default();
        for file in files {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            if name.ends_with(".go") && !name.ends_with("_test.go") && !name.contains("generated") {
                package.add_file(&std::fs::read_to_string(&file)?, import_path);
            }
        }
        Ok(package)
    }

    fn add_file(&mut self, text: &str, import_path: &str) {
        let mut imports = HashMap::from([("", import_path)]);
        let mut markers = Markers::default();
        let mut open_struct: Option<&str> = None;
        let mut is_in_imports = false;
        for line in text.lines() {
            let code = line.trim();
            if let Some(comment) = code.strip_prefix("//") {
                if let Some(marker) = comment.trim().strip_prefix('+') {
                    let (name, value) = marker.split_once('=').unwrap_or((marker, ""));
                    markers.0.push((name.into(), value.into()));
                }
                continue;
            }
            if code.is_empty() {
                continue;
            }
            let markers = std::mem::take(&mut markers);
            let (before_tags, tags) = code.split_once('`').unwrap_or((code, ""));
            let before_comment = before_tags.split(" //").next().unwrap_or_default();
            let words = Vec::from_iter(before_comment.split_whitespace());
            let parse = |text: &str| parse_type(text, &imports);
            match (open_struct, words.as_slice()) {
                (Some(_), _) if line == "}" => open_struct = None,
                (Some(name), [names @ .., ty]) if tags.contains("json:") => {
                    if let Some(Body::Struct(fields)) =
                        self.types.get_mut(name).map(|d| &mut d.body)
                    {
                        fields.push(StructField {
                            go_name: names.first().map(|name| (*name).into()),
                            ty: parse(ty),
                            tags: tags.into(),
                            markers,
                        });
                    }
                }
                (Some(_), _) => {}
                (_, ["import", "("]) => is_in_imports = true,
                (_, [")"]) => is_in_imports = false,
                (_, [alias @ .., path]) if is_in_imports || alias.first() == Some(&"import") => {
                    let path = path.trim_matches('"');
                    let alias = alias.last().copied().filter(|word| *word != "import");
                    imports.insert(alias.or(path.rsplit('/').next()).unwrap_or(path), path);
                }
                (_, ["type", name, rest @ ..]) if line.starts_with("type") => {
                    let body = match rest {
                        ["struct", "{"] => {
                            open_struct = Some(name);
                            Body::Struct(Vec::new())
                        }
                        ["struct{}"] => Body::Struct(Vec::new()),
                        [ty] | ["=", ty] => Body::Defined(parse(ty)),
                        _ => continue,
                    };
                    self.types
                        .insert((*name).into(), Declaration { body, markers });
                }
                (_, ["const", name, ..] | [name, ..]) => {
                    self.constants.extend(parse_constant(name, before_comment));
                }
                _ => {}
            }
        }
    }
}

/// Reads `A Type = "a"`, `A = Type("a")` and `A = Type(package.B)`.
fn parse_constant(name: &str, line: &str) -> Option<Constant> {
    let (left, right) = line.split_once(" = ")?;
    let (ty, value) = match right.trim().strip_suffix(')') {
        Some(call) => call.split_once('(')?,
        None => (left.split_whitespace().last()?, right.trim()),
    };
    (ty != name).then(|| Constant {
        name: name.into(),
        ty: ty.into(),
        value: value.into(),
    })
}

/// `imports` has the import path for each alias, and the package's own for the empty one.
fn parse_type(text: &str, imports: &HashMap<&str, &str>) -> Type {
    let inner = |rest: &str| Box::new(parse_type(rest, imports));
    if let Some(rest) = text.strip_prefix('*') {
        Type::Pointer(inner(rest))
    } else if let Some(rest) = text.strip_prefix("[]") {
        Type::Slice(inner(rest))
    } else if let Some((_, rest)) = text.strip_prefix("map[").and_then(|t| t.split_once(']')) {
        Type::Map(inner(rest))
    } else {
        let (alias, name) = text.split_once('.').unwrap_or(("", text));
        match imports.get(alias) {
            Some(path) if name.starts_with(char::is_uppercase) => {
                Type::Named((*path).into(), name.into())
            }
            _ => Type::Builtin(text.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structs_markers_and_constants_are_read() {
        let mut package = Package::default();
        let source = r#"
import (
	metav1 "k8s.io/meta/v1"
)

// +enum
type Color string

const (
	Red Color = "dark red" // as a comment
	Blue = Color("Blue")
	Untyped = "x"
)

type Shape struct {
	metav1.TypeMeta `json:",inline"`
	// The colors.
	// +listType=set
	Colors []*Color `json:"colors,omitempty" patchStrategy:"merge"`
	hidden int
}
"#;
        package.add_file(source, "own");
        let values = Vec::from_iter(package.constants.iter().map(|c| c.value.as_str()));
        assert_eq!(values, [r#""dark red""#, r#""Blue""#]);
        assert_eq!(package.types["Color"].markers.get("enum"), Some(""));
        let Body::Struct(fields) = &package.types["Shape"].body else {
            panic!("no struct");
        };
        let [inlined, colors] = fields.as_slice() else {
            panic!("not two fields");
        };
        let named = |path: &str, name: &str| Type::Named(path.into(), name.into());
        assert_eq!(inlined.ty, named("k8s.io/meta/v1", "TypeMeta"));
        assert_eq!((inlined.json_name(), colors.json_name()), ("", "colors"));
        assert_eq!(colors.markers.get("listType"), Some("set"));
        assert_eq!(colors.tag("patchStrategy"), "merge");
        let item = Type::Pointer(Box::new(named("own", "Color")));
        assert_eq!(colors.ty, Type::Slice(Box::new(item)));
    }
}

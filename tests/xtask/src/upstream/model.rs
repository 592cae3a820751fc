//! The tables from which `kontiki-model` is generated.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use super::go::{Body, Type};
use super::source::{META, Source};

/// The types that have a JSON form of their own, by name, with their names in the model.
const SCALARS: [(&str, &str); 9] = [
    ("Quantity", "Quantity"),
    ("IntOrString", "IntOrString"),
    ("Time", "Time"),
    ("MicroTime", "Time"),
    ("Duration", "str"),
    ("RawExtension", "Json"),
    ("FieldsV1", "Json"),
    ("JSON", "Json"),
    // A schema is recursive, and has types of its own in `kontiki-schema`.
    ("JSONSchemaProps", "Json"),
];

/// The rows of `fields.tsv` and of `enums.tsv`, for the kinds of stable API versions.
pub(super) fn tables(source: &Source) -> Result<[Vec<String>; 2]> {
    let mut walk = Walk {
        source,
        seen: BTreeSet::new(),
        fields: Vec::new(),
        enums: Vec::new(),
    };
    for (path, package) in &source.packages {
        if path.contains("alpha") || path.contains("beta") {
            continue;
        }
        let is_kind = |body: &Body| {
            let type_meta = Type::Named(META.into(), "TypeMeta".into());
            matches!(body, Body::Struct(fields) if fields.iter().any(|f| f.ty == type_meta))
        };
        for (name, declaration) in &package.types {
            let is_list = name.ends_with("List") || name.ends_with("Options");
            if is_kind(&declaration.body) && !is_list && path != META {
                walk.name_of(&Type::Named(path.clone(), name.clone()))?;
            }
        }
    }
    // A stable sort keeps the fields of a type in their order.
    for rows in [&mut walk.fields, &mut walk.enums] {
        rows.sort_by_key(|row| row.split('\t').next().map(str::to_owned));
    }
    Ok([walk.fields, walk.enums])
}

struct Walk<'a> {
    source: &'a Source,
    seen: BTreeSet<String>,
    fields: Vec<String>,
    enums: Vec<String>,
}

impl Walk<'_> {
    /// The name of a type in the model. Adds the rows of the type, and of all that it refers to.
    fn name_of(&mut self, ty: &Type) -> Result<String> {
        let (package, name) = match ty {
            Type::Named(package, name) => (package, name),
            Type::Pointer(inner) => return self.name_of(inner),
            Type::Slice(item) if **item == Type::Builtin("byte".into()) => {
                return Ok("Bytes".into());
            }
            Type::Slice(item) => return Ok(format!("List<{}>", self.name_of(item)?)),
            Type::Map(item) => return Ok(format!("Map<{}>", self.name_of(item)?)),
            Type::Builtin(name) => {
                return Ok(match name.as_str() {
                    "string" => "str".into(),
                    "bool" => "bool".into(),
                    "int32" | "int64" => "i64".into(),
                    other => bail!("the model has no type for Go's {other}"),
                });
            }
        };
        if let Some((_, scalar)) = SCALARS.iter().find(|(go, _)| go == name) {
            return Ok((*scalar).into());
        }
        let source = self.source;
        let module = Vec::from_iter(package.rsplit('/').take(2));
        let own = format!("{}_{}::{name}", module[1], module[0]);
        let is_new = self.seen.insert(own.clone());
        match &source.declaration(package, name)?.body {
            Body::Defined(inner) => {
                let values = source.values_of(package, name);
                if values.is_empty() {
                    return self.name_of(inner);
                }
                if is_new {
                    self.enums
                        .extend(values.iter().map(|value| format!("{own}\t{value}")));
                }
            }
            Body::Struct(_) if !is_new => {}
            // A row without a field declares a struct that has none.
            Body::Struct(fields) if fields.is_empty() => self.fields.push(format!("{own}\t\t")),
            Body::Struct(fields) => {
                for field in fields.iter().filter(|f| f.json_name() != "-") {
                    let ty = self.name_of(&field.ty)?;
                    self.fields
                        .push(format!("{own}\t{}\t{ty}", field.json_name()));
                }
            }
        }
        Ok(own)
    }
}

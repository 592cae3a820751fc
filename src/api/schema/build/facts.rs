//! Parses the TSV files under `facts/` at build time. A *fact* is one row: a detail of the upstream
//! API. `cargo xtask upstream` writes them.

use std::collections::HashMap;

/// A row of `list-facts.tsv`: the merge behaviour of a property or, if the property column is
/// empty, of a definition.
#[derive(Clone, Default)]
pub(crate) struct ListFact {
    pub(crate) list_type: String,
    pub(crate) map_keys: String,
    pub(crate) patch_strategy: String,
    pub(crate) merge_key: String,
}

/// A row of `go-fields.tsv`: what follows from the Go type and the markers of a property.
pub(crate) struct GoFact {
    /// How Go encodes the empty field: `a` always writes it, `v` omits the zero value, and `p` (a
    /// pointer) omits only null.
    pub(crate) omit: String,
    /// The JSON that `a` writes.
    pub(crate) empty: String,
    pub(crate) is_required: bool,
    pub(crate) default: String,
    pub(crate) enum_values: String,
    /// The feature gates that it needs and that some served version has off, between commas; `-` if
    /// the newest version has removed it.
    pub(crate) gates: String,
    /// The minor number of the first version that has it, or empty if all served ones do.
    pub(crate) since: String,
}

pub(crate) struct Facts {
    pub(crate) lists: HashMap<(String, String), ListFact>,
    pub(crate) go_field_facts: HashMap<(String, String), GoFact>,
    /// The union of each definition that has one (fields of which only one may be set), as
    /// `DISCRIMINATOR;FIELDS`.
    pub(crate) unions: HashMap<String, String>,
    /// The index of a field in its Go struct, by message and lower-case field name.
    pub(crate) field_order: HashMap<(String, String), usize>,
}

/// The columns of each row below the header.
pub(crate) fn rows(path: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("cannot read {path}: {e}"));
    text.lines()
        .skip(1)
        .map(|l| l.split('\t').map(str::to_owned).collect())
        .collect()
}

/// One of the two served versions of Kubernetes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Earlier,
    Newest,
}

impl Version {
    /// The rows of a table, followed by those that replace them in this version.
    pub(crate) fn rows(self, table: &str) -> Vec<Vec<String>> {
        let mut all = rows(&format!("facts/{table}.tsv"));
        if self == Version::Earlier {
            all.extend(rows(&format!("facts/{table}.earlier.tsv")));
        }
        all
    }
}

impl Facts {
    pub(crate) fn load(version: Version) -> Facts {
        let lists = version.rows("list-facts").into_iter().map(|r| {
            let fact = ListFact {
                list_type: r[2].clone(),
                map_keys: r[3].clone(),
                patch_strategy: r[4].clone(),
                merge_key: r[5].clone(),
            };
            ((r[0].clone(), r[1].clone()), fact)
        });
        let mut go = HashMap::<_, GoFact>::new();
        for r in version.rows("go-fields") {
            let key = (r[0].clone(), r[1].clone());
            // A row of the earlier version ends before these columns.
            let (gates, since) = match (&r[7..], go.remove(&key)) {
                ([gates, since], _) => (gates.clone(), since.clone()),
                (_, Some(newest)) => (newest.gates, newest.since),
                (_, None) => ("-".into(), String::new()),
            };
            let fact = GoFact {
                omit: r[2].clone(),
                empty: r[3].clone(),
                is_required: !r[4].is_empty(),
                default: r[5].clone(),
                enum_values: r[6].clone(),
                gates,
                since,
            };
            go.insert(key, fact);
        }
        let unions = rows("facts/unions.tsv")
            .into_iter()
            .map(|r| (r[0].clone(), format!("{};{}", r[1], r[2])));
        let order = rows("facts/protobuf-fields.tsv")
            .into_iter()
            .enumerate()
            .map(|(i, r)| ((r[0].clone(), r[1].to_lowercase()), i));
        Facts {
            lists: lists.collect(),
            go_field_facts: go,
            unions: unions.collect(),
            field_order: order.collect(),
        }
    }

    /// The `go-fields.tsv` row of a property.
    pub(crate) fn go_field_facts(&self, definition: &str, property: &str) -> &GoFact {
        let key = (definition.to_owned(), property.to_owned());
        self.go_field_facts
            .get(&key)
            .unwrap_or_else(|| panic!("go-fields.tsv lacks {key:?}; run `cargo xtask upstream`"))
    }

    /// The `list-facts.tsv` row of a property.
    pub(crate) fn list_fact(&self, definition: &str, property: &str) -> ListFact {
        self.lists
            .get(&(definition.to_owned(), property.to_owned()))
            .cloned()
            .unwrap_or_default()
    }

    /// The index of a property in its Go struct, for the order of `required`.
    pub(crate) fn field_order(&self, definition: &str, property: &str) -> usize {
        let message = definition
            .replacen("io.k8s.", "k8s.io.", 1)
            .replace('-', "_");
        self.field_order
            .get(&(message, property.to_lowercase()))
            .copied()
            .unwrap_or(usize::MAX)
    }
}

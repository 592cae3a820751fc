//! Generates a type for each struct in the tables of `kontiki-view`, and a method for each field.

use std::collections::BTreeMap;
use std::fmt::Write as _;

const KEYWORDS: [&str; 5] = ["continue", "override", "ref", "self", "type"];
/// Parts of names that the rule of `snake_case` would split.
const WORDS: [(&str, &str); 5] = [
    ("WWNs", "Wwns"),
    ("IPs", "Ips"),
    ("IDs", "Ids"),
    ("CIDRs", "Cidrs"),
    ("URLs", "Urls"),
];

/// The rows of a table, by their first column.
fn table(path: &str) -> BTreeMap<String, Vec<Vec<String>>> {
    let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("cannot read {path}: {e}"));
    let mut table = BTreeMap::<_, Vec<_>>::new();
    for line in text.lines().skip(1) {
        let mut columns = line.split('\t').map(str::to_owned);
        let key = columns.next().expect("split yields a part");
        table.entry(key).or_default().push(columns.collect());
    }
    table
}

/// `hostIPC` becomes `host_ipc`, and `CSIVolumeSource` `csi_volume_source`.
fn snake_case(name: &str) -> String {
    let name = (WORDS.iter()).fold(name.to_owned(), |name, (a, b)| name.replace(a, b));
    let letters = Vec::from_iter(name.chars());
    let mut out = String::new();
    for (i, c) in letters.iter().enumerate() {
        let starts_word = i > 0
            && c.is_uppercase()
            && (!letters[i - 1].is_uppercase()
                || letters.get(i + 1).is_some_and(|next| next.is_lowercase()));
        if starts_word || !c.is_alphanumeric() {
            out.push('_');
        }
        out.extend(c.to_lowercase().filter(|c| c.is_alphanumeric()));
    }
    if KEYWORDS.contains(&out.as_str()) {
        out.push('_');
    }
    out
}

/// The methods of a struct, with those of the structs that it inlines. `names` numbers the fields.
fn methods(
    structs: &BTreeMap<String, Vec<Vec<String>>>,
    name: &str,
    names: &mut Vec<String>,
    out: &mut String,
) {
    for row in &structs[name] {
        let (field, ty) = (&row[0], &row[1]);
        if !field.is_empty() {
            let id = names.iter().position(|n| n == field).unwrap_or_else(|| {
                names.push(field.clone());
                names.len() - 1
            });
            let _ = write!(out, " {} {id} {ty},", snake_case(field));
        } else if !ty.is_empty() {
            methods(structs, ty, names, out);
        }
    }
}

fn main() {
    println!("cargo::rerun-if-changed=../view/facts");
    let structs = table("../view/facts/fields.tsv");
    let mut modules = BTreeMap::<String, String>::new();
    let mut names = Vec::new();
    let split = |name: &str| {
        let (module, name) = name.split_once("::").expect("a name has its module");
        (module.to_owned(), name.to_owned())
    };
    for (full_name, rows) in &structs {
        let (module, name) = split(full_name);
        let out = modules.entry(module).or_default();
        let _ = write!(out, "structure!({name} {{");
        methods(&structs, full_name, &mut names, out);
        for inlined in rows.iter().filter(|r| r[0].is_empty() && !r[1].is_empty()) {
            let _ = write!(
                out,
                " ; {} {}",
                snake_case(&split(&inlined[1]).1),
                inlined[1]
            );
        }
        out.push_str(" });\n");
    }
    for full_name in table("../view/facts/enums.tsv").keys() {
        let (module, name) = split(full_name);
        let out = modules.entry(module.clone()).or_default();
        let _ = writeln!(out, "enumeration!({module} {name});");
    }
    let mut code = format!(
        "pub(crate) static NAMES: [&str; {}] = {names:?};\n",
        names.len()
    );
    for (module, items) in modules {
        let _ = writeln!(code, "pub mod {module} {{\nuse crate::*;\n{items}}}");
    }
    let path = std::env::var("OUT_DIR").expect("cargo sets OUT_DIR") + "/model.rs";
    std::fs::write(&path, code).unwrap_or_else(|e| panic!("cannot write {path}: {e}"));
}

//! Reads the modules of a crate, with the names that they define, import and use, and their string
//! paths. It works on tokens, not on a syntax tree, so it also sees the arguments of macros.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, anyhow};
use proc_macro2::{Delimiter, Group, LineColumn, Spacing, TokenStream, TokenTree};

use super::workspace::{Files, join, parent};

/// The keywords that stand before the name of a new item.
const DEFINITIONS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];
/// The functions of `kontiki_api::object` that take a path.
const LOOKUPS: [&str; 6] = ["get", "int", "is_true", "list", "map_mut", "text"];

/// The index of a module; 0 is the root of the crate.
pub(super) type ModuleId = usize;
/// The segments of a path such as `super::Store::open`.
pub(super) type ItemPath = Vec<String>;

#[derive(Default)]
pub(super) struct Module {
    pub(super) file: String,
    pub(super) parent: Option<ModuleId>,
    pub(super) children: BTreeMap<String, ModuleId>,
    /// Whether it has anything but `mod` and `use`.
    pub(super) has_code: bool,
    pub(super) definitions: BTreeSet<String>,
    pub(super) imports: BTreeMap<String, Vec<ItemPath>>,
    pub(super) globs: Vec<ItemPath>,
    /// Every path in its imports and its code, with its line. That of a glob ends with `*`.
    pub(super) references: Vec<(ItemPath, usize)>,
    /// Where each string path starts.
    pub(super) string_paths: Vec<LineColumn>,
}

/// Reads the crate whose first file is `root`, without its test code.
pub(super) fn read(files: &Files, root: &str) -> Result<Vec<Module>> {
    let modules = Vec::new();
    let mut reader = Reader { files, modules };
    reader.read_file(root, None, parent(root))?;
    Ok(reader.modules)
}

struct Reader<'a> {
    files: &'a Files,
    modules: Vec<Module>,
}

impl Reader<'_> {
    /// `dir` has the files of the module's children.
    fn read_file(&mut self, file: &str, parent: Option<ModuleId>, dir: &str) -> Result<ModuleId> {
        let text = self.files.get(file);
        let text = text.with_context(|| format!("{file} is declared as a module, but missing"))?;
        let tokens = text.parse().map_err(|error| anyhow!("{file}: {error}"))?;
        self.read_module(file, parent, dir, tokens)
    }

    fn read_module(
        &mut self,
        file: &str,
        parent: Option<ModuleId>,
        dir: &str,
        tokens: TokenStream,
    ) -> Result<ModuleId> {
        let id = self.modules.len();
        self.modules.push(Module {
            file: file.to_owned(),
            parent,
            ..Module::default()
        });
        self.scan(id, dir, &lex(tokens), true)?;
        Ok(id)
    }

    /// `is_top` says that items among these tokens belong to the module, not to a block.
    fn scan(&mut self, id: ModuleId, dir: &str, mut rest: &[Token], is_top: bool) -> Result<()> {
        let mut path_attribute = None;
        let mut previous = "";
        let mut is_in_path = false;
        while let [first, after @ ..] = rest {
            let next = after.first().map_or("", |token| &token.text);
            is_in_path &= first.text == "[";
            if !is_in_path && let Some(start) = string_path(previous, first) {
                self.modules[id].string_paths.push(start);
                is_in_path = true;
            }
            let length = match (first.text.as_str(), next) {
                ("#", "!") => 3,
                ("#", "[") => match &after[0].inner()[..] {
                    [name, _, file] if name.text == "path" => {
                        path_attribute = Some(file.text.trim_matches('"').to_owned());
                        2
                    }
                    [name, condition] if name.text == "cfg" && is_for_tests(condition) => {
                        2 + item_length(&after[1..])
                    }
                    _ => 2,
                },
                ("pub", "(") => 2,
                ("pub" | ";", _) => 1,
                ("use", _) if next != "<" => {
                    let length = after.iter().take_while(|token| token.text != ";").count();
                    self.modules[id].import(Vec::new(), &after[..length]);
                    1 + length
                }
                ("mod", name) if after.len() > 1 && after[0].is_name() => {
                    self.read_child(id, dir, name, &after[1], path_attribute.take())?;
                    3
                }
                ("(" | "[" | "{", _) => {
                    // The arguments of a macro can define items.
                    self.scan(id, dir, &first.inner(), is_top && previous == "!")?;
                    1
                }
                _ => self.modules[id].scan_code(previous, rest, is_top),
            };
            let length = length.min(rest.len());
            previous = &rest[length - 1].text;
            rest = &rest[length..];
        }
        Ok(())
    }

    fn read_child(
        &mut self,
        id: ModuleId,
        dir: &str,
        name: &str,
        body: &Token,
        path_attribute: Option<String>,
    ) -> Result<()> {
        let own_file = self.modules[id].file.clone();
        let dir = format!("{dir}/{}", name.trim_start_matches("r#"));
        let child = if let Some(body) = &body.group {
            self.read_module(&own_file, Some(id), &dir, body.stream())?
        } else if let Some(file) = path_attribute.and_then(|path| join(parent(&own_file), &path)) {
            self.read_file(&file, Some(id), parent(&file))?
        } else {
            let mut files = [format!("{dir}.rs"), format!("{dir}/mod.rs")].into_iter();
            let Some(file) = files.find(|file| self.files.contains_key(file)) else {
                // A macro generates the module.
                self.modules[id].definitions.insert(name.to_owned());
                return Ok(());
            };
            self.read_file(&file, Some(id), &dir)?
        };
        self.modules[id].children.insert(name.to_owned(), child);
        Ok(())
    }
}

impl Module {
    /// Records the definition or the path that `tokens` start with, and returns its length.
    fn scan_code(&mut self, previous: &str, tokens: &[Token], is_top: bool) -> usize {
        self.has_code = true;
        let first = &tokens[0];
        if !first.is_name() || previous == "." || previous == "::" {
            return 1;
        }
        if is_top && DEFINITIONS.contains(&previous) {
            self.definitions.insert(first.text.clone());
        }
        let mut path = vec![first.text.clone()];
        let mut rest = &tokens[1..];
        while let [separator, name, after @ ..] = rest
            && separator.text == "::"
            && name.is_name()
        {
            path.push(name.text.clone());
            rest = after;
        }
        // Any other single name is a variable, a field or a keyword.
        let is_call = previous != "fn" && rest.first().is_some_and(|token| token.text == "(");
        if path.len() > 1 || is_call || first.text.starts_with(char::is_uppercase) {
            self.references.push((path, first.line));
        }
        tokens.len() - rest.len()
    }

    /// Records the tree of a `use`.
    fn import(&mut self, mut path: ItemPath, tree: &[Token]) {
        let Some(last) = tree.last() else { return };
        let segments = tree.iter().take_while(|token| token.text != "as");
        for segment in segments.filter(|token| token.is_name()) {
            if segment.text != "self" || path.is_empty() {
                path.push(segment.text.clone());
            }
        }
        match last.text.as_str() {
            "{" => {
                for branch in last.inner().split(|token| token.text == ",") {
                    self.import(path.clone(), branch);
                }
                return;
            }
            "*" => {
                self.globs.push(path.clone());
                path.push("*".to_owned());
            }
            name => {
                let own_name = path.last().filter(|_| name == "self");
                let name = own_name.map_or(name, String::as_str).to_owned();
                self.imports.entry(name).or_default().push(path.clone());
            }
        }
        self.references.push((path, last.line));
    }
}

/// A name, a literal, a punctuation mark, `::`, `..`, or a group, whose text is its first bracket.
struct Token {
    text: String,
    line: usize,
    group: Option<Group>,
}

impl Token {
    fn is_name(&self) -> bool {
        let starts_name = |c: char| c.is_alphabetic() || c == '_';
        self.text.starts_with(starts_name) && !self.text.contains(['"', '\''])
    }

    fn inner(&self) -> Vec<Token> {
        let group = self.group.as_ref();
        group.map_or_default(|group| lex(group.stream()))
    }
}

fn lex(stream: TokenStream) -> Vec<Token> {
    let mut tokens: Vec<Token> = Vec::new();
    let mut joint = None;
    for tree in stream {
        let line = tree.span().start().line;
        let previous = joint.take();
        let (text, group) = match tree {
            TokenTree::Group(group) => match group.delimiter() {
                Delimiter::Brace => ("{".to_owned(), Some(group)),
                Delimiter::Bracket => ("[".to_owned(), Some(group)),
                _ => ("(".to_owned(), Some(group)),
            },
            TokenTree::Punct(mark) => match (previous, mark.as_char()) {
                (Some(first @ (':' | '.')), second) if first == second => {
                    tokens.pop();
                    (format!("{first}{second}"), None)
                }
                (_, single) => {
                    joint = (mark.spacing() == Spacing::Joint).then_some(single);
                    (single.to_string(), None)
                }
            },
            other => (other.to_string(), None),
        };
        tokens.push(Token { text, line, group });
    }
    tokens
}

/// The start of an index or of the arguments of a lookup, if they name a field by a literal.
fn string_path(previous: &str, group: &Token) -> Option<LineColumn> {
    let start = group.group.as_ref()?.span().start();
    let has_text = |group: &Token| group.inner().iter().any(|t| t.text.starts_with('"'));
    let is_path = match (previous, group.text.as_str()) {
        ("in" | "return", _) => false,
        ("(" | "[" | "?", "[") => has_text(group),
        (_, "[") => previous.starts_with(char::is_alphanumeric) && has_text(group),
        ("pointer" | "pointer_mut", "(") => has_text(group),
        (_, "(") if LOOKUPS.contains(&previous) => {
            let is_keys =
                |pair: &[Token]| pair[0].text == "&" && pair[1].text == "[" && has_text(&pair[1]);
            group.inner().windows(2).any(is_keys)
        }
        _ => false,
    };
    is_path.then_some(start)
}

/// Whether the condition of a `cfg` is `test`, alone or within `any` or `all`.
fn is_for_tests(condition: &Token) -> bool {
    match &condition.inner()[..] {
        [name] => name.text == "test",
        [name, terms] if name.text != "not" => terms.inner().iter().any(|t| t.text == "test"),
        _ => false,
    }
}

/// The number of tokens of the item, statement or field that `tokens` start with.
fn item_length(tokens: &[Token]) -> usize {
    let mut is_item = false;
    let end = tokens.iter().position(|token| {
        let text = token.text.as_str();
        is_item |= text == "impl" || text == "let" || DEFINITIONS.contains(&text);
        text == ";" || text == "{" || (text == "," && !is_item)
    });
    end.map_or(tokens.len(), |end| end + 1)
}

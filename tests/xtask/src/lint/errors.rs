//! Keeps errors typed in product code: no public item has a string as its error, and no function
//! decides by the text of a message. The check knows no types, so it finds messages by their names.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use proc_macro2::{Span, TokenStream, TokenTree};
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{
    Attribute, BinOp, Expr, GenericArgument, ImplItem, Item, Lit, Member, PathArguments,
    PathSegment, Token, TraitItem, Type, Visibility,
};

use super::modules::Module;
use super::workspace::Files;

const PRODUCT: [&str; 3] = ["nodeimage/", "raft/", "src/"];
/// Starts a comment in or on a function that has no code or variant to use. The reason follows.
const MARKER: &str = "// Decides by text: ";
/// The names of messages, and the last words of such names.
const MESSAGES: [&str; 7] = ["detail", "e", "err", "error", "message", "stderr", "why"];
/// The methods that search a text.
const SEARCHES: [&str; 6] = [
    "contains",
    "ends_with",
    "split_once",
    "starts_with",
    "strip_prefix",
    "strip_suffix",
];
/// The methods and functions whose result has the text of their receiver or argument.
const CONVERSIONS: [&str; 12] = [
    "as_deref",
    "as_ref",
    "as_str",
    "error_chain",
    "from_utf8_lossy",
    "get",
    "inner",
    "root_cause",
    "to_ascii_lowercase",
    "to_lowercase",
    "to_string",
    "trim",
];

pub(super) fn check(files: &Files, modules: &[Module]) -> Result<Vec<String>> {
    let paths: BTreeSet<&String> = modules.iter().map(|module| &module.file).collect();
    // The modules `testing` are public only for the tests of other crates.
    let is_product = |path: &&String| {
        PRODUCT.iter().any(|dir| path.starts_with(dir)) && !path.contains("/testing/")
    };
    let mut findings = Vec::new();
    for path in paths.into_iter().filter(is_product) {
        let text = &files[path];
        let file = syn::parse_file(text).with_context(|| format!("cannot parse {path}"))?;
        let mut checker = Checker {
            lines: text.lines().collect(),
            private_types: file.items.iter().filter_map(private_type).collect(),
            is_marked: false,
            findings: BTreeSet::new(),
        };
        checker.visit_file(&file);
        let found = checker.findings.iter();
        findings.extend(found.map(|(line, problem)| format!("{path}:{line}: {problem}")));
    }
    Ok(findings)
}

struct Checker<'a> {
    lines: Vec<&'a str>,
    /// The types of the file that other crates cannot name.
    private_types: Vec<&'a syn::Ident>,
    /// Whether the current function has the [`MARKER`].
    is_marked: bool,
    /// Lines, and their problems.
    findings: BTreeSet<(usize, String)>,
}

impl Checker<'_> {
    fn refuse_error(&mut self, error: &Type) {
        if is_string(error) {
            let problem = "a string is the error of a public item: give the error a type, or make \
                           the item `pub(crate)`";
            let line = error.span().start().line;
            self.findings.insert((line, problem.to_owned()));
        }
    }

    fn refuse_decision(&mut self, text: &Expr, pattern: &Expr) {
        if !self.is_marked && is_message(text) && is_fixed_text(pattern) {
            let problem = format!(
                "a decision by the text of a message: use a variant or a code. If there is none, \
                 add `{MARKER}REASON` to the function"
            );
            self.findings.insert((pattern.span().start().line, problem));
        }
    }

    fn in_function(&mut self, span: Span, visit_body: impl FnOnce(&mut Self)) {
        let lines = &self.lines[span.start().line - 1..span.end().line];
        let has_marker = lines.iter().any(|line| line.trim().starts_with(MARKER));
        let outer = std::mem::replace(&mut self.is_marked, has_marker);
        visit_body(self);
        self.is_marked = outer;
    }

    fn check_impl(&mut self, block: &syn::ItemImpl) {
        let name = last_segment(&block.self_ty).map(|segment| &segment.ident);
        if name.is_some_and(|name| self.private_types.contains(&name)) {
            return;
        }
        for item in &block.items {
            match item {
                ImplItem::Fn(f) if is_public(&f.vis) && !is_for_tests(&f.attrs) => {
                    PublicTypes(self).visit_signature(&f.sig);
                }
                ImplItem::Type(alias) if alias.ident == "Error" || alias.ident == "Err" => {
                    self.refuse_error(&alias.ty);
                }
                _ => {}
            }
        }
    }
}

impl Visit<'_> for Checker<'_> {
    fn visit_item(&mut self, item: &Item) {
        match item {
            Item::Fn(syn::ItemFn { attrs, .. })
            | Item::Impl(syn::ItemImpl { attrs, .. })
            | Item::Mod(syn::ItemMod { attrs, .. })
                if is_for_tests(attrs) =>
            {
                return;
            }
            Item::Enum(item) if is_public(&item.vis) => PublicTypes(self).visit_item_enum(item),
            Item::Fn(item) if is_public(&item.vis) => PublicTypes(self).visit_signature(&item.sig),
            Item::Impl(block) => self.check_impl(block),
            Item::Struct(item) if is_public(&item.vis) => {
                for field in item.fields.iter().filter(|field| is_public(&field.vis)) {
                    PublicTypes(self).visit_type(&field.ty);
                }
            }
            Item::Trait(item) if is_public(&item.vis) => {
                for item in &item.items {
                    if let TraitItem::Fn(method) = item {
                        PublicTypes(self).visit_signature(&method.sig);
                    }
                }
            }
            Item::Type(item) if is_public(&item.vis) => PublicTypes(self).visit_type(&item.ty),
            _ => {}
        }
        visit::visit_item(self, item);
    }

    fn visit_item_fn(&mut self, f: &syn::ItemFn) {
        self.in_function(f.span(), |checker| visit::visit_item_fn(checker, f));
    }

    fn visit_impl_item_fn(&mut self, f: &syn::ImplItemFn) {
        if !is_for_tests(&f.attrs) {
            self.in_function(f.span(), |checker| visit::visit_impl_item_fn(checker, f));
        }
    }

    fn visit_trait_item_fn(&mut self, f: &syn::TraitItemFn) {
        self.in_function(f.span(), |checker| visit::visit_trait_item_fn(checker, f));
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::MethodCall(call) if SEARCHES.iter().any(|name| call.method == name) => {
                if let Some(pattern) = call.args.first() {
                    self.refuse_decision(&call.receiver, pattern);
                }
            }
            Expr::Binary(pair) if matches!(pair.op, BinOp::Eq(_) | BinOp::Ne(_)) => {
                self.refuse_decision(&pair.left, &pair.right);
                self.refuse_decision(&pair.right, &pair.left);
            }
            _ => {}
        }
        visit::visit_expr(self, expr);
    }

    /// Visits the arguments of a macro if they are expressions, or else a guard as in `matches!`.
    fn visit_macro(&mut self, call: &syn::Macro) {
        let parse = |tokens| Punctuated::<Expr, Token![,]>::parse_terminated.parse2(tokens);
        let is_if = |token: &TokenTree| matches!(token, TokenTree::Ident(word) if word == "if");
        let guard = call.tokens.clone().into_iter().skip_while(|t| !is_if(t));
        let arguments = parse(call.tokens.clone());
        let arguments = arguments.or_else(|_| parse(guard.skip(1).collect::<TokenStream>()));
        for argument in arguments.iter().flatten() {
            self.visit_expr(argument);
        }
    }
}

/// Visits the types of a public item.
struct PublicTypes<'a, 'b>(&'a mut Checker<'b>);

impl Visit<'_> for PublicTypes<'_, '_> {
    fn visit_path_segment(&mut self, segment: &PathSegment) {
        if let (true, [_, error]) = (segment.ident == "Result", &type_arguments(segment)[..]) {
            self.0.refuse_error(error);
        }
        visit::visit_path_segment(self, segment);
    }
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn private_type(item: &Item) -> Option<&syn::Ident> {
    match item {
        Item::Enum(syn::ItemEnum { vis, ident, .. })
        | Item::Struct(syn::ItemStruct { vis, ident, .. }) => (!is_public(vis)).then_some(ident),
        _ => None,
    }
}

/// Whether an item has `#[cfg(test)]`, alone or within `any` or `all`.
fn is_for_tests(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|a| a.meta.require_list().ok());
    lists.filter(|list| list.path.is_ident("cfg")).any(|list| {
        let condition = list.tokens.to_string();
        let mut words = condition.split(|c: char| !c.is_alphanumeric());
        !condition.starts_with("not") && words.any(|word| word == "test")
    })
}

fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ty {
        Type::Path(ty) => ty.path.segments.last(),
        Type::Reference(reference) => last_segment(&reference.elem),
        _ => None,
    }
}

fn type_arguments(segment: &PathSegment) -> Vec<&Type> {
    let PathArguments::AngleBracketed(list) = &segment.arguments else {
        return Vec::new();
    };
    let types = list.args.iter().filter_map(|argument| match argument {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    });
    types.collect()
}

/// Whether a type is a string, or a list of or a pointer to strings.
fn is_string(ty: &Type) -> bool {
    last_segment(ty).is_some_and(|segment| match segment.ident.to_string().as_str() {
        "String" | "str" => true,
        "Arc" | "Box" | "Cow" | "Vec" => type_arguments(segment).into_iter().any(is_string),
        _ => false,
    })
}

fn last_name(expr: &Expr) -> Option<String> {
    let Expr::Path(path) = expr else { return None };
    Some(path.path.segments.last()?.ident.to_string())
}

fn is_message(expr: &Expr) -> bool {
    let is_named = |name: String| MESSAGES.contains(&name.rsplit('_').next().unwrap_or_default());
    let converts = |name: String| CONVERSIONS.contains(&name.as_str());
    match expr {
        Expr::Call(call) => {
            last_name(&call.func).is_some_and(converts) && call.args.iter().any(is_message)
        }
        Expr::Field(field) => matches!(&field.member, Member::Named(n) if is_named(n.to_string())),
        Expr::MethodCall(call) if converts(call.method.to_string()) => {
            call.args.is_empty() && is_message(&call.receiver)
        }
        Expr::MethodCall(call) => is_named(call.method.to_string()),
        Expr::Paren(inner) => is_message(&inner.expr),
        Expr::Reference(inner) => is_message(&inner.expr),
        Expr::Unary(inner) => is_message(&inner.expr),
        _ => last_name(expr).is_some_and(is_named),
    }
}

/// Whether an expression is a string literal that is not empty, a constant, or made by `format!`.
fn is_fixed_text(expr: &Expr) -> bool {
    match expr {
        Expr::Lit(literal) => matches!(&literal.lit, Lit::Str(text) if !text.value().is_empty()),
        Expr::Macro(call) => call.mac.path.is_ident("format"),
        Expr::Path(name) => {
            let name = name.path.get_ident();
            name.is_some_and(|name| !name.to_string().contains(char::is_lowercase))
        }
        Expr::Reference(inner) => is_fixed_text(&inner.expr),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lint::modules;
    use crate::lint::workspace::files;

    fn count(path: &str, code: &str) -> usize {
        let files = files(&[(path, code)]);
        let modules = modules::read(&files, path).expect("valid tokens");
        check(&files, &modules).expect("valid code").len()
    }

    #[test]
    fn a_string_is_not_the_error_of_a_public_item() {
        for code in [
            "pub fn f() -> Result<(), String> {}",
            "pub fn f(_: impl Fn() -> std::result::Result<u8, Vec<String>>) {}",
            "impl A { pub async fn f() -> Option<Result<(), &'static str>> {} }",
            "pub trait A { fn f() -> impl Future<Output = Result<(), String>>; }",
            "pub type A = fn() -> Result<(), Cow<'static, str>>;",
            "pub struct A { pub a: Result<(), String> }",
            "pub enum A { B(Result<(), String>) }",
            "pub struct A; impl FromStr for A { type Err = String; }",
            "#[cfg(not(test))] pub fn f() -> Result<(), String> {}",
        ] {
            assert_eq!(count("src/a.rs", code), 1, "{code}");
            assert_eq!(count("tests/a.rs", code), 0, "{code}");
        }
        for code in [
            "pub(crate) fn f() -> Result<(), String> {}",
            "pub fn f() -> Result<String, Error> { let _: Result<(), String>; }",
            "pub fn f() -> Result<BTreeMap<String, String>> {}",
            "pub struct A { a: Result<(), String> }",
            "struct A; impl FromStr for A { type Err = String; }",
            "#[cfg(test)] mod tests { pub fn f() -> Result<(), String> {} }",
        ] {
            assert_eq!(count("src/a.rs", code), 0, "{code}");
        }
    }

    #[test]
    fn nothing_decides_by_the_text_of_a_message() {
        for (expected, body) in [
            (1, r#"e.to_string().contains("a")"#),
            (1, r#"status.message().starts_with(PREFIX)"#),
            (1, r#"error_chain(&last_error).ends_with(&format!("{a}"))"#),
            (1, r#""a" != output.stderr.trim()"#),
            (1, r#"ensure!(!why.contains("a"), "b")"#),
            (
                1,
                r#"matches!(e, A { stderr, .. } if stderr.contains("a"))"#,
            ),
            (0, r#"url.to_string().contains("a") || e.reason == "A""#),
            (0, r#"message == old.message || message == """#),
            (0, "error == Error::Closed || error == Errno::EXIST"),
        ] {
            let code = format!("fn f() {{ {body} }}");
            assert_eq!(count("raft/a.rs", &code), expected, "{body}");
        }
    }

    #[test]
    fn a_marker_with_a_reason_excuses_its_own_function() {
        let function = |comment| format!("fn f() {{\n{comment}\nwhy.contains(\"a\")\n}}\n");
        let marked = function("// Decides by text: nft has one exit status.");
        assert_eq!(count("src/a.rs", &marked), 0);
        assert_eq!(count("src/a.rs", &(marked + &function(""))), 1);
        assert_eq!(count("src/a.rs", &function(MARKER)), 1);
    }
}

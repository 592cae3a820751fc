//! The attribute `#[view]`, and the types that it checks views against.
//!
//! Entry points: [`macro@view`], which is used and tested as `kontiki_api::view`, and
//! [`api_groups!`], which `kontiki-api` calls once.
//!
//! Invariants: names and types come from `facts/`, which `cargo xtask upstream` writes, and from
//! which `kontiki-model` is generated too. The check adds no code to the binary.

mod definitions;
mod facts;
mod syntax;

use proc_macro::{Delimiter, Group, Literal, Span, TokenStream, TokenTree};

use crate::syntax::{Arguments, Field};

/// Go writes no `null` for these types, or they can hold it.
const PLAIN_TYPES: [&str; 14] = [
    "Option", "String", "Value", "bool", "f64", "i32", "i64", "u8", "u16", "u32", "u64", "usize",
    "Quantity", "OpenEnum",
];

/// Declares a struct with some fields of an API object, which is decoded as Go decodes it: names
/// are in camelCase, other fields are skipped, and a list, map or struct that is missing or `null`
/// is empty.
///
/// The first argument is one of these:
///
/// - `of = core_v1::PodSpec` names upstream's struct. Each field has to exist there, and its type
///   has to implement `kontiki_api::ViewOf` for the type that it has there.
/// - `of = [core_v1::Container, core_v1::EphemeralContainer]` names several. Each field has to
///   exist in one of them, and to fit all that have it.
/// - `of = "HTTPRoute.spec.rules"`, or a list of such paths, names a part of a built-in custom
///   resource in the crate's `definitions.txt`. Only the names of fields are checked.
/// - `unchecked` is for what neither has, such as documents other than objects.
///
/// It derives `Clone`, `Debug`, `Default`, `Deserialize`, and the traits in further arguments.
/// `!Debug` or `!Default` leaves that trait to the caller. With `omit_empty`, empty fields are not
/// serialized.
#[proc_macro_attribute]
pub fn view(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = TokenStream::new();
    let mut arguments = Arguments::parse(arguments);
    if (arguments.structs.is_empty() && arguments.paths.is_empty()) != arguments.is_unchecked {
        let message = "a view needs `of = GROUP_VERSION::Struct`, `of = \"Kind.path\"` for a \
                       built-in custom resource, or else `unchecked`";
        errors.extend(error(Span::call_site(), message));
    }
    let definitions = (!arguments.paths.is_empty()).then(definitions::read);
    let definitions = definitions.transpose().unwrap_or_else(|why| {
        errors.extend(error(Span::call_site(), &why));
        None
    });
    arguments.structs.retain(|name| {
        let problem = facts::check_struct(name).err();
        errors.extend(problem.iter().map(|why| error(Span::call_site(), why)));
        problem.is_none()
    });
    let mut out = parse(&format!(
        r#"#[derive({})] #[serde(rename_all = "camelCase", default)]"#,
        arguments.traits.join(", ")
    ));
    let (mut name, mut checks) = (String::new(), TokenStream::new());
    for token in item {
        match &token {
            TokenTree::Group(body) if body.delimiter() == Delimiter::Brace => {
                let mut fields = TokenStream::new();
                for field in Field::parse_all(body.stream()) {
                    checks.extend(check(&field, &arguments.structs, &mut errors));
                    if let Some(text) = &definitions {
                        errors.extend(check_names(&field, text, &arguments.paths));
                    }
                    fields.extend(serde_attributes(&field, arguments.omits_empty));
                    fields.extend(field.tokens);
                }
                let mut fields = Group::new(Delimiter::Brace, fields);
                fields.set_span(body.span());
                out.extend([TokenTree::from(fields)]);
                continue;
            }
            // The last word before the fields is the name.
            TokenTree::Ident(word) => name = word.to_string(),
            _ => {}
        }
        out.extend([token]);
    }
    for of in &arguments.structs {
        let of = facts::rust_type(of);
        out.extend(parse(&format!(
            "impl ::kontiki_api::ViewOf<{of}> for {name} {{}}"
        )));
    }
    if !checks.is_empty() {
        let checks = TokenTree::from(Group::new(Delimiter::Brace, checks));
        out.extend([parse("const _: fn() = ||"), checks.into(), parse(";")]);
    }
    out.extend(errors);
    out
}

/// Declares a module for each API group, with a type without values for each of its structs, and a
/// call of `enumeration!` for each of its enums.
#[proc_macro]
pub fn api_groups(_: TokenStream) -> TokenStream {
    parse(&facts::modules())
}

fn serde_attributes(field: &Field, omits_empty: bool) -> TokenStream {
    let mut out = TokenStream::new();
    let has_own_decoding = ["deserialize_with", "flatten", "skip", "with"]
        .iter()
        .any(|option| field.has_option(option));
    if !has_own_decoding && !PLAIN_TYPES.contains(&&*field.ty[0].to_string()) {
        out.extend(parse(
            r#"#[serde(deserialize_with = "::kontiki_api::meta::null_is_default")]"#,
        ));
    }
    if omits_empty {
        out.extend(parse(
            r#"#[serde(skip_serializing_if = "::kontiki_api::meta::is_default")]"#,
        ));
    }
    out
}

/// Checks the names of a field, and returns the statements by which the compiler checks its type.
fn check(field: &Field, structs: &[String], errors: &mut TokenStream) -> TokenStream {
    let mut out = TokenStream::new();
    if structs.is_empty() || field.has_option("skip") {
        return out;
    }
    let mut types = Vec::new();
    if !field.has_option("flatten") {
        for name in field.json_names() {
            match facts::types_of_field(structs, &name) {
                Ok(found) => types.extend(found),
                Err(message) => errors.extend(error(field.name.span(), &message)),
            }
        }
    } else if !field.is_map() {
        types.extend(structs.iter().map(String::as_str));
    }
    types.sort_unstable();
    types.dedup();
    for ty in types {
        out.extend(parse("::kontiki_api::view_of::check::<"));
        out.extend(field.ty.iter().cloned());
        out.extend(parse(&format!(", {}>();", facts::rust_type(ty))));
    }
    out
}

/// The errors for the names of a field that the definitions lack.
fn check_names(field: &Field, definitions: &str, paths: &[String]) -> TokenStream {
    if field.has_option("skip") || field.has_option("flatten") {
        return TokenStream::new();
    }
    let names = field.json_names().into_iter();
    let problems = names.filter_map(|n| definitions::check_field(definitions, paths, &n).err());
    problems.map(|why| error(field.name.span(), &why)).collect()
}

/// A compile error that points at `span`.
fn error(span: Span, message: &str) -> TokenStream {
    let call = parse(&format!("compile_error!{{{}}}", Literal::string(message)));
    let at_span = |mut token: TokenTree| {
        token.set_span(span);
        token
    };
    call.into_iter().map(at_span).collect()
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the generated code is valid")
}

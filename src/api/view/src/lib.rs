//! The attribute `#[view]`. It is used and tested as `kontiki_api::view`.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Go writes no `null` for these types, or they can hold it.
const PLAIN_TYPES: [&str; 13] = [
    "Option", "String", "Value", "bool", "f64", "i32", "i64", "u8", "u16", "u32", "u64", "usize",
    "Quantity",
];

/// Declares a struct with some fields of an API object, which is decoded as Go decodes it: names
/// are in camelCase, other fields are skipped, and a list, map or struct that is missing or `null`
/// is empty.
///
/// It derives `Clone`, `Debug`, `Default`, `Deserialize`, and the traits in its argument. With
/// `omit_empty` as the last argument, empty fields are not serialized.
#[proc_macro_attribute]
pub fn view(traits: TokenStream, item: TokenStream) -> TokenStream {
    let arguments = traits.to_string();
    let traits = arguments.trim_end_matches("omit_empty");
    let omits_empty = traits != arguments;
    let mut out = parse(&format!(
        r#"#[derive(Clone, Debug, Default, ::serde::Deserialize, {traits})]
        #[serde(rename_all = "camelCase", default)]"#
    ));
    out.extend(item.into_iter().map(|token| match token {
        TokenTree::Group(body) if body.delimiter() == Delimiter::Brace => {
            let fields = with_attributes(body.stream(), omits_empty);
            let mut fields = Group::new(Delimiter::Brace, fields);
            fields.set_span(body.span());
            fields.into()
        }
        other => other,
    }));
    out
}

fn with_attributes(fields: TokenStream, omits_empty: bool) -> TokenStream {
    let tokens = Vec::from_iter(fields);
    let is = |token: &TokenTree, mark: char| matches!(token, TokenTree::Punct(p) if *p == mark);
    let mut depth = 0;
    let is_last = |token: &TokenTree| {
        depth += i32::from(is(token, '<')) - i32::from(is(token, '>'));
        depth == 0 && is(token, ',')
    };
    let mut out = TokenStream::new();
    for field in tokens.split_inclusive(is_last) {
        let type_name = field.iter().skip_while(|token| !is(token, ':')).nth(1);
        let is_plain = type_name.is_none_or(|name| PLAIN_TYPES.contains(&&*name.to_string()));
        if !is_plain && !field.iter().any(has_own_decoding) {
            out.extend(parse(
                r#"#[serde(deserialize_with = "::kontiki_api::meta::null_is_default")]"#,
            ));
        }
        if omits_empty {
            out.extend(parse(
                r#"#[serde(skip_serializing_if = "::kontiki_api::meta::is_default")]"#,
            ));
        }
        out.extend(field.iter().cloned());
    }
    out
}

fn has_own_decoding(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(attribute) => attribute.stream().into_iter().any(|t| has_own_decoding(&t)),
        word => ["deserialize_with", "flatten", "skip", "with"].contains(&&*word.to_string()),
    }
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the attribute is valid")
}

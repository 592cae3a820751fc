//! `model!`: parses JSON syntax with expressions, and checks it against a type.

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::parse::{Parse, ParseStream};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::{Error, Expr, ExprLit, Lit, LitStr, Token, Type, braced, bracketed, token};

use crate::{definitions, facts};

syn::custom_keyword!(null);

/// The directives of a strategic merge patch that name a field behind their slash.
const FIELD_DIRECTIVES: [&str; 2] = ["$setElementOrder/", "$deleteFromPrimitiveList/"];

/// The arguments of `model!`.
pub(crate) struct TypedLiteral(Place, Literal);

enum Literal {
    Null,
    List(Span, Punctuated<Literal, Token![,]>),
    Object(Span, Punctuated<Entry, Token![,]>),
    Expression(Box<Expr>),
}

struct Entry {
    key: Expr,
    /// The key has a `?`.
    omits_null: bool,
    value: Literal,
}

/// What a place in an object holds.
#[derive(Clone, Debug, PartialEq)]
enum Place {
    /// A type of the model, as its tables write it.
    Model(String),
    /// A path in `definitions.txt`.
    Definition(String),
    /// Any JSON.
    Any,
}

impl Parse for TypedLiteral {
    fn parse(input: ParseStream<'_>) -> syn::Result<TypedLiteral> {
        let place = if input.peek(LitStr) {
            let path: LitStr = input.parse()?;
            let text = definitions::read();
            text.and_then(|text| definitions::field_names(&text, &path.value()).map(drop))
                .map_err(|why| Error::new(path.span(), why))?;
            Place::Definition(path.value())
        } else {
            let ty: Type = input.parse()?;
            let name = facts::name_of(&ty);
            facts::check_type(&name).map_err(|why| Error::new_spanned(ty, why))?;
            Place::Model(name)
        };
        input.parse::<Token![,]>()?;
        let literal = input.parse()?;
        input.parse::<Option<Token![,]>>()?;
        Ok(TypedLiteral(place, literal))
    }
}

impl Parse for Literal {
    /// As in `json!`, a single token is JSON syntax, and more are an expression.
    fn parse(input: ParseStream<'_>) -> syn::Result<Literal> {
        let ahead = input.fork();
        let span = ahead.parse::<TokenTree>()?.span();
        let is_single = ahead.is_empty() || ahead.peek(Token![,]);
        let inner;
        Ok(if is_single && input.peek(token::Brace) {
            braced!(inner in input);
            Literal::Object(span, Punctuated::parse_terminated(&inner)?)
        } else if is_single && input.peek(token::Bracket) {
            bracketed!(inner in input);
            Literal::List(span, Punctuated::parse_terminated(&inner)?)
        } else if is_single && input.parse::<Option<null>>()?.is_some() {
            Literal::Null
        } else {
            Literal::Expression(input.parse()?)
        })
    }
}

impl Parse for Entry {
    fn parse(input: ParseStream<'_>) -> syn::Result<Entry> {
        let (key, omits_null) = match input.parse()? {
            Expr::Try(optional) => (*optional.expr, true),
            key => (key, false),
        };
        input.parse::<Token![:]>()?;
        let value = input.parse()?;
        Ok(Entry {
            key,
            omits_null,
            value,
        })
    }
}

/// The text of an expression that is text in quotes.
pub(crate) fn text_of(expression: &Expr) -> Option<String> {
    match expression {
        Expr::Lit(ExprLit {
            lit: Lit::Str(text),
            ..
        }) => Some(text.value()),
        _ => None,
    }
}

/// The errors are messages for the author of the code.
impl Place {
    fn item(&self) -> Result<Place, String> {
        match self {
            Place::Model(ty) if ty == "Json" => Ok(Place::Any),
            Place::Model(ty) => match facts::element_type(ty, "List") {
                Some(item) => Ok(Place::Model(item.into())),
                None => Err(format!("a list does not fit `{ty}`")),
            },
            // Paths pass through lists.
            other => Ok(other.clone()),
        }
    }

    fn check_is_object(&self) -> Result<(), String> {
        match self {
            Place::Model(ty) if ty != "Json" && facts::element_type(ty, "Map").is_none() => {
                facts::check_struct(ty).map_err(|_| format!("an object does not fit `{ty}`"))
            }
            _ => Ok(()),
        }
    }

    /// `key` is `None` if it is computed.
    fn entry(
        &self,
        key: Option<&str>,
        read_definitions: impl FnOnce() -> Result<String, String>,
    ) -> Result<Place, String> {
        let computed = "the name of a field has to be text in quotes";
        match (self, key) {
            (Place::Any, _) | (_, Some("$patch" | "$retainKeys")) => Ok(Place::Any),
            (Place::Model(ty), _) if ty == "Json" => Ok(Place::Any),
            (Place::Model(ty), _) => {
                if let Some(value) = facts::element_type(ty, "Map") {
                    return Ok(Place::Model(value.into()));
                }
                let key = key.ok_or(computed)?;
                let directed = FIELD_DIRECTIVES.iter().find_map(|d| key.strip_prefix(d));
                let of = std::slice::from_ref(ty);
                let types = facts::types_of_field(of, directed.unwrap_or(key))?;
                Ok(Place::Model(types[0].into()))
            }
            (Place::Definition(path), _) => {
                let text = read_definitions()?;
                let names = definitions::field_names(&text, path)?;
                // Maps and documents declare no fields.
                if names.is_empty() {
                    return Ok(Place::Any);
                }
                let is_kind = names.contains(&"metadata");
                match key.ok_or(computed)? {
                    "metadata" if is_kind => Ok(Place::Model("meta_v1::ObjectMeta".into())),
                    "apiVersion" | "kind" if is_kind => Ok(Place::Model("str".into())),
                    key => definitions::check_field(&text, std::slice::from_ref(path), key)
                        .map(|()| Place::Definition(format!("{path}.{key}"))),
                }
            }
        }
    }
}

impl TypedLiteral {
    pub(crate) fn expand(&self) -> TokenStream {
        let TypedLiteral(place, literal) = self;
        let value = literal.expand(place);
        let value = value.unwrap_or_else(Error::into_compile_error);
        match place {
            // With this, cargo notices a change of the file.
            Place::Definition(_) => {
                let file = definitions::path();
                quote!({ const _: &[u8] = include_bytes!(#file); #value })
            }
            _ => quote!({ #value }),
        }
    }
}

impl Literal {
    fn expand(&self, place: &Place) -> syn::Result<TokenStream> {
        Ok(match self {
            Literal::Null => quote!(::kontiki_json::Value::Null),
            Literal::List(span, items) => {
                let place = place.item().map_err(|why| Error::new(*span, why))?;
                let items = items.iter().map(|item| item.expand(&place));
                let items = items.collect::<syn::Result<Vec<_>>>()?;
                quote!(::kontiki_json::Value::Array(::std::vec![#(#items),*]))
            }
            Literal::Object(span, entries) => {
                let checked = place.check_is_object();
                checked.map_err(|why| Error::new(*span, why))?;
                let map = Ident::new("map", Span::mixed_site());
                let mut inserts = TokenStream::new();
                for Entry {
                    key,
                    omits_null,
                    value,
                } in entries
                {
                    let inner = place.entry(text_of(key).as_deref(), definitions::read);
                    let inner = inner.map_err(|why| Error::new_spanned(key, why))?;
                    let value = value.expand(&inner)?;
                    inserts.extend(match omits_null {
                        true => {
                            quote!(::kontiki_api::view_of::insert_some(&mut #map, #key, #value);)
                        }
                        false => quote!(#map.insert((#key).into(), #value);),
                    });
                }
                let mutable = (!entries.is_empty()).then(|| quote!(mut));
                quote!(::kontiki_json::Value::Object({
                    let #mutable #map = ::kontiki_json::Map::new();
                    #inserts
                    #map
                }))
            }
            Literal::Expression(value) => {
                let is_constant = |ty| text_of(value).is_some_and(|t| facts::has_constant(ty, &t));
                match place {
                    Place::Model(ty) if ty != "Json" && !is_constant(ty) => {
                        let ty = facts::rust_type(ty);
                        let span = Span::call_site().located_at(value.span());
                        quote_spanned!(span=> ::kontiki_api::view_of::write::<_, #ty>(&(#value)))
                    }
                    _ => quote!(::kontiki_json::Value::serialized(&(#value))),
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFINITIONS: &str = "\
group error
  message string

resource Backup backups - namespaced v1*
  spec!
    parameters{512} string
    targets[1..8]
      bucket! string
  status
    @error
";

    /// The place that these keys lead to. `[]` is an item of a list, and `*` a computed key.
    fn walk(path: &str, keys: &str) -> Result<Place, String> {
        let step = |place: Place, key| match key {
            "[]" => place.item(),
            _ => {
                place.check_is_object()?;
                place.entry(Some(key).filter(|k| *k != "*"), || Ok(DEFINITIONS.into()))
            }
        };
        keys.split(' ')
            .try_fold(Place::Definition(path.into()), step)
    }

    #[test]
    fn a_path_grows_through_lists_and_groups() {
        let at = |path: &str| Ok(Place::Definition(path.into()));
        assert_eq!(
            walk("Backup", "spec targets [] bucket"),
            at("Backup.spec.targets.bucket")
        );
        assert_eq!(
            walk("Backup.status", "message"),
            at("Backup.status.message")
        );
    }

    #[test]
    fn unknown_and_computed_names_are_refused() {
        assert_eq!(
            walk("Backup", "spec target").unwrap_err(),
            "there is no field `target` in `Backup.spec`; did you mean `targets`?"
        );
        assert_eq!(
            walk("Backup.spec", "*").unwrap_err(),
            "the name of a field has to be text in quotes"
        );
        assert_eq!(
            walk("Restore", "spec").unwrap_err(),
            "definitions.txt has no `Restore`"
        );
    }

    #[test]
    fn a_map_has_any_key_and_a_directive_any_value() {
        for keys in [
            "parameters *",
            "parameters region",
            "parameters a [] b",
            "$patch",
        ] {
            assert_eq!(walk("Backup.spec", keys), Ok(Place::Any), "{keys}");
        }
    }

    #[test]
    fn only_a_kind_has_metadata_and_it_has_upstreams_types() {
        for keys in ["apiVersion", "kind", "metadata name", "metadata labels *"] {
            assert_eq!(
                walk("Backup", keys),
                Ok(Place::Model("str".into())),
                "{keys}"
            );
            assert!(walk("Backup.spec", keys).is_err(), "{keys}");
        }
        for keys in ["metadata nmae", "metadata []", "metadata name first"] {
            assert!(walk("Backup", keys).is_err(), "{keys}");
        }
    }

    #[test]
    fn a_question_mark_is_no_part_of_the_key() {
        let entry: Entry = syn::parse_quote!("host"?: host);
        assert!(entry.omits_null);
        assert_eq!(text_of(&entry.key).as_deref(), Some("host"));
    }
}

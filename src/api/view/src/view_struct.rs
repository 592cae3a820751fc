//! `#[view]`: adds serde's attributes to a struct, and checks its fields.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::parse::{Parse, ParseStream};
use syn::punctuated::Punctuated;
use syn::{Error, Expr, Field, ItemStruct, Meta, Path, Token, Type, parse_quote};

use crate::literal::text_of;
use crate::{definitions, facts};

/// Go writes no `null` for these types, or they can hold it.
const PLAIN_TYPES: [&str; 14] = [
    "Option", "String", "Value", "bool", "f64", "i32", "i64", "u8", "u16", "u32", "u64", "usize",
    "Quantity", "OpenEnum",
];

#[derive(Default)]
pub(crate) struct Arguments {
    /// Names such as `core_v1::Pod`.
    structs: Vec<String>,
    /// Paths in `definitions.txt`, such as `HTTPRoute.spec`.
    paths: Vec<String>,
    /// All traits to derive.
    traits: Vec<Path>,
    omits_empty: bool,
}

impl Parse for Arguments {
    fn parse(input: ParseStream<'_>) -> syn::Result<Arguments> {
        let mut out = Arguments::default();
        let traits: Punctuated<Path, Token![,]> =
            parse_quote!(Clone, Debug, Default, ::serde::Deserialize);
        out.traits.extend(traits);
        let mut is_unchecked = false;
        while !input.is_empty() {
            let is_left_out = input.parse::<Option<Token![!]>>()?.is_some();
            match input.parse()? {
                Meta::NameValue(of) if of.path.is_ident("of") => out.add_target(&of.value)?,
                Meta::Path(name) if name.is_ident("unchecked") => is_unchecked = true,
                Meta::Path(name) if name.is_ident("omit_empty") => out.omits_empty = true,
                Meta::Path(name) if is_left_out => {
                    let own = name.require_ident()?;
                    out.traits.retain(|other| !other.is_ident(own));
                }
                Meta::Path(name) => out.traits.push(name),
                other => return Err(Error::new_spanned(other, "this is no argument of a view")),
            }
            if !input.is_empty() {
                input.parse::<Token![,]>()?;
            }
        }
        if (out.structs.is_empty() && out.paths.is_empty()) != is_unchecked {
            let message = "a view needs `of = GROUP_VERSION::Struct`, `of = \"Kind.path\"` for a \
                           built-in custom resource, or else `unchecked`";
            return Err(Error::new(Span::call_site(), message));
        }
        Ok(out)
    }
}

impl Arguments {
    fn add_target(&mut self, target: &Expr) -> syn::Result<()> {
        if let Expr::Array(targets) = target {
            return targets.elems.iter().try_for_each(|t| self.add_target(t));
        }
        match text_of(target) {
            Some(path) => self.paths.push(path),
            None => {
                let name = facts::name_of(target);
                facts::check_struct(&name).map_err(|why| Error::new_spanned(target, why))?;
                self.structs.push(name);
            }
        }
        Ok(())
    }
}

/// A field with the options of its `#[serde(…)]`.
struct ViewField<'a> {
    field: &'a Field,
    options: Vec<Meta>,
}

impl ViewField<'_> {
    /// serde reports the attributes that cannot be parsed.
    fn of(field: &Field) -> ViewField<'_> {
        let attributes = field.attrs.iter().filter(|a| a.path().is_ident("serde"));
        let parser = Punctuated::<Meta, Token![,]>::parse_terminated;
        let lists = attributes.flat_map(|attribute| attribute.parse_args_with(parser));
        let options = lists.flatten().collect();
        ViewField { field, options }
    }

    fn has_option(&self, name: &str) -> bool {
        self.options.iter().any(|o| o.path().is_ident(name))
    }

    /// The first word of its type.
    fn type_name(&self) -> String {
        match &self.field.ty {
            Type::Path(ty) => ty.path.segments[0].ident.to_string(),
            _ => String::new(),
        }
    }

    /// The name in JSON, and its aliases.
    fn json_names(&self) -> Vec<String> {
        let is_name = |o: &&Meta| o.path().is_ident("rename") || o.path().is_ident("alias");
        let given = self.options.iter().filter(is_name);
        let given = given.filter_map(|o| text_of(&o.require_name_value().ok()?.value));
        let mut names = Vec::from_iter(given);
        if let Some(name) = &self.field.ident
            && !self.has_option("rename")
        {
            let name = name.unraw().to_string();
            let mut words = name.split('_');
            let mut camel_case = words.next().unwrap_or_default().to_owned();
            for mut letters in words.map(str::chars) {
                camel_case.extend(letters.next().map(|c| c.to_ascii_uppercase()));
                camel_case.extend(letters);
            }
            names.push(camel_case);
        }
        names
    }

    fn needs_default_for_null(&self) -> bool {
        let own_decoding = ["deserialize_with", "flatten", "skip", "with"];
        !own_decoding.iter().any(|option| self.has_option(option))
            && !PLAIN_TYPES.contains(&&*self.type_name())
    }

    /// Checks its names, and returns the statements by which the compiler checks its type.
    fn check(&self, of: &Arguments) -> Result<TokenStream, String> {
        let mut types = Vec::new();
        if self.has_option("skip") {
            return Ok(TokenStream::new());
        }
        if !self.has_option("flatten") {
            for name in self.json_names() {
                if !of.paths.is_empty() {
                    definitions::check_field(&definitions::read()?, &of.paths, &name)?;
                }
                if !of.structs.is_empty() {
                    types.extend(facts::types_of_field(&of.structs, &name)?);
                }
            }
        } else if !self.type_name().ends_with("Map") {
            types.extend(of.structs.iter().map(String::as_str));
        }
        types.sort_unstable();
        types.dedup();
        let own = &self.field.ty;
        let types = types.into_iter().map(facts::rust_type);
        Ok(quote!(#(::kontiki_api::view_of::check::<#own, #types>();)*))
    }
}

pub(crate) fn expand(arguments: &Arguments, mut item: ItemStruct) -> TokenStream {
    let mut checks = TokenStream::new();
    for field in &mut item.fields {
        let view = ViewField::of(field);
        let checked = view.check(arguments);
        checks.extend(checked.unwrap_or_else(|why| {
            Error::new_spanned(field.ident.to_token_stream(), why).into_compile_error()
        }));
        if view.needs_default_for_null() {
            let attribute =
                parse_quote!(#[serde(deserialize_with = "::kontiki_api::meta::null_is_default")]);
            field.attrs.push(attribute);
        }
        if arguments.omits_empty {
            let attribute =
                parse_quote!(#[serde(skip_serializing_if = "::kontiki_api::meta::is_default")]);
            field.attrs.push(attribute);
        }
    }
    let traits = &arguments.traits;
    let name = &item.ident;
    let structs = arguments.structs.iter().map(|of| facts::rust_type(of));
    quote! {
        #[derive(#(#traits),*)]
        #[serde(rename_all = "camelCase", default)]
        #item
        #(impl ::kontiki_api::ViewOf<#structs> for #name {})*
        const _: fn() = || { #checks };
    }
}

//! The macros that check reads and writes of API objects against upstream's types.
//!
//! Entry points: [`macro@view`] and [`model!`], which are used and tested as those of
//! `kontiki_api`, and [`api_groups!`], which that crate calls once.
//!
//! Invariants: names and types come from `facts/`, which `cargo xtask upstream` writes, and from
//! which `kontiki-model` is generated too. The checks add no code to the binary.

mod definitions;
mod facts;
mod literal;
mod view_struct;

use proc_macro::TokenStream;
use syn::parse_macro_input;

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
    let arguments = parse_macro_input!(arguments as view_struct::Arguments);
    view_struct::expand(&arguments, parse_macro_input!(item as syn::ItemStruct)).into()
}

/// Builds an object, a part of one or a merge patch as a `kontiki_json::Value`. It has the syntax
/// of `json!` behind a type: `model!(core_v1::PodStatus, {"phase": PodPhase::Failed})`.
///
/// The type is one of these:
///
/// - A type of the model, such as `core_v1::Pod`, `List<core_v1::Taint>` or `Map<str>`. Each field
///   has to exist, and each expression has to implement `kontiki_api::ViewOf` for the type of its
///   place. Text in quotes can also be a constant of the field's enum.
/// - A path in the crate's `definitions.txt`, such as `"Machine.status"`. Only the names of fields
///   are checked, and the types in `metadata`.
///
/// Every field can be `null`, and a struct can have the directives of a strategic merge patch. A
/// field with a question mark, as in `"hostname"?: hostname`, is left out if its value is `null`.
#[proc_macro]
pub fn model(input: TokenStream) -> TokenStream {
    let literal = parse_macro_input!(input as literal::TypedLiteral);
    literal.expand().into()
}

/// Declares a module for each API group, with a type without values for each of its structs, and a
/// call of `enumeration!` for each of its enums.
#[proc_macro]
pub fn api_groups(_: TokenStream) -> TokenStream {
    facts::tokens(&facts::modules()).into()
}

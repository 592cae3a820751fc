//! The types that `build.rs` generates, and the macros that its output calls.

#![allow(
    missing_docs,
    unused_qualifications,
    clippy::upper_case_acronyms,
    clippy::enum_variant_names,
    clippy::wrong_self_convention,
    reason = "the code is generated, with upstream's names"
)]

/// Takes the method, the index in `NAMES` and the type of each field, and then the method and the
/// type of each inlined struct.
macro_rules! structure {
    ($name:ident { $($field:ident $id:literal $ty:ty,)* $(; $part:ident $part_ty:ty)* }) => {
        pub enum $name {}

        impl FieldType for $name {}

        impl $name {
            #[inline]
            pub fn of(value: &kontiki_json::Value) -> Field<'_, $name> {
                Field::root(value)
            }

            #[inline]
            pub fn of_mut(value: &mut kontiki_json::Value) -> FieldMut<'_, $name> {
                FieldMut::root(value)
            }
        }

        impl<'a> Field<'a, $name> {
            $(#[inline] pub fn $field(&self) -> Field<'a, $ty> { self.child($id) })*
            $(#[inline] pub fn $part(&self) -> Field<'a, $part_ty> { self.cast() })*
        }

        impl FieldMut<'_, $name> {
            $(#[inline] pub fn $field(&mut self) -> FieldMut<'_, $ty> { self.child($id) })*
            $(#[inline] pub fn $part(&mut self) -> FieldMut<'_, $part_ty> { self.cast() })*
        }
    };
}

macro_rules! enumeration {
    ($name:ident { $($variant:ident $text:literal),* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($variant),* }

        impl FieldType for $name {
            #[inline]
            fn zero() -> kontiki_json::Value {
                str::zero()
            }
        }

        impl Text for $name {}

        impl Enum for $name {
            const ALL: &'static [$name] = &[$($name::$variant),*];

            #[inline]
            fn as_str(self) -> &'static str {
                [$($text),*][self as usize]
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/model.rs"));

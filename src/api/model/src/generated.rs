//! The types that `build.rs` generates, and the macros that its output calls.

#![allow(
    missing_docs,
    unused_qualifications,
    clippy::upper_case_acronyms,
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

/// The enums are those of `kontiki-api`, where views use them too.
macro_rules! enumeration {
    ($module:ident $name:ident) => {
        pub use kontiki_api::$module::$name;

        impl FieldType for $name {
            #[inline]
            fn zero() -> kontiki_json::Value {
                str::zero()
            }
        }

        impl Text for $name {}

        impl Enum for $name {
            const ALL: &'static [$name] = <$name as kontiki_api::Constants>::ALL;

            #[inline]
            fn as_str(self) -> &'static str {
                kontiki_api::Constants::text(self)
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/model.rs"));

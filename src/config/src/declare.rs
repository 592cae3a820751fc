//! The macro that declares settings.

/// Declares a section: a struct with a field and a [`Key`](crate::Key) for each setting.
///
/// `#[section]` has the path and the [`Audience`](crate::Audience). `#[setting]` has the
/// [`Scope`](crate::Scope), the [`Effect`](crate::Effect), and any options of
/// [`Setting`](crate::Setting). The doc comment is the help text, and the default is written as the
/// flag takes it.
///
/// ```
/// kontiki_config::settings! {
///     /// An example.
///     #[section("example", All)]
///     pub struct ExampleSettings {
///         /// Number of attempts
///         #[setting(Machine, Restart, range(1, 9))]
///         pub attempts_max: u32 = "3",
///     }
/// }
/// assert_eq!(ExampleSettings::attempts_max.to_string(), "example.attemptsMax");
/// ```
///
/// A setting without a scope does not compile:
///
/// ```compile_fail
/// kontiki_config::settings! {
///     /// An example.
///     #[section("example", All)]
///     pub struct ExampleSettings {
///         /// Number of attempts
///         #[setting(Restart, range(1, 9))]
///         pub attempts_max: u32 = "3",
///     }
/// }
/// ```
#[macro_export]
macro_rules! settings {
    (
        $(#[doc = $about:literal])+
        #[section($path:literal, $audience:ident)]
        pub struct $name:ident {$(
            $(#[doc = $doc:literal])+
            #[setting($scope:ident, $effect:ident $(, $option:ident $(($($argument:expr),+))?)*)]
            pub $field:ident: $type:ty $(= $default:literal)?,
        )*}
        $(sections { $(pub $child:ident: $child_type:ty,)+ })?
    ) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $($(#[doc = $doc])+ pub $field: $type,)*
            $($(#[doc = "A section."] pub $child: $child_type,)+)?
        }

        #[allow(non_upper_case_globals, reason = "a key has the name of its field")]
        impl $name {$(
            $(#[doc = $doc])+
            pub const $field: $crate::Key<$type> = $crate::Key::new(
                $crate::Setting::new::<$type>(
                    ($path, $crate::Audience::$audience),
                    (stringify!($field), concat!($($doc),+)),
                    $crate::Scope::$scope,
                    $crate::Effect::$effect,
                )
                $(.with_default($default))?
                $(.$option($($($argument),+)?))*
            );
        )*}

        impl $crate::Section for $name {
            fn declare(catalogue: &mut $crate::Catalogue) {
                catalogue.sections.push(($path, concat!($($about),+).trim_start()));
                $(catalogue.settings.push(*$name::$field);)*
                $($(<$child_type>::declare(catalogue);)+)?
            }

            fn read(document: &$crate::Map) -> Result<$name, $crate::FieldErrors> {
                Ok($name {
                    $($field: $name::$field.read(document)?,)*
                    $($($child: <$child_type>::read(document)?,)+)?
                })
            }
        }
    };
}

//! The macro [`json!`](crate::json).

/// Builds a [`Value`](crate::Value) from JSON syntax, in which keys and values can be expressions.
/// A key converts into a `String`, and a value is borrowed and serialized.
///
/// ```
/// let name = "web";
/// let pod = kontiki_json::json!({"metadata": {"name": name}, "ports": [80, null]});
/// assert_eq!(pod.to_string(), r#"{"metadata":{"name":"web"},"ports":[80,null]}"#);
/// ```
///
/// # Panics
/// An expression cannot be serialized, as a map whose keys are structs.
#[macro_export]
macro_rules! json {
    // The brackets hold the items so far. An item is a single token, which may be JSON syntax, or
    // else an expression.
    (@items [$($done:expr,)*]) => { ::std::vec![$($done),*] };
    (@items [$($done:expr,)*] $item:tt $(, $($rest:tt)*)?) => {
        $crate::json!(@items [$($done,)* $crate::json!($item),] $($($rest)*)?)
    };
    (@items [$($done:expr,)*] $item:expr $(, $($rest:tt)*)?) => {
        $crate::json!(@items [$($done,)* $crate::json!($item),] $($($rest)*)?)
    };

    // The parentheses collect the tokens of a key, up to its colon.
    (@fields $map:ident ()) => {};
    (@fields $map:ident ($($key:tt)+) : $value:tt $(, $($rest:tt)*)?) => {
        $map.insert(($($key)+).into(), $crate::json!($value));
        $crate::json!(@fields $map () $($($rest)*)?);
    };
    (@fields $map:ident ($($key:tt)+) : $value:expr $(, $($rest:tt)*)?) => {
        $map.insert(($($key)+).into(), $crate::json!($value));
        $crate::json!(@fields $map () $($($rest)*)?);
    };
    (@fields $map:ident ($($key:tt)*) $next:tt $($rest:tt)*) => {
        $crate::json!(@fields $map ($($key)* $next) $($rest)*);
    };

    (null) => { $crate::Value::Null };
    ([$($items:tt)*]) => { $crate::Value::Array($crate::json!(@items [] $($items)*)) };
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ({$($fields:tt)+}) => {
        $crate::Value::Object({
            let mut map = $crate::Map::new();
            $crate::json!(@fields map () $($fields)+);
            map
        })
    };
    ($value:expr) => { $crate::Value::serialized(&$value) };
}

//! [`Lazy`]: a static that is made on first use.

use std::ops::Deref;
use std::sync::OnceLock;

/// As `LazyLock`, but the request that uses it first does not pay for it. A `LazyLock` would be
/// poisoned for good if that request ended inside it.
#[derive(Debug)]
pub struct Lazy<T> {
    value: OnceLock<T>,
    make: fn() -> T,
}

impl<T> Lazy<T> {
    /// `make` runs once.
    pub const fn new(make: fn() -> T) -> Lazy<T> {
        Lazy {
            value: OnceLock::new(),
            make,
        }
    }
}

impl<T> Deref for Lazy<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.value.get_or_init(|| crate::budget::exempt(self.make))
    }
}

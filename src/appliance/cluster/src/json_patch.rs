//! Writes a whole field of a status, which a merge patch cannot: it keeps the fields below.

use serde::Serialize;

/// The operation of a JSON patch that sets or replaces the field at a path.
#[derive(Serialize)]
pub struct AddField<T> {
    op: &'static str,
    path: String,
    value: T,
}

impl<T> AddField<T> {
    /// `path` is a JSON pointer, as in `/status`.
    pub fn new(path: impl Into<String>, value: T) -> AddField<T> {
        let path = path.into();
        AddField {
            op: "add",
            path,
            value,
        }
    }
}

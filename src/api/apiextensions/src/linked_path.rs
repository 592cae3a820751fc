//! [`FieldPath`]: the path of a field as a linked list on the stack, which is formatted only when
//! it is reported.

use kontiki_api::field::Path;

/// The path of a field, linked to that of its parent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    step: PathStep<'a>,
}

#[derive(Clone, Copy, Debug)]
enum PathStep<'a> {
    Child(&'a str),
    Key(&'a str),
    Index(usize),
}

impl<'a> FieldPath<'a> {
    /// The path of the object itself (empty).
    pub(crate) fn root() -> FieldPath<'a> {
        FieldPath::new("")
    }

    /// A path that begins with this name or path.
    pub(crate) fn new(start: &'a str) -> FieldPath<'a> {
        FieldPath {
            parent: None,
            step: PathStep::Child(start),
        }
    }

    fn with_step(&'a self, step: PathStep<'a>) -> FieldPath<'a> {
        FieldPath {
            parent: Some(self),
            step,
        }
    }

    pub(crate) fn child(&'a self, name: &'a str) -> FieldPath<'a> {
        self.with_step(PathStep::Child(name))
    }

    pub(crate) fn key(&'a self, key: &'a str) -> FieldPath<'a> {
        self.with_step(PathStep::Key(key))
    }

    pub(crate) fn index(&'a self, index: usize) -> FieldPath<'a> {
        self.with_step(PathStep::Index(index))
    }

    /// The path as text, as in `spec.ports[0]`; empty for the root.
    pub(crate) fn text(&self) -> String {
        let mut text = self.parent.map(FieldPath::text).unwrap_or_default();
        match self.step {
            PathStep::Child(name) if text.is_empty() => text.push_str(name),
            PathStep::Child(name) => text.extend([".", name]),
            PathStep::Key(key) => text.extend(["[", key, "]"]),
            PathStep::Index(i) => text.push_str(&format!("[{i}]")),
        }
        text
    }

    pub(crate) fn path(&self) -> Path {
        Path::new(&self.text())
    }
}

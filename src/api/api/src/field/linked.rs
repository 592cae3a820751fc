//! [`FieldPath`]: the path of a field as a linked list on the stack, for code that visits every
//! value of an object. It becomes a [`Path`] only when it is reported.

use super::Path;

/// The path of a field, linked to that of its parent.
#[derive(Clone, Copy, Debug)]
pub struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    step: PathStep<'a>,
}

/// A part of a [`FieldPath`].
#[derive(Clone, Copy, Debug)]
pub enum PathStep<'a> {
    /// `.name`
    Child(&'a str),
    /// `.name`, and the name of the Go struct that has this field.
    StructField(&'a str, &'a str),
    /// `[key]`
    Key(&'a str),
    /// `[index]`
    Index(usize),
}

impl<'a> FieldPath<'a> {
    /// The path of the object itself (empty).
    #[inline]
    pub fn root() -> FieldPath<'a> {
        FieldPath::new("")
    }

    /// A path that begins with this name or path.
    #[inline]
    pub fn new(start: &'a str) -> FieldPath<'a> {
        FieldPath {
            parent: None,
            step: PathStep::Child(start),
        }
    }

    /// This path and one more step.
    #[inline]
    pub fn join(&'a self, step: PathStep<'a>) -> FieldPath<'a> {
        FieldPath {
            parent: Some(self),
            step,
        }
    }

    /// `self.name`.
    #[inline]
    pub fn child(&'a self, name: &'a str) -> FieldPath<'a> {
        self.join(PathStep::Child(name))
    }

    /// `self[key]`.
    #[inline]
    pub fn key(&'a self, key: &'a str) -> FieldPath<'a> {
        self.join(PathStep::Key(key))
    }

    /// `self[index]`.
    #[inline]
    pub fn index(&'a self, index: usize) -> FieldPath<'a> {
        self.join(PathStep::Index(index))
    }

    /// The steps from the last to the first, without the start.
    #[inline]
    pub fn steps_upwards(&'a self) -> impl Iterator<Item = PathStep<'a>> {
        let paths = std::iter::successors(Some(self), |path| path.parent);
        paths.filter_map(|path| path.parent.and(Some(path.step)))
    }

    /// The path as text, as in `spec.ports[0]`; empty for the root.
    pub fn text(&self) -> String {
        let mut text = self.parent.map_or_default(FieldPath::text);
        match self.step {
            PathStep::Child(name) | PathStep::StructField(name, _) => {
                text.extend([if text.is_empty() { "" } else { "." }, name]);
            }
            PathStep::Key(key) => text.extend(["[", key, "]"]),
            PathStep::Index(i) => text.push_str(&format!("[{i}]")),
        }
        text
    }

    /// The path for an error.
    pub fn path(&self) -> Path {
        Path(self.text())
    }
}

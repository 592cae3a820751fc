//! The field path of a value during CEL validation, as a linked list that is formatted only for an
//! error.

use kontiki_api::field::Path;

/// A field path, linked to its parent's path.
#[derive(Clone, Copy, Debug)]
pub(super) struct ValuePath<'a> {
    parent: Option<&'a ValuePath<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    Start(&'a Path),
    Child(&'a str),
    Key(&'a str),
    Index(usize),
}

impl<'a> ValuePath<'a> {
    pub(super) fn start(at: &'a Path) -> ValuePath<'a> {
        ValuePath {
            parent: None,
            step: Step::Start(at),
        }
    }

    fn with_step(&'a self, step: Step<'a>) -> ValuePath<'a> {
        ValuePath {
            parent: Some(self),
            step,
        }
    }

    pub(super) fn child(&'a self, name: &'a str) -> ValuePath<'a> {
        self.with_step(Step::Child(name))
    }

    pub(super) fn key(&'a self, key: &'a str) -> ValuePath<'a> {
        self.with_step(Step::Key(key))
    }

    pub(super) fn index(&'a self, index: usize) -> ValuePath<'a> {
        self.with_step(Step::Index(index))
    }

    pub(super) fn path(&self) -> Path {
        let parent = self.parent.map(ValuePath::path).unwrap_or_default();
        match self.step {
            Step::Start(at) => at.clone(),
            Step::Child(name) => parent.child(name),
            Step::Key(key) => parent.key(key),
            Step::Index(index) => parent.index(index),
        }
    }
}

//! The field path of a value during CEL validation, as a linked list that is formatted only for an
//! error.

use kontiki_api::field::Path;

/// A field path, linked to its parent's path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    above: Option<&'a Place<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    Start(&'a Path),
    Child(&'a str),
    Key(&'a str),
    Index(usize),
}

impl<'a> Place<'a> {
    pub(super) fn start(at: &'a Path) -> Place<'a> {
        Place {
            above: None,
            step: Step::Start(at),
        }
    }

    fn below(&'a self, step: Step<'a>) -> Place<'a> {
        Place {
            above: Some(self),
            step,
        }
    }

    pub(super) fn child(&'a self, name: &'a str) -> Place<'a> {
        self.below(Step::Child(name))
    }

    pub(super) fn key(&'a self, key: &'a str) -> Place<'a> {
        self.below(Step::Key(key))
    }

    pub(super) fn index(&'a self, index: usize) -> Place<'a> {
        self.below(Step::Index(index))
    }

    pub(super) fn path(&self) -> Path {
        let above = self.above.map(Place::path).unwrap_or_default();
        match self.step {
            Step::Start(at) => at.clone(),
            Step::Child(name) => above.child(name),
            Step::Key(key) => above.key(key),
            Step::Index(index) => above.index(index),
        }
    }
}

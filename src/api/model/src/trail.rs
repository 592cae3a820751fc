//! The way from an object to one of its fields, without an allocation.

use kontiki_api::field::Path;

/// The deepest fields are the values of a pod's affinity in a CronJob, 15 steps from the object.
const STEPS_MAX: usize = 16;
/// Marks the index of a list's item. Smaller steps are indexes of field names.
const INDEX: u32 = 1 << 31;
const KEY: u32 = u32::MAX;

#[derive(Clone, Copy, Default)]
pub(crate) struct Trail<'a> {
    /// The path at which the steps begin.
    start: &'a str,
    /// The key of the step `KEY`. No built-in type has a map within a map.
    key: &'a str,
    steps: [u32; STEPS_MAX],
    len: usize,
}

impl<'a> Trail<'a> {
    pub(crate) fn starting_at(path: &'a Path) -> Trail<'a> {
        Trail {
            start: path.as_str(),
            ..Trail::default()
        }
    }

    #[inline]
    pub(crate) fn field(mut self, id: u32) -> Trail<'a> {
        self.steps[self.len] = id;
        self.len += 1;
        self
    }

    #[inline]
    pub(crate) fn index(self, index: usize) -> Trail<'a> {
        self.field(INDEX | index as u32)
    }

    #[inline]
    pub(crate) fn key(self, key: &'a str) -> Trail<'a> {
        Trail { key, ..self }.field(KEY)
    }

    pub(crate) fn steps(&self) -> &[u32] {
        &self.steps[..self.len]
    }

    /// `names` has the names of the fields.
    pub(crate) fn to_path(self, names: &[&str]) -> Path {
        let start = Path::new(self.start);
        self.steps().iter().fold(start, |path, &step| match step {
            KEY => path.key(self.key),
            INDEX.. => path.index((step - INDEX) as usize),
            _ => path.child(names[step as usize]),
        })
    }
}

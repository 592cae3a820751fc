//! [`FieldErrors`]: all errors of a document, each with its path and a hint.

use std::fmt;

/// An error of one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The path, as in `network.links[0].mtu`; empty for the whole document.
    pub path: String,
    /// The error and how to correct it.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            f.write_str(&self.message)
        } else {
            write!(f, "{}: {}", self.path, self.message)
        }
    }
}

/// The errors of a document. As the error of a function it has at least one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldErrors(Vec<FieldError>);

impl FieldErrors {
    /// A single error. The path is a text, or the key of a setting.
    pub fn at(path: impl fmt::Display, message: impl fmt::Display) -> FieldErrors {
        let mut errors = FieldErrors::default();
        errors.add(path, message);
        errors
    }

    /// Adds an error.
    pub fn add(&mut self, path: impl fmt::Display, message: impl fmt::Display) {
        self.0.push(FieldError {
            path: path.to_string(),
            message: message.to_string(),
        });
    }

    /// Returns the value of a result, or adds its errors.
    pub fn collect<T>(&mut self, result: Result<T, FieldErrors>) -> Option<T> {
        result.map_err(|errors| self.0.extend(errors.0)).ok()
    }

    /// Returns the value if there are no errors.
    ///
    /// # Errors
    /// These, if there are any.
    pub fn or<T>(self, value: T) -> Result<T, FieldErrors> {
        if self.0.is_empty() {
            Ok(value)
        } else {
            Err(self)
        }
    }

    /// The same errors in a document that has this one at `parent`.
    #[must_use]
    pub fn below(mut self, parent: impl fmt::Display) -> FieldErrors {
        for error in &mut self.0 {
            let is_field = !error.path.is_empty() && !error.path.starts_with('[');
            error.path = format!("{parent}{}{}", if is_field { "." } else { "" }, error.path);
        }
        self
    }

    /// Iterates over the errors.
    pub fn iter(&self) -> impl Iterator<Item = &FieldError> {
        self.0.iter()
    }
}

impl fmt::Display for FieldErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.0.iter().enumerate() {
            let separator = if i == 0 { "" } else { "\n" };
            write!(f, "{separator}{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for FieldErrors {}

/// The message for a field that is not among the known ones.
pub(crate) fn unknown_field(name: &str, known: &[&str]) -> String {
    match closest_name(name, known.iter().copied()) {
        Some(suggestion) => format!("unknown field; did you mean `{suggestion}`?"),
        None if known.is_empty() => "unknown field".to_owned(),
        None => format!("unknown field; known fields are {}", known.join(", ")),
    }
}

/// Appends a field to a path, as in `registries."docker.io"`.
pub(crate) fn field_path(parent: &str, name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let dot = if parent.is_empty() { "" } else { "." };
    if name.chars().all(is_plain) {
        format!("{parent}{dot}{name}")
    } else {
        format!("{parent}{dot}{name:?}")
    }
}

/// The known name that is closest to this one, if it is close enough for a suggestion.
pub fn closest_name<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let (distance, best) = known
        .into_iter()
        .map(|k| (distance(&name.to_lowercase(), &k.to_lowercase()), k))
        .min_by_key(|(d, _)| *d)?;
    (distance <= best.len() / 2).then_some(best)
}

/// The Levenshtein distance.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, ca) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, cb) in b.iter().enumerate() {
            let next = (diagonal + usize::from(ca != *cb))
                .min(row[j] + 1)
                .min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], next);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_name_finds_the_closest_known_one() {
        let known = ["endpoints", "token", "caPin"];
        assert_eq!(closest_name("endpoint", known), Some("endpoints"));
        assert_eq!(closest_name("CAPIN", known), Some("caPin"));
        assert_eq!(closest_name("hostname", known), None);
    }
}

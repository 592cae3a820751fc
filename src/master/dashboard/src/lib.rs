//! The files of the dashboard, which `build.rs` bundles from `ui/`.
//!
//! Entry point: [`file()`], through which the API server serves them.
//!
//! Invariants: the page calls the API with the rights of its user, loads nothing from elsewhere,
//! and never interprets a text of the cluster as HTML.

static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The content of a file, compressed with gzip.
pub fn file(name: &str) -> Option<&'static [u8]> {
    FILES
        .iter()
        .find(|(found, _)| *found == name)
        .map(|(_, content)| *content)
}

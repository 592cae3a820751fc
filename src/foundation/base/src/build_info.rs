//! [`BuildInfo`].

/// The sources that the program was built from.
#[derive(Clone, Copy, Debug, Default)]
pub struct BuildInfo {
    /// The hash of the commit.
    pub commit: &'static str,
    /// `clean`, or `dirty` if files differed from the commit.
    pub tree_state: &'static str,
    /// The time of the commit, in RFC 3339 and UTC.
    pub date: &'static str,
}

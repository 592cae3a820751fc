//! Has no code. All crates depend on it, and its manifest turns on the features that any of them
//! needs. So cargo compiles a dependency once for all selections of packages, and tests run the
//! code that a release has.

//! Tests of the files of a release.

mod image;
mod install;

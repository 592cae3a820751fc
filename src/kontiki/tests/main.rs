//! Tests of the binary, and of the components of a master together.

mod cli;
mod envtest;
mod masters;

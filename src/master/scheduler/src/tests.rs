//! Tests of the running scheduler, and of its plugins beside a naive reference.

mod reference;
mod scheduling;

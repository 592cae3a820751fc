//! The same rules on the in-memory kernel and on Linux.

mod fake;
mod in_vm;
mod rules;

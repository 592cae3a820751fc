//! Tests of machine configs as users and the terraform modules write them.

mod documents;
mod sources;
mod stored;
mod terraform;

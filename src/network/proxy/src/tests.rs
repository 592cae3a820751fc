//! Tests of the running proxy, with fakes and in network namespaces.

mod netns;
mod recovery;

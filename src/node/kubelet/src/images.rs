//! Container images: references and pull policies, credentials, access to pulled images, and
//! garbage collection.

pub mod credential_providers;
pub mod gc;
pub(crate) mod pulled_images;
pub mod reference;
pub mod registry_credentials;
pub(crate) mod registry_mirrors;
pub(crate) mod source;

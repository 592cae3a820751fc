//! The HTTP server: accepts connections, authenticates and routes requests, and encodes the
//! responses of the engine.

pub(crate) mod body;
pub(crate) mod cluster_id;
pub(crate) mod connection;
pub(crate) mod discovery;
pub(crate) mod flowcontrol;
pub(crate) mod health;
mod list_body;
pub(crate) mod listener;
pub(crate) mod negotiate;
pub(crate) mod openapi;
mod pretty;
pub(crate) mod respond;
pub(crate) mod router;
pub(crate) mod sessions;
pub(crate) mod table;
pub(crate) mod watch_encoder;
pub(crate) mod websocket;

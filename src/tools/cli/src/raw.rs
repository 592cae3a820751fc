//! Requests to the API that need no informer.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use kontiki_api::Resource;
use kontiki_client::{RawResponse, RestClient};
use kontiki_reconcile::{CallError, Client};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

/// Sends a GET to an escaped path.
///
/// # Errors
/// The server refuses, or no master answers.
pub async fn get(client: &RestClient, path: &str) -> Result<RawResponse, CallError> {
    // The content type and the body are empty.
    client
        .request_raw(http::Method::GET, path, "", Bytes::new())
        .await
}

/// Lists all objects as the answering master has them, which needs no quorum. Those that cannot be
/// decoded are left out.
///
/// # Errors
/// The server refuses, or no master answers.
pub async fn list_cached<T: DeserializeOwned>(
    client: &RestClient,
    resource: &Resource,
) -> Result<Vec<T>, CallError> {
    list_cached_with(client, resource, |item| serde_json::from_str(item).ok()).await
}

/// As [`list_cached`], with a function that gets the JSON of one object after the other.
///
/// # Errors
/// The server refuses, or no master answers.
pub async fn list_cached_with<T>(
    client: &RestClient,
    resource: &Resource,
    mut decode: impl FnMut(&str) -> Option<T>,
) -> Result<Vec<T>, CallError> {
    #[derive(Deserialize)]
    struct List<'a> {
        #[serde(borrow)]
        items: Option<Vec<&'a RawValue>>,
    }
    let path = format!("{}?resourceVersion=0", resource.path(None, None));
    let body = get(client, &path).await?.body;
    let list: List<'_> =
        serde_json::from_slice(&body).map_err(|e| CallError::Malformed(e.to_string()))?;
    let items = list.items.into_iter().flatten();
    Ok(items.filter_map(|item| decode(item.get())).collect())
}

/// A client for objects, whose writes have the field manager `kontiki`.
pub(crate) fn api_client(rest_client: &RestClient) -> Client {
    Client::new(Arc::new(rest_client.clone()), "kontiki")
}

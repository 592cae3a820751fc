//! Google Cloud. An instance gets an [identity token] with the cluster's CA pin as its audience,
//! and a master verifies it with Google's public keys.
//!
//! [identity token]: https://cloud.google.com/compute/docs/instances/verifying-instance-identity

use std::sync::Arc;

use async_trait::async_trait;
use http::StatusCode;
use kontiki_api::object::{list, text};
use kontiki_auth::authenticator::TokenAuthenticator;
use kontiki_auth::authenticator::jwt::{
    AuthenticationConfiguration, FetchError, HttpsJsonClient, JwtAuthenticator,
};
use kontiki_base::{Clock, Tasks};
use kontiki_json::{Value, json};
use kontiki_machine::metadata::Instance;

use crate::transport::{CloudError, Transport, get};

const ACCOUNT_PATH: &str = "/computeMetadata/v1/instance/service-accounts/default";
const PROJECTS_URL: &str = "https://compute.googleapis.com/compute/v1/projects";

fn audience(ca_pin: &str) -> String {
    format!("kontiki-{}", ca_pin.replace(':', "-"))
}

pub(crate) async fn identity_proof(
    transport: &dyn Transport,
    ca_pin: &str,
) -> Result<String, CloudError> {
    let path = format!(
        "{ACCOUNT_PATH}/identity?format=full&audience={}",
        audience(ca_pin)
    );
    transport.metadata(&path).await
}

/// The document; `None` if it does not exist.
async fn get_json(
    transport: &dyn Transport,
    url: &str,
    headers: &[(&str, &str)],
) -> Result<Option<Value>, CloudError> {
    let (status, body) = transport.send(get(url, headers)?).await?;
    match serde_json::from_str::<Value>(&body) {
        Ok(document) if status.is_success() => Ok(Some(document)),
        Ok(_) if status == StatusCode::NOT_FOUND => Ok(None),
        _ => Err(CloudError::Refused(format!("{url} answers {status}"))),
    }
}

struct KeyClient(Arc<dyn Transport>);

#[async_trait]
impl HttpsJsonClient for KeyClient {
    async fn get(&self, url: &str, _: &str) -> Result<Value, FetchError> {
        let document = get_json(&*self.0, url, &[]).await?;
        Ok(document.ok_or("there is no such document")?)
    }
}

pub(crate) struct Verifier(JwtAuthenticator);

impl Verifier {
    pub(crate) fn new(
        transport: &Arc<dyn Transport>,
        account: &str,
        ca_pin: &str,
        clock: &Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Verifier {
        // Only tokens from the metadata service have the claim with the instance.
        let document = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
            "jwt": [{
                "issuer": {"url": "https://accounts.google.com", "audiences": [audience(ca_pin)]},
                "claimValidationRules": [{"claim": "email", "requiredValue": account}],
                "claimMappings": {"username": {"expression": "claims.google.compute_engine.instance_name"}},
            }],
        });
        let configuration = AuthenticationConfiguration::parse(&document.to_string(), &[]);
        let tokens =
            JwtAuthenticator::new(Arc::new(KeyClient(transport.clone())), clock.clone(), tasks);
        tokens.configure(configuration.expect("only the values of claims vary"));
        Verifier(tokens)
    }

    /// Returns the name of the instance.
    pub(crate) async fn verify(&self, proof: &str) -> Result<String, CloudError> {
        let user = self.0.authenticate_token(proof).await.ok().flatten();
        let why = "it is not a valid token for this cluster, of an instance with the service account of --cloud-worker-identity";
        Ok(user.ok_or_else(|| CloudError::Refused(why.into()))?.name)
    }
}

/// Looks in all zones of the region.
pub(crate) async fn is_deleted(
    transport: &dyn Transport,
    own: &Instance,
    name: &str,
) -> Result<bool, CloudError> {
    let token = transport.metadata(&format!("{ACCOUNT_PATH}/token")).await?;
    let token: Value = serde_json::from_str(&token).map_err(std::io::Error::from)?;
    let authorization = format!("Bearer {}", text(&token, &["access_token"]));
    let headers = [("authorization", authorization.as_str())];
    let project = &own.account;
    let url = format!("{PROJECTS_URL}/{project}/regions/{}", own.region);
    let region = get_json(transport, &url, &headers)
        .await?
        .unwrap_or_default();
    let zones = list(&region, &["zones"]).iter();
    let zones: Vec<&str> = zones
        .filter_map(|url| url.as_str()?.rsplit('/').next())
        .collect();
    if zones.is_empty() {
        return Err(CloudError::Refused(format!("{url} lists no zones")));
    }
    for zone in zones {
        let url = format!("{PROJECTS_URL}/{project}/zones/{zone}/instances/{name}");
        if get_json(transport, &url, &headers).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

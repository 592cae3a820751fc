//! AWS. An instance signs a request for [GetCallerIdentity] with the credentials of its IAM role,
//! and a master sends it. The answer names the role and the instance. The signature covers the
//! cluster's CA pin, and expires after 15 minutes.
//!
//! [GetCallerIdentity]: https://docs.aws.amazon.com/STS/latest/APIReference/API_GetCallerIdentity.html

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kontiki_api::object::text;
use kontiki_json::Value;
use kontiki_machine::metadata::Instance;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;

use crate::transport::{CloudError, Transport, get};

const CLUSTER_HEADER: &str = "x-kontiki-cluster";
/// The headers that a proof consists of.
const PROOF_HEADERS: [&str; 4] = [
    "authorization",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-security-token",
];
const SIGNED_HEADERS: &str =
    "SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-security-token;x-kontiki-cluster";
const IDENTITY_QUERY: &str = "Action=GetCallerIdentity&Version=2011-06-15";
const CREDENTIALS_PATH: &str = "/latest/meta-data/iam/security-credentials/";

fn url(service: &str, region: &str, query: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{country}/?{query}")
}

async fn sign(
    transport: &dyn Transport,
    request: &mut HttpRequest,
    service: &str,
    region: &str,
) -> Result<(), CloudError> {
    let role = match transport.metadata(CREDENTIALS_PATH).await {
        Err(CloudError::Metadata(e)) if e.kind() == std::io::ErrorKind::NotFound => {
            return Err(CloudError::Refused(
                "this instance has no instance profile".into(),
            ));
        }
        role => role?,
    };
    let document = transport
        .metadata(&format!("{CREDENTIALS_PATH}{role}"))
        .await?;
    let document: Value = serde_json::from_str(&document).map_err(std::io::Error::from)?;
    let field = |name| text(&document, &[name]).to_owned();
    let credential = AwsCredential {
        key_id: field("AccessKeyId"),
        secret_key: field("SecretAccessKey"),
        token: Some(field("Token")),
    };
    let signed = AwsAuthorizer::new(&credential, service, region).try_authorize(request, None);
    signed.map_err(|e| CloudError::Refused(e.to_string()))
}

/// The text of the first XML element with this name.
fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0.trim())
}

async fn call(transport: &dyn Transport, request: HttpRequest) -> Result<String, CloudError> {
    let (status, body) = transport.send(request).await?;
    if !status.is_success() {
        let code = element(&body, "Code").unwrap_or_default();
        return Err(CloudError::Refused(format!("AWS answers {status} {code}")));
    }
    Ok(body)
}

pub(crate) async fn identity_proof(
    transport: &dyn Transport,
    ca_pin: &str,
) -> Result<String, CloudError> {
    let region = transport.instance().await?.region;
    let mut request = get(
        &url("sts", &region, IDENTITY_QUERY),
        &[(CLUSTER_HEADER, ca_pin)],
    )?;
    sign(transport, &mut request, "sts", &region).await?;
    let values = PROOF_HEADERS.map(|name| request.headers()[name].as_bytes());
    Ok(BASE64.encode(values.join(&b'\n')))
}

/// The start of the ARNs of a role's sessions, which lack the role's path.
pub(crate) fn session_prefix(role: &str) -> Option<String> {
    let ["arn", partition, "iam", "", account, resource] = role.split(':').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let name = resource.strip_prefix("role/")?.rsplit('/').next()?;
    Some(format!(
        "arn:{partition}:sts::{account}:assumed-role/{name}/"
    ))
}

pub(crate) struct Verifier {
    pub(crate) role: String,
    pub(crate) ca_pin: String,
}

impl Verifier {
    /// Returns the ID of the instance.
    pub(crate) async fn verify(
        &self,
        transport: &dyn Transport,
        proof: &str,
    ) -> Result<String, CloudError> {
        let proof = String::from_utf8(BASE64.decode(proof).unwrap_or_default()).unwrap_or_default();
        let mut headers: Vec<(&str, &str)> = PROOF_HEADERS.into_iter().zip(proof.lines()).collect();
        // AWS ignores a header that is not signed, and another service may hold such a request.
        let authorization = proof.lines().next().unwrap_or_default();
        let is_for_cluster = matches!(
            authorization.split(' ').collect::<Vec<_>>()[..],
            [_, _, signed, _] if signed.strip_suffix(',') == Some(SIGNED_HEADERS)
        );
        if !is_for_cluster || authorization.matches('=').count() != 3 {
            return Err(CloudError::Refused("it is not for a cluster on AWS".into()));
        }
        headers.push((CLUSTER_HEADER, &self.ca_pin));
        let region = transport.instance().await?.region;
        let answer = call(
            transport,
            get(&url("sts", &region, IDENTITY_QUERY), &headers)?,
        )
        .await?;
        let arn = element(&answer, "Arn").unwrap_or_default();
        let session = session_prefix(&self.role).and_then(|prefix| arn.strip_prefix(&prefix));
        // EC2 names the session after the instance.
        let instance = session.filter(|name| name.starts_with("i-"));
        let refused =
            || format!("{arn} is not an instance with the role of --cloud-worker-identity");
        Ok(instance
            .ok_or_else(|| CloudError::Refused(refused()))?
            .to_owned())
    }
}

/// A terminated instance is listed for an hour. A stopped one exists.
pub(crate) async fn is_deleted(
    transport: &dyn Transport,
    own: &Instance,
    role: &str,
    id: &str,
) -> Result<bool, CloudError> {
    // A master sees only the instances of its own account.
    if role.split(':').nth(4) != Some(&own.account) {
        return Ok(false);
    }
    let query = format!(
        "Action=DescribeInstances&Filter.1.Name=instance-id&Filter.1.Value.1={id}&Version=2016-11-15"
    );
    let mut request = get(&url("ec2", &own.region, &query), &[])?;
    sign(transport, &mut request, "ec2", &own.region).await?;
    let answer = call(transport, request).await?;
    match element(&answer, "instanceState").and_then(|state| element(state, "name")) {
        Some(state) => Ok(state == "terminated"),
        None if answer.contains("<reservationSet") && !answer.contains(id) => Ok(true),
        None => Err(CloudError::Refused(
            "the answer of AWS has no list of instances".into(),
        )),
    }
}

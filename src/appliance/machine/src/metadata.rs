//! Fetches the user data and the facts of an instance from a cloud's metadata service over HTTP.
//!
//! A machine queries only the service of its own cloud, which the firmware identifies.

use std::error::Error;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use http::header::CONTENT_LENGTH;
use http::{Request, StatusCode, request};
use http_body_util::{BodyExt, Limited};
use kontiki_api::object::text;
use kontiki_base::{Backoff, error_chain};
use kontiki_config::Cloud;
use kontiki_http::{ExternalClient, StallLimited};
use kontiki_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::sources::{ConfigCandidate, ConfigSource, DOCUMENT_BYTES_MAX, short_host_name};

/// The address of all metadata services.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);
/// How long a response may take to begin.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request is repeated. Then a machine that has booted before uses its stored config.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(4);

/// What a cloud knows of a machine. Facts that it does not have are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Instance {
    /// The name that is unique in the account: the ID on AWS, the name on Google Cloud.
    pub name: String,
    /// The `providerID` of its Node, in the format of the cloud's controller manager.
    pub provider_id: String,
    /// The account on AWS, the project on Google Cloud.
    pub account: String,
    /// The region.
    pub region: String,
    /// The zone.
    pub zone: String,
    /// The instance type.
    pub kind: String,
}

/// The metadata service of a cloud.
#[derive(Debug, PartialEq, Eq)]
pub struct MetadataService {
    /// The name of the cloud.
    pub cloud: &'static str,
    /// The cloud, as settings name it.
    pub id: Cloud,
    /// The prefix of the vendor or product name in the firmware (DMI).
    dmi_prefix: &'static str,
    user_data_path: &'static str,
    host_name_path: &'static str,
}

const SERVICES: [MetadataService; 4] = [
    MetadataService {
        cloud: "AWS",
        id: Cloud::Aws,
        dmi_prefix: "Amazon EC2",
        user_data_path: "/latest/user-data",
        host_name_path: "/latest/meta-data/local-hostname",
    },
    MetadataService {
        cloud: "Google Cloud",
        id: Cloud::Google,
        dmi_prefix: "Google",
        user_data_path: "/computeMetadata/v1/instance/attributes/user-data",
        host_name_path: "/computeMetadata/v1/instance/hostname",
    },
    MetadataService {
        cloud: "Hetzner Cloud",
        id: Cloud::Hetzner,
        dmi_prefix: "Hetzner",
        user_data_path: "/hetzner/v1/userdata",
        host_name_path: "/hetzner/v1/metadata/hostname",
    },
    MetadataService {
        cloud: "OpenStack",
        id: Cloud::Openstack,
        dmi_prefix: "OpenStack",
        user_data_path: "/openstack/latest/user_data",
        host_name_path: "/latest/meta-data/hostname",
    },
];

/// Detects the cloud by `sys_vendor` and `product_name` in `/sys/class/dmi/id`.
pub fn detect(vendor: &str, product: &str) -> Option<&'static MetadataService> {
    let matches = |s: &&MetadataService| {
        [vendor, product]
            .iter()
            .any(|t| t.starts_with(s.dmi_prefix))
    };
    SERVICES.iter().find(matches)
}

impl MetadataService {
    /// The service of a cloud.
    pub fn of(cloud: Cloud) -> &'static MetadataService {
        let found = SERVICES.iter().find(|service| service.id == cloud);
        found.expect("each cloud has a service")
    }

    /// Whether a source counts before this service is asked. Any workload can label its volume
    /// `cidata`, and it stays attached over a reboot.
    pub fn is_outranked_by(&self, source: ConfigSource) -> bool {
        match source {
            ConfigSource::CommandLine | ConfigSource::Esp => true,
            ConfigSource::ConfigDrive => self.id == Cloud::Openstack,
            ConfigSource::NoCloud | ConfigSource::Metadata => false,
        }
    }
}

/// Why an attempt has failed.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("the service returned {0}")]
    Status(StatusCode),
    #[error("there is no complete response")]
    Incomplete(#[source] Box<dyn Error + Send + Sync>),
}

impl AttemptError {
    fn incomplete(error: impl Into<Box<dyn Error + Send + Sync>>) -> AttemptError {
        AttemptError::Incomplete(error.into())
    }

    /// Early in a boot, EC2 can refuse a token that it has just issued.
    fn may_pass(&self) -> bool {
        match self {
            AttemptError::Status(status) => matches!(status.as_u16(), 401 | 408 | 429 | 500..),
            AttemptError::Incomplete(_) => true,
        }
    }
}

/// The client of a metadata service. It repeats a request that is throttled or cut off.
#[derive(Debug)]
pub struct MetadataClient {
    service: &'static MetadataService,
    http: ExternalClient<String>,
    address: SocketAddr,
    retry_period: Duration,
}

impl MetadataClient {
    /// A client for this service, at [`ADDRESS`].
    pub fn new(service: &'static MetadataService) -> MetadataClient {
        MetadataClient {
            service,
            http: ExternalClient::new(None),
            address: (ADDRESS, 80).into(),
            retry_period: RETRY_PERIOD,
        }
    }

    /// Fetches the machine config; `None` if the machine has no user data.
    ///
    /// # Errors
    /// The service does not respond, or refuses. It may recover.
    pub async fn fetch_config(&self) -> io::Result<Option<ConfigCandidate>> {
        let text = self.get(self.service.user_data_path).await?;
        let Some(text) = text.filter(|t| !t.trim_ascii().is_empty()) else {
            return Ok(None);
        };
        let name = self.get(self.service.host_name_path).await?;
        // The user data is only a candidate for the machine config, because it is not parsed yet.
        Ok(Some(ConfigCandidate {
            source: ConfigSource::Metadata,
            text,
            host_name: short_host_name(&String::from_utf8_lossy(&name.unwrap_or_default())),
        }))
    }

    /// Fetches a value.
    ///
    /// # Errors
    /// The service does not respond, or does not have the value.
    pub async fn fetch(&self, path: &str) -> io::Result<String> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("there is no {path}"));
        let value = self.get(path).await?.ok_or_else(missing)?;
        Ok(String::from_utf8_lossy(&value).trim().to_owned())
    }

    async fn fetch_json(&self, path: &str) -> io::Result<Value> {
        Ok(serde_json::from_str(&self.fetch(path).await?)?)
    }

    /// The last segment of a value of Google Cloud.
    async fn fetch_last_segment(&self, path: &str) -> io::Result<String> {
        let value = self.fetch(&format!("/computeMetadata/v1/{path}")).await?;
        Ok(value.rsplit('/').next().unwrap_or_default().to_owned())
    }

    /// Fetches the facts of this machine.
    ///
    /// # Errors
    /// See [`MetadataClient::fetch`].
    pub async fn fetch_instance(&self) -> io::Result<Instance> {
        let field = |document: &Value, name| text(document, &[name]).to_owned();
        let mut instance = Instance::default();
        match self.service.id {
            Cloud::Aws => {
                let document = self
                    .fetch_json("/latest/dynamic/instance-identity/document")
                    .await?;
                instance.name = field(&document, "instanceId");
                instance.account = field(&document, "accountId");
                instance.region = field(&document, "region");
                instance.zone = field(&document, "availabilityZone");
                instance.kind = field(&document, "instanceType");
                instance.provider_id = format!("aws:///{}/{}", instance.zone, instance.name);
            }
            Cloud::Google => {
                let project = self.fetch_last_segment("project/project-id").await?;
                instance.name = self.fetch_last_segment("instance/name").await?;
                instance.zone = self.fetch_last_segment("instance/zone").await?;
                instance.kind = self.fetch_last_segment("instance/machine-type").await?;
                let (region, _) = instance.zone.rsplit_once('-').unwrap_or_default();
                instance.region = region.to_owned();
                instance.provider_id =
                    format!("gce://{project}/{}/{}", instance.zone, instance.name);
                instance.account = project;
            }
            Cloud::Hetzner => {
                instance.name = self.fetch("/hetzner/v1/metadata/instance-id").await?;
                instance.zone = self.fetch("/hetzner/v1/metadata/availability-zone").await?;
                let (location, _) = instance.zone.split_once('-').unwrap_or_default();
                instance.region = location.to_owned();
                instance.provider_id = format!("hcloud://{}", instance.name);
            }
            Cloud::Openstack => {
                let document = self.fetch_json("/openstack/latest/meta_data.json").await?;
                instance.name = field(&document, "uuid");
                instance.zone = field(&document, "availability_zone");
                let kind = self.fetch("/latest/meta-data/instance-type").await;
                instance.kind = kind.unwrap_or_default();
                instance.provider_id = format!("openstack:///{}", instance.name);
            }
        }
        if instance.name.is_empty() {
            return Err(io::Error::other("the instance has no ID"));
        }
        Ok(instance)
    }

    /// `None` if the resource does not exist.
    async fn get(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        let deadline = Instant::now() + self.retry_period;
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        loop {
            match self.get_once(path).await {
                Ok(body) => return Ok(body),
                Err(e) if e.may_pass() && Instant::now() < deadline => {}
                Err(e) => return Err(io::Error::other(format!("{path}: {}", error_chain(&e)))),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn get_once(&self, path: &str) -> Result<Option<Vec<u8>>, AttemptError> {
        let request = Request::get(self.url(path));
        let request = match self.service.id {
            Cloud::Aws => {
                let for_token = Request::put(self.url("/latest/api/token"))
                    .header("X-aws-ec2-metadata-token-ttl-seconds", 60)
                    .header(CONTENT_LENGTH, 0);
                let token = self.send(for_token).await?.unwrap_or_default();
                request.header("X-aws-ec2-metadata-token", token.trim_ascii())
            }
            Cloud::Google => request.header("Metadata-Flavor", "Google"),
            Cloud::Hetzner | Cloud::Openstack => request,
        };
        self.send(request).await
    }

    /// The default port is left out, as the services check the header `Host`.
    fn url(&self, path: &str) -> String {
        match self.address.port() {
            80 => format!("http://{}{path}", self.address.ip()),
            _ => format!("http://{}{path}", self.address),
        }
    }

    async fn send(&self, request: request::Builder) -> Result<Option<Vec<u8>>, AttemptError> {
        let request = request.body(String::new());
        let sent = self.http.send(request.map_err(AttemptError::incomplete)?);
        let sent = timeout(RESPONSE_TIMEOUT, sent).await;
        let sent = sent.map_err(AttemptError::incomplete)?;
        let response = sent.map_err(AttemptError::incomplete)?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NO_CONTENT | StatusCode::NOT_FOUND => return Ok(None),
            status => return Err(AttemptError::Status(status)),
        }
        let body = Limited::new(StallLimited::from(response.into_body()), DOCUMENT_BYTES_MAX);
        let body = body.collect().await.map_err(AttemptError::Incomplete)?;
        Ok(Some(body.to_bytes().into()))
    }
}

#[cfg(test)]
mod tests;

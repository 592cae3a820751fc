//! Fetches the user data and the facts of an instance from a cloud's metadata service over HTTP.
//!
//! A machine queries only the service of its own cloud, which the firmware identifies.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use kontiki_api::object::text;
use kontiki_json::Value;

use crate::sources::{ConfigCandidate, ConfigSource, DOCUMENT_BYTES_MAX, short_host_name};
use kontiki_config::Cloud;

/// The address of all metadata services.
const ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)), 80);
/// The upper limit for the head of a response.
const HEADER_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;
/// The timeout for connecting and for reading.
const TIMEOUT: Duration = Duration::from_secs(5);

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
    id: Cloud,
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

/// Connects to the metadata service. The call blocks.
///
/// # Errors
/// No service answers.
pub fn connect() -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&ADDRESS, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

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

    /// Fetches the machine config; `None` if the machine has no user data. `connect` is
    /// [`connect`], or a fake.
    ///
    /// # Errors
    /// The service does not respond, or not with HTTP. It may recover.
    pub fn fetch_config<S: Read + Write>(
        &self,
        connect: impl Fn() -> io::Result<S>,
    ) -> io::Result<Option<ConfigCandidate>> {
        let headers = self.session_headers(&connect)?;
        let text = send_request(connect()?, "GET", self.user_data_path, &headers)?;
        let Some(text) = text.filter(|t| !t.trim_ascii().is_empty()) else {
            return Ok(None);
        };
        let name = send_request(connect()?, "GET", self.host_name_path, &headers)?;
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
    pub fn fetch<S: Read + Write>(
        &self,
        connect: impl Fn() -> io::Result<S>,
        path: &str,
    ) -> io::Result<String> {
        let headers = self.session_headers(&connect)?;
        let value = send_request(connect()?, "GET", path, &headers)?;
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("there is no {path}"));
        let value = value.ok_or_else(missing)?;
        Ok(String::from_utf8_lossy(&value).trim().to_owned())
    }

    /// Fetches the facts of this machine.
    ///
    /// # Errors
    /// See [`MetadataService::fetch`].
    pub fn fetch_instance<S: Read + Write>(
        &self,
        connect: impl Fn() -> io::Result<S>,
    ) -> io::Result<Instance> {
        let get = |path: &str| self.fetch(&connect, path);
        let json = |path| Ok::<Value, io::Error>(serde_json::from_str(&get(path)?)?);
        let field = |document: &Value, name| text(document, &[name]).to_owned();
        let mut instance = Instance::default();
        match self.id {
            Cloud::Aws => {
                let document = json("/latest/dynamic/instance-identity/document")?;
                instance.name = field(&document, "instanceId");
                instance.account = field(&document, "accountId");
                instance.region = field(&document, "region");
                instance.zone = field(&document, "availabilityZone");
                instance.kind = field(&document, "instanceType");
                instance.provider_id = format!("aws:///{}/{}", instance.zone, instance.name);
            }
            Cloud::Google => {
                let last_segment = |path: &str| -> io::Result<String> {
                    let value = get(&format!("/computeMetadata/v1/{path}"))?;
                    Ok(value.rsplit('/').next().unwrap_or_default().to_owned())
                };
                let project = last_segment("project/project-id")?;
                instance.name = last_segment("instance/name")?;
                instance.zone = last_segment("instance/zone")?;
                instance.kind = last_segment("instance/machine-type")?;
                let (region, _) = instance.zone.rsplit_once('-').unwrap_or_default();
                instance.region = region.to_owned();
                instance.provider_id =
                    format!("gce://{project}/{}/{}", instance.zone, instance.name);
                instance.account = project;
            }
            Cloud::Hetzner => {
                instance.name = get("/hetzner/v1/metadata/instance-id")?;
                instance.zone = get("/hetzner/v1/metadata/availability-zone")?;
                let (location, _) = instance.zone.split_once('-').unwrap_or_default();
                instance.region = location.to_owned();
                instance.provider_id = format!("hcloud://{}", instance.name);
            }
            Cloud::Openstack => {
                let document = json("/openstack/latest/meta_data.json")?;
                instance.name = field(&document, "uuid");
                instance.zone = field(&document, "availability_zone");
                instance.kind = get("/latest/meta-data/instance-type").unwrap_or_default();
                instance.provider_id = format!("openstack:///{}", instance.name);
            }
        }
        if instance.name.is_empty() {
            return Err(io::Error::other("the instance has no ID"));
        }
        Ok(instance)
    }

    /// The headers that the service requires, each with its line break.
    fn session_headers<S: Read + Write>(
        &self,
        connect: &impl Fn() -> io::Result<S>,
    ) -> io::Result<String> {
        Ok(match self.id {
            Cloud::Aws => {
                let lifetime = "X-aws-ec2-metadata-token-ttl-seconds: 60\r\n";
                let token = send_request(connect()?, "PUT", "/latest/api/token", lifetime)?;
                let token = String::from_utf8_lossy(token.as_deref().unwrap_or_default());
                format!("X-aws-ec2-metadata-token: {}\r\n", token.trim())
            }
            Cloud::Google => "Metadata-Flavor: Google\r\n".to_owned(),
            Cloud::Hetzner | Cloud::Openstack => String::new(),
        })
    }
}

/// Sends a request; `None` if the resource does not exist. The response of an HTTP/1.0 server ends
/// with the connection.
fn send_request(
    mut stream: impl Read + Write,
    method: &str,
    path: &str,
    headers: &str,
) -> io::Result<Option<Vec<u8>>> {
    let host = ADDRESS.ip();
    write!(
        stream,
        "{method} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: 0\r\n{headers}\r\n"
    )?;
    let mut response = Vec::new();
    let limit = (HEADER_BYTES_MAX + DOCUMENT_BYTES_MAX) as u64;
    stream.take(limit).read_to_end(&mut response)?;
    let invalid = |why: &dyn std::fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{path} returned {why}"))
    };
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(start)) = head.parse(&response) else {
        return Err(invalid(&"no status"));
    };
    let body = &response[start..];
    let mut lengths =
        (head.headers.iter()).filter(|h| h.name.eq_ignore_ascii_case("content-length"));
    match head.code.unwrap_or_default() {
        200 if lengths.all(|length| length.value == body.len().to_string().as_bytes()) => {
            Ok(Some(body.to_vec()))
        }
        200 => Err(invalid(&"a body of another length than it has announced")),
        204 | 404 => Ok(None),
        code => Err(invalid(&code)),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// A connection with a fixed response that records the request.
    struct FakeConnection<'a>(&'a [u8], &'a RefCell<String>);

    impl Read for FakeConnection<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }

    impl Write for FakeConnection<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            *self.1.borrow_mut() += &String::from_utf8_lossy(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn fetch(
        service: &MetadataService,
        responses: &[&str],
    ) -> (io::Result<Option<ConfigCandidate>>, String) {
        let (requests, next) = (RefCell::default(), RefCell::new(responses.iter()));
        let connect = || {
            let response = next.borrow_mut().next().expect("no further request");
            Ok(FakeConnection(response.as_bytes(), &requests))
        };
        let config = service.fetch_config(connect);
        (config, requests.into_inner())
    }

    #[test]
    fn the_cloud_is_detected_by_the_firmware() {
        let cloud = |vendor, product| detect(vendor, product).map(|s| s.cloud);
        let volumes = [
            ConfigSource::Esp,
            ConfigSource::ConfigDrive,
            ConfigSource::NoCloud,
        ];
        let first = |cloud| volumes.map(|v| MetadataService::of(cloud).is_outranked_by(v));
        assert_eq!(first(Cloud::Aws), [true, false, false]);
        assert_eq!(first(Cloud::Openstack), [true, true, false]);
        assert_eq!(cloud("Amazon EC2\n", "t3.small\n"), Some("AWS"));
        assert_eq!(
            cloud("Google", "Google Compute Engine"),
            Some("Google Cloud")
        );
        assert_eq!(cloud("Hetzner", "vServer"), Some("Hetzner Cloud"));
        assert_eq!(cloud("RDO", "OpenStack Compute"), Some("OpenStack"));
        assert_eq!(cloud("QEMU", "Standard PC"), None);
    }

    #[test]
    fn a_session_token_is_requested_where_the_cloud_requires_one() {
        let aws = detect("Amazon EC2", "").expect("known");
        let (found, requests) = fetch(
            aws,
            &[
                "HTTP/1.0 200 OK\r\nServer: x\r\n\r\nsecret",
                "HTTP/1.0 200 OK\r\n\r\nkind: MachineConfig\r\n\r\n",
                "HTTP/1.0 200 OK\r\n\r\nip-10-0-0-7.eu-central-1.compute.internal",
            ],
        );
        let found = found.expect("answered").expect("there is user data");
        assert_eq!(found.text, b"kind: MachineConfig\r\n\r\n");
        assert_eq!(found.host_name.as_deref(), Some("ip-10-0-0-7"));
        assert!(
            requests.starts_with("PUT /latest/api/token HTTP/1.0\r\n"),
            "{requests}"
        );
        let sent = requests.matches("X-aws-ec2-metadata-token: secret\r\n");
        assert_eq!(sent.count(), 2, "{requests}");
    }

    #[test]
    fn provider_ids_have_the_formats_of_the_controller_managers() {
        let aws = r#"{"instanceId": "i-1", "accountId": "123", "region": "eu-west-1", "availabilityZone": "eu-west-1a", "instanceType": "t3.small"}"#;
        let google = [
            "shop",
            "w-1",
            "projects/7/zones/us-east1-b",
            "projects/7/machineTypes/e2-small",
        ];
        let openstack = r#"{"uuid": "d8e0", "availability_zone": "nova"}"#;
        for (cloud, values, want) in [
            (
                Cloud::Aws,
                &["session", aws][..],
                "aws:///eu-west-1a/i-1 eu-west-1 eu-west-1a t3.small 123",
            ),
            (
                Cloud::Google,
                &google,
                "gce://shop/us-east1-b/w-1 us-east1 us-east1-b e2-small shop",
            ),
            (
                Cloud::Hetzner,
                &["42", "fsn1-dc14"],
                "hcloud://42 fsn1 fsn1-dc14  ",
            ),
            (
                Cloud::Openstack,
                &[openstack, "m1"],
                "openstack:///d8e0  nova m1 ",
            ),
        ] {
            let responses = values.iter().map(|v| format!("HTTP/1.0 200 OK\r\n\r\n{v}"));
            let responses: Vec<String> = responses.collect();
            let (requests, next) = (RefCell::default(), RefCell::new(responses.iter()));
            let connect = || {
                let response = next.borrow_mut().next().expect("no further request");
                Ok(FakeConnection(response.as_bytes(), &requests))
            };
            let i = MetadataService::of(cloud)
                .fetch_instance(connect)
                .expect("answered");
            let facts = [i.provider_id, i.region, i.zone, i.kind, i.account];
            assert_eq!(facts.join(" "), want);
        }
    }

    #[test]
    fn missing_user_data_is_no_config_and_a_broken_service_is_an_error() {
        let hetzner = detect("Hetzner", "").expect("known");
        let (found, _) = fetch(hetzner, &["HTTP/1.1 404 Not Found\r\n\r\nno"]);
        assert_eq!(found.expect("answered"), None);
        let cut = "HTTP/1.0 200 OK\r\ncontent-length: 9\r\n\r\nkind:";
        for broken in [
            cut,
            "",
            "HTTP/1.1 503 Busy\r\n\r\n",
            "SSH-2.0-x 200 \r\n\r\n",
        ] {
            let (found, _) = fetch(hetzner, &[broken]);
            let e = found.expect_err(broken).to_string();
            assert!(e.contains("/hetzner/v1/userdata returned"), "{e}");
        }
    }
}

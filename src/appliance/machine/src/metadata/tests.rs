//! Tests the client against a server on loopback that gives prepared responses.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

/// In a response, the place at which the server is silent for [`PAUSE`].
const PAUSE_MARK: char = '…';
/// A busy OpenStack takes this long.
const PAUSE: Duration = Duration::from_secs(6);
const NOT_FOUND: &str = "HTTP/1.1 404 Not Found\r\n\r\nno";

fn ok(body: &str) -> String {
    format!("HTTP/1.0 200 OK\r\n\r\n{body}")
}

/// Calls a client whose server gives each response once, on a connection of its own. Also returns
/// the requests.
async fn exchange<T>(
    cloud: Cloud,
    responses: &[&str],
    call: impl AsyncFnOnce(MetadataClient) -> T,
) -> (T, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = MetadataClient {
        address: listener.local_addr().expect("bound"),
        ..MetadataClient::new(MetadataService::of(cloud))
    };
    let mut requests = String::new();
    let serve = async {
        for response in responses {
            let mut stream = BufReader::new(listener.accept().await.expect("a client").0);
            let start = requests.len();
            while !requests[start..].ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut requests).await.expect("a line"), 0);
            }
            for (i, part) in response.split(PAUSE_MARK).enumerate() {
                if i > 0 {
                    sleep(PAUSE).await;
                }
                // The client may have refused the response.
                let _sent = stream.write_all(part.as_bytes()).await;
            }
        }
        listener.accept().await
    };
    let result = tokio::select! {
        result = call(client) => result,
        _ = serve => panic!("there is one request too many"),
    };
    (result, requests)
}

async fn fetch_config(cloud: Cloud, responses: &[&str]) -> (Option<ConfigCandidate>, String) {
    let call = async |client: MetadataClient| client.fetch_config().await.expect("answered");
    exchange(cloud, responses, call).await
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

#[tokio::test]
async fn each_attempt_has_a_new_session_token_where_the_cloud_requires_one() {
    let responses = [
        &ok("early"),
        "HTTP/1.0 401 Unauthorized\r\n\r\n",
        &ok("secret"),
        &ok("kind: MachineConfig\r\n\r\n"),
        &ok("secret"),
        &ok("ip-10-0-0-7.eu-central-1.compute.internal"),
    ];
    let (found, requests) = fetch_config(Cloud::Aws, &responses).await;
    let found = found.expect("there is user data");
    assert_eq!(found.text, b"kind: MachineConfig\r\n\r\n");
    assert_eq!(found.host_name.as_deref(), Some("ip-10-0-0-7"));
    assert!(requests.starts_with("PUT /latest/api/token "), "{requests}");
    assert!(requests.contains("content-length: 0\r\n"), "{requests}");
    let sent = requests.matches("x-aws-ec2-metadata-token: secret\r\n");
    assert_eq!(sent.count(), 2, "{requests}");
}

#[tokio::test]
async fn provider_ids_have_the_formats_of_the_controller_managers() {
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
        let responses = Vec::from_iter(values.iter().map(|value| ok(value)));
        let responses = Vec::from_iter(responses.iter().map(String::as_str));
        let (i, _) = exchange(cloud, &responses, async |c| c.fetch_instance().await).await;
        let i = i.expect("answered");
        let facts = [i.provider_id, i.region, i.zone, i.kind, i.account];
        assert_eq!(facts.join(" "), want);
    }
}

#[tokio::test]
async fn missing_user_data_is_no_config() {
    assert_eq!(fetch_config(Cloud::Hetzner, &[NOT_FOUND]).await.0, None);
}

#[tokio::test]
async fn a_service_that_throttles_or_cuts_its_response_is_asked_again() {
    for broken in [
        "HTTP/1.1 429 Too Many Requests\r\n\r\n",
        "HTTP/1.1 503 Busy\r\n\r\n",
        "HTTP/1.0 200 OK\r\ncontent-length: 9\r\n\r\nkind:",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nkind:\r\n",
        "HTTP/1.1 200 OK\r\ncontent-",
        "SSH-2.0-x 200 \r\n\r\n",
        "",
    ] {
        let (found, _) = fetch_config(Cloud::Hetzner, &[broken, &ok("whole"), NOT_FOUND]).await;
        assert_eq!(found.expect(broken).text, b"whole", "{broken}");
    }
}

#[tokio::test]
async fn a_slow_service_is_waited_for() {
    let fetch = async |slow| fetch_config(Cloud::Openstack, &[slow, NOT_FOUND]).await.0;
    let found = tokio::join!(
        fetch("…HTTP/1.0 200 OK\r\n\r\nwhole"),
        fetch("HTTP/1.0 200 OK\r\n\r\nwh…ole")
    );
    for found in <[_; 2]>::from(found) {
        assert_eq!(found.expect("there is user data").text, b"whole");
    }
}

#[tokio::test]
async fn a_refusal_is_final_and_other_errors_are_after_the_retry_period() {
    for (status, retry_period) in [(403, RETRY_PERIOD), (503, Duration::ZERO)] {
        let call = async |mut client: MetadataClient| {
            client.retry_period = retry_period;
            client.fetch_config().await
        };
        let response = format!("HTTP/1.1 {status} No\r\n\r\n");
        let (found, _) = exchange(Cloud::Hetzner, &[&response], call).await;
        let error = found.expect_err("refused").to_string();
        let want = format!("/hetzner/v1/userdata: the service returned {status}");
        assert!(error.starts_with(&want), "{error}");
    }
}

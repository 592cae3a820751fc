//! Tests a bucket against a minimal S3 server on loopback, and a directory in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{BackupDestination, BucketOptions, Error, SnapshotName};
use bytes::Bytes;
use futures::TryStreamExt;
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport};
use parking_lot::Mutex;

const KEY_ID: &str = "TESTKEYID";
const CHECKSUM: &str = "x-amz-checksum-sha256";

#[derive(Default)]
struct FakeS3 {
    objects: Mutex<BTreeMap<String, Bytes>>,
    uploads: Mutex<BTreeMap<String, BTreeMap<u32, Bytes>>>,
    /// The number of remaining injected failures, by kind of request.
    failures: Mutex<BTreeMap<&'static str, u32>>,
    unsigned_requests: Mutex<u32>,
    /// Whether an upload has to have a checksum, as with Object Lock, or else must not have one.
    demands_checksum: Mutex<bool>,
    refused_uploads: Mutex<u32>,
}

impl FakeS3 {
    fn consume_injected_failure(&self, kind: &'static str) -> bool {
        let mut failures = self.failures.lock();
        match failures.get_mut(kind) {
            Some(left) if *left > 0 => {
                *left -= 1;
                true
            }
            _ => false,
        }
    }

    async fn respond(&self, request: HttpRequest) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a body").to_bytes();
        let authorization = head
            .headers
            .get("authorization")
            .and_then(|a| a.to_str().ok());
        let signed = authorization.is_some_and(|a| {
            a.starts_with(&format!("AWS4-HMAC-SHA256 Credential={KEY_ID}/"))
                && a.contains("Signature=")
        });
        if !signed {
            *self.unsigned_requests.lock() += 1;
            return xml_response(
                StatusCode::FORBIDDEN,
                "<Error><Code>AccessDenied</Code></Error>",
            );
        }
        let checksum = head.headers.get(CHECKSUM);
        if head.method == Method::PUT && checksum.is_some() != *self.demands_checksum.lock() {
            *self.refused_uploads.lock() += 1;
            let error = "<Error><Code>InvalidRequest</Code></Error>";
            return xml_response(StatusCode::BAD_REQUEST, error);
        }
        let path = head
            .uri
            .path()
            .strip_prefix("/bucket")
            .expect("the bucket's path")
            .trim_start_matches('/')
            .to_owned();
        let query: BTreeMap<String, String> = head
            .uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|p| !p.is_empty())
            .map(|p| p.split_once('=').unwrap_or((p, "")))
            .map(|(k, v)| (k.to_owned(), v.replace("%2F", "/")))
            .collect();
        match (head.method, query.get("uploadId")) {
            (Method::GET, _) if query.contains_key("list-type") => self.list(&query),
            (Method::GET, _) => match self.objects.lock().get(&path) {
                Some(bytes) => Response::builder()
                    .header("etag", "\"e\"")
                    .header("last-modified", "Fri, 20 Nov 2026 19:00:00 GMT")
                    .header("content-length", bytes.len())
                    .body(Full::new(bytes.clone()))
                    .expect("an answer"),
                None => xml_response(
                    StatusCode::NOT_FOUND,
                    "<Error><Code>NoSuchKey</Code></Error>",
                ),
            },
            (Method::POST, None) if query.contains_key("uploads") => {
                self.uploads.lock().insert("u1".into(), BTreeMap::new());
                xml_response(
                    StatusCode::OK,
                    "<InitiateMultipartUploadResult><UploadId>u1</UploadId></InitiateMultipartUploadResult>",
                )
            }
            (Method::PUT, Some(id)) => {
                if self.consume_injected_failure("part") {
                    return xml_response(
                        StatusCode::INTERNAL_SERVER_ERROR,
                        "<Error><Code>InternalError</Code></Error>",
                    );
                }
                let part = query["partNumber"].parse().expect("a number");
                self.uploads
                    .lock()
                    .get_mut(id)
                    .expect("an upload")
                    .insert(part, body);
                let mut response = etag_response();
                if let Some(checksum) = checksum {
                    response.headers_mut().insert(CHECKSUM, checksum.clone());
                }
                response
            }
            (Method::POST, Some(id)) => {
                if self.consume_injected_failure("complete") {
                    return xml_response(
                        StatusCode::BAD_REQUEST,
                        "<Error><Code>InvalidPart</Code></Error>",
                    );
                }
                let parts = self.uploads.lock().remove(id).expect("an upload");
                let listed = String::from_utf8_lossy(&body)
                    .matches("<ChecksumSHA256>")
                    .count();
                assert_eq!(listed == parts.len(), *self.demands_checksum.lock());
                let whole: Vec<u8> = parts.into_values().flatten().collect();
                self.objects.lock().insert(path, whole.into());
                xml_response(
                    StatusCode::OK,
                    "<CompleteMultipartUploadResult><ETag>\"e\"</ETag></CompleteMultipartUploadResult>",
                )
            }
            (Method::DELETE, Some(id)) => {
                self.uploads.lock().remove(id);
                xml_response(StatusCode::NO_CONTENT, "")
            }
            (Method::PUT, None) => {
                self.objects.lock().insert(path, body);
                etag_response()
            }
            (Method::DELETE, None) => {
                self.objects.lock().remove(&path);
                xml_response(StatusCode::NO_CONTENT, "")
            }
            other => panic!("a request that is not expected: {other:?} {path}"),
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Response<Full<Bytes>> {
        let prefix = query.get("prefix").cloned().unwrap_or_default();
        let objects = self.objects.lock();
        let contents: String = objects
            .iter()
            .filter(|(key, _)| key.strip_prefix(&prefix).is_some_and(|rest| !rest.contains('/')))
            .map(|(key, bytes)| {
                format!(
                    "<Contents><Key>{key}</Key><LastModified>2026-11-20T19:00:00.000Z</LastModified><ETag>\"e\"</ETag><Size>{}</Size></Contents>",
                    bytes.len()
                )
            })
            .collect();
        xml_response(
            StatusCode::OK,
            &format!(
                "<ListBucketResult><IsTruncated>false</IsTruncated>{contents}</ListBucketResult>"
            ),
        )
    }
}

fn xml_response(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    Response::builder()
        .status(status)
        .header("content-type", "application/xml")
        .body(Full::new(text.to_owned().into()))
        .expect("an answer")
}

fn etag_response() -> Response<Full<Bytes>> {
    Response::builder()
        .header("etag", "\"e\"")
        .body(Full::default())
        .expect("an answer")
}

/// Serves until the test's runtime ends, and returns the URL.
async fn serve(s3: Arc<FakeS3>) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let address = listener.local_addr().expect("an address");
    let respond = move |request: HttpRequest| {
        let s3 = s3.clone();
        async move { Ok(s3.respond(request).await) }
    };
    let server = HttpListener::new(HttpTransport::Http1);
    tokio::spawn(server.serve(listener, Default::default(), move |_| respond.clone()));
    format!("http://{address}")
}

/// The name of a snapshot of the cluster `c1` at revision 7, taken at this Unix time.
fn snapshot_name_at(second: i64) -> SnapshotName {
    SnapshotName::new(
        "c1",
        jiff::Timestamp::from_second(second).expect("a time"),
        7,
    )
}

async fn put(
    destination: &BackupDestination,
    name: &SnapshotName,
    content: &[u8],
) -> Result<(), Error> {
    let mut upload = destination.begin_upload(name).await?;
    for piece in content.chunks(1 << 20) {
        if let Err(error) = upload.write(Bytes::copy_from_slice(piece)).await {
            upload.abort().await;
            return Err(error);
        }
    }
    upload.finish().await
}

async fn get(destination: &BackupDestination, name: &str) -> Result<Vec<u8>, Error> {
    let pieces = destination.read(name).await?;
    Ok(pieces
        .try_fold(Vec::new(), async |mut all, piece| {
            all.extend_from_slice(&piece);
            Ok(all)
        })
        .await
        .expect("it is read"))
}

/// The checks that every kind of destination must pass.
async fn assert_stores_snapshots(destination: &BackupDestination) {
    assert!(destination.list().await.expect("a list").is_empty());
    let small = b"a snapshot".to_vec();
    let large: Vec<u8> = (0..40u32 << 18).flat_map(u32::to_le_bytes).collect();
    put(destination, &snapshot_name_at(20), &large)
        .await
        .expect("written");
    put(destination, &snapshot_name_at(10), &small)
        .await
        .expect("written");
    let entries = destination.list().await.expect("a list");
    let sizes: Vec<(SnapshotName, u64)> = entries.into_iter().map(|e| (e.name, e.bytes)).collect();
    assert_eq!(
        sizes,
        [
            (snapshot_name_at(10), small.len() as u64),
            (snapshot_name_at(20), large.len() as u64)
        ]
    );
    assert!(
        get(destination, &snapshot_name_at(20).to_string())
            .await
            .expect("there")
            == large
    );
    assert_eq!(
        get(destination, &snapshot_name_at(10).to_string())
            .await
            .expect("there"),
        small
    );
    destination
        .delete(&snapshot_name_at(10))
        .await
        .expect("deleted");
    let missing = get(destination, &snapshot_name_at(10).to_string())
        .await
        .expect_err("it is gone");
    assert!(matches!(missing, Error::NotFound { .. }), "{missing}");
    // An abandoned upload leaves nothing.
    let mut upload = destination
        .begin_upload(&snapshot_name_at(30))
        .await
        .expect("begun");
    upload.write(Bytes::from(large)).await.expect("written");
    upload.abort().await;
    assert_eq!(destination.list().await.expect("a list").len(), 1);
}

/// All tests that need environment variables are in this one, because the process has only one
/// environment.
#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_holds_snapshots() {
    let s3 = Arc::new(FakeS3::default());
    let endpoint = serve(s3.clone()).await;
    let options = BucketOptions {
        endpoint: Some(endpoint),
        ..BucketOptions::default()
    };
    let directory = tempfile::tempdir().expect("a directory");
    let credentials = directory.path().join("credentials");
    std::fs::write(
        &credentials,
        format!("[default]\naws_access_key_id={KEY_ID}\naws_secret_access_key=secret\n"),
    )
    .expect("written");
    // Setting environment variables is unsafe with threads, so the test runs itself again with
    // another home directory.
    let Some(home) = std::env::var_os("KONTIKI_BACKUP_TEST_HOME") else {
        std::fs::create_dir(directory.path().join(".aws")).expect("made");
        std::fs::rename(&credentials, directory.path().join(".aws/credentials")).expect("moved");
        let output = std::process::Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "tests::a_bucket_holds_snapshots", "--nocapture"])
            .env("KONTIKI_BACKUP_TEST_HOME", directory.path())
            .env("HOME", directory.path())
            .env_remove("AWS_ACCESS_KEY_ID")
            .env_remove("AWS_SECRET_ACCESS_KEY")
            .env_remove("AWS_SHARED_CREDENTIALS_FILE")
            .output()
            .expect("it runs");
        let summary = String::from_utf8_lossy(&output.stdout);
        assert!(summary.contains("ok. 1 passed"), "{output:?}");
        return;
    };
    let open = |text: &str| BackupDestination::open(text, &options);
    let destination = open("s3://bucket/some/place").expect("valid");
    assert!(!destination.is_local());
    s3.objects
        .lock()
        .insert("some/place/notes.txt".into(), Bytes::new());
    s3.objects
        .lock()
        .insert(format!("some/{}", snapshot_name_at(1)), Bytes::new());
    assert_stores_snapshots(&destination).await;
    assert_eq!(s3.objects.lock().len(), 3);
    assert!(s3.uploads.lock().is_empty(), "parts are left");

    // A request that fails once is retried. An upload that keeps failing leaves nothing.
    let large = vec![1; 40 << 20];
    s3.failures.lock().insert("part", 1);
    put(&destination, &snapshot_name_at(40), &large)
        .await
        .expect("tried again");
    s3.failures.lock().insert("complete", 100);
    let error = put(&destination, &snapshot_name_at(50), &large)
        .await
        .expect_err("it fails");
    assert!(matches!(error, Error::Bucket { .. }), "{error}");
    assert!(s3.uploads.lock().is_empty(), "parts are left");
    assert!(
        get(&destination, &snapshot_name_at(50).to_string())
            .await
            .is_err()
    );

    assert_eq!(*s3.unsigned_requests.lock(), 0);
    let file = std::path::Path::new(&home).join(".aws/credentials");
    std::fs::write(
        &file,
        "[default]\naws_access_key_id=OTHER\naws_secret_access_key=secret\n",
    )
    .expect("written");
    // An open bucket uses the new key.
    let refused = destination.list().await.expect_err("refused");
    assert!(
        kontiki_base::error_chain(&refused).contains("AccessDenied"),
        "{}",
        kontiki_base::error_chain(&refused)
    );
    std::fs::remove_file(&file).expect("removed");
    let none = open("s3://bucket").expect_err("no credentials");
    assert!(none.to_string().contains("AWS_ACCESS_KEY_ID"), "{none}");
}

#[tokio::test]
async fn uploads_have_a_checksum_only_if_the_bucket_demands_one() {
    let s3 = Arc::new(FakeS3::default());
    let credentials = tempfile::NamedTempFile::new().expect("a file");
    let profile = std::env::var("AWS_PROFILE").unwrap_or("default".into());
    let text = format!("[{profile}]\naws_access_key_id={KEY_ID}\naws_secret_access_key=secret\n");
    std::fs::write(&credentials, text).expect("written");
    let options = BucketOptions {
        endpoint: Some(serve(s3.clone()).await),
        credentials_file: Some(credentials.path().into()),
        ..BucketOptions::default()
    };
    let destination = BackupDestination::open("s3://bucket", &options).expect("valid");
    let (small, large) = (vec![1; 10], vec![2; 17 << 20]);
    for (second, demands_checksum, content, refusals) in [
        (1, true, &small, 1),
        (2, true, &small, 1),
        (3, false, &small, 2),
        (4, true, &large, 3),
    ] {
        *s3.demands_checksum.lock() = demands_checksum;
        let name = snapshot_name_at(second);
        put(&destination, &name, content).await.expect("written");
        assert!(s3.objects.lock()[&name.to_string()] == *content);
        assert_eq!(*s3.refused_uploads.lock(), refusals);
    }
    assert!(s3.uploads.lock().is_empty(), "parts are left");
}

#[tokio::test]
async fn a_directory_holds_snapshots() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("deep/snapshots");
    let destination =
        BackupDestination::open(path.to_str().expect("a path"), &BucketOptions::default())
            .expect("valid");
    assert!(destination.is_local());
    assert_stores_snapshots(&destination).await;
    let remaining_files: Vec<_> = std::fs::read_dir(&path)
        .expect("a list")
        .map(|e| e.expect("an entry").path())
        .collect();
    assert_eq!(
        remaining_files,
        [path.join(snapshot_name_at(20).to_string())]
    );
    let mode = |path: &std::path::Path| {
        std::fs::metadata(path).expect("there").permissions().mode() & 0o777
    };
    assert_eq!((mode(&remaining_files[0]), mode(&path)), (0o600, 0o700));
}

#[test]
fn an_invalid_destination_is_refused_with_the_reason() {
    for (text, why) in [
        ("here", "not an absolute path"),
        ("gs://bucket", "gs:// is not known"),
        ("s3://", "names no bucket"),
        ("s3:///prefix", "names no bucket"),
    ] {
        let error = BackupDestination::open(text, &BucketOptions::default())
            .expect_err(text)
            .to_string();
        assert!(error.contains(why), "{error}");
    }
    let options = BucketOptions {
        endpoint: Some("minio:9000".into()),
        ..BucketOptions::default()
    };
    let error = BackupDestination::open("s3://bucket", &options)
        .expect_err("no address")
        .to_string();
    assert!(error.contains("https://HOST"), "{error}");
}

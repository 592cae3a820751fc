//! The stand-in for etcd. The store is part of the API server, so this program only answers the
//! health check, and tells the API server its data directory. The objects therefore live as long as
//! with etcd: a restart of the API server keeps them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use kontiki_base::{Tasks, error_chain};
use kontiki_http::ExternalClient;
use kontiki_listener::{HttpListener, HttpRequest, HttpTransport};
use tokio::net::TcpListener;

use crate::Error;
use crate::arguments::Arguments;

const DATA_DIR_PATH: &str = "/kontiki/data-dir";
const PATH_BYTES_MAX: usize = 4096;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of etcd.
#[derive(Debug)]
pub struct EtcdFlags {
    /// `HOST:PORT`.
    listen: String,
    data_dir: PathBuf,
    /// The flags that have no effect.
    pub warnings: Vec<String>,
}

impl EtcdFlags {
    /// The answer to `--help`, in which envtest looks for flags.
    pub const HELP: &str = "Kontiki's stand-in for etcd in envtest. It does not serve etcd's API.
  --data-dir
  --listen-client-urls
";

    /// # Errors
    /// A flag is missing or not valid.
    pub fn parse(words: &[String]) -> Result<EtcdFlags, Error> {
        const LISTEN: &str = "listen-client-urls";
        let mut arguments = Arguments::parse(words)?;
        let url: Uri = arguments.take_required(LISTEN)?;
        let listen = url.authority().filter(|_| url.scheme_str() == Some("http"));
        let listen = listen.ok_or_else(|| Error::flag(LISTEN, "expected http://HOST:PORT"))?;
        let data_dir: PathBuf = arguments.take_required("data-dir")?;
        // envtest always gives these. There are no peers, and the store never syncs.
        for name in [
            "advertise-client-urls",
            "listen-peer-urls",
            "unsafe-no-fsync",
        ] {
            arguments.take_all(name);
        }
        let unknown = arguments.into_names().into_iter();
        Ok(EtcdFlags {
            listen: listen.to_string(),
            data_dir: std::path::absolute(data_dir).map_err(|e| Error::flag("data-dir", e))?,
            warnings: Vec::from_iter(unknown.map(|name| format!("--{name} has no effect"))),
        })
    }
}

fn respond(path: &str, data_dir: &Bytes) -> Response<Full<Bytes>> {
    let (status, body) = match path {
        "/health" => (StatusCode::OK, r#"{"health":"true","reason":""}"#.into()),
        DATA_DIR_PATH => (StatusCode::OK, data_dir.clone()),
        _ => (StatusCode::NOT_IMPLEMENTED, EtcdFlags::HELP.into()),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response
}

/// Serves until the tasks are cancelled.
///
/// # Errors
/// The port is in use.
pub async fn run_etcd(flags: EtcdFlags, tasks: &Tasks) -> Result<(), Error> {
    let socket = TcpListener::bind(&flags.listen).await;
    let socket = socket.map_err(Error::cannot(format!("listen on {}", flags.listen)))?;
    let data_dir = Bytes::copy_from_slice(flags.data_dir.as_os_str().as_bytes());
    let handler = move |_| {
        let data_dir = data_dir.clone();
        move |request: HttpRequest| std::future::ready(Ok(respond(request.uri().path(), &data_dir)))
    };
    let listener = HttpListener::new(HttpTransport::Http1);
    listener.serve(socket, tasks.token().clone(), handler).await;
    Ok(())
}

/// Asks the stand-in at this URL for its data directory.
pub(crate) async fn data_dir_of(url: &str) -> Result<PathBuf, Error> {
    let ask = async {
        let request = Request::get(format!("{}{DATA_DIR_PATH}", url.trim_end_matches('/')));
        let request = request.body(Full::<Bytes>::default());
        let response = ExternalClient::new(None).send(request.map_err(|e| e.to_string())?);
        let response = response.await.map_err(|e| error_chain(&e))?;
        if response.status() != StatusCode::OK {
            return Err(format!("it answers {}", response.status()));
        }
        let body = Limited::new(response.into_body(), PATH_BYTES_MAX).collect();
        let body = body.await.map_err(|e| e.to_string())?.to_bytes();
        Ok(PathBuf::from(OsStr::from_bytes(&body)))
    };
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, ask).await;
    let answer = answer.unwrap_or_else(|_| Err("it does not answer".to_owned()));
    answer.map_err(|why| {
        let reason = format!(
            "{url} is not the etcd of `kontiki envtest assets` ({why}); take both programs from that directory"
        );
        Error::flag("etcd-servers", reason)
    })
}

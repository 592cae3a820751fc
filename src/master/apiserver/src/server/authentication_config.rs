//! Reads the file that configures JWT issuers and anonymous access (upstream's
//! `--authentication-config`), polls it for changes, and updates the authenticators. An invalid
//! version is ignored, and the previous one stays in effect.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_auth::authenticator::jwt::{AuthenticationConfiguration, JwtAuthenticator};
use kontiki_auth::authenticator::{AnonymousAccess, RequestAuthenticator};
use kontiki_base::{CancellationToken, Metrics};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

/// How often the file is polled for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum size of the file.
const BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReloadLabels {
    status: &'static str,
}

/// The authenticators that the file configures.
pub(crate) struct AuthenticationFile {
    pub(crate) path: PathBuf,
    /// Applies unless the file restricts anonymous requests.
    pub(crate) default_anonymous_access: AnonymousAccess,
    /// The issuer URLs of the cluster's own tokens, which the file cannot configure.
    pub(crate) service_account_issuers: Vec<String>,
    pub(crate) jwt: Arc<JwtAuthenticator>,
    pub(crate) request_authenticator: Arc<RequestAuthenticator>,
}

impl AuthenticationFile {
    /// Reads the file and applies it. Returns its text.
    ///
    /// # Errors
    /// It cannot be read, or has errors.
    pub(crate) fn load(&self) -> Result<String, String> {
        let text = self.read()?;
        self.apply(&text)?;
        Ok(text)
    }

    fn read(&self) -> Result<String, String> {
        let file = File::open(&self.path).map_err(|e| e.to_string())?;
        let mut text = Vec::new();
        let read = file.take(BYTES_MAX + 1).read_to_end(&mut text);
        if read.map_err(|e| e.to_string())? as u64 > BYTES_MAX {
            return Err(format!("it is longer than {BYTES_MAX} bytes"));
        }
        String::from_utf8(text).map_err(|e| e.to_string())
    }

    fn apply(&self, text: &str) -> Result<(), String> {
        let configuration = AuthenticationConfiguration::parse(text, &self.service_account_issuers);
        let configuration = configuration.map_err(|e| e.to_string())?;
        let anonymous = match &configuration.anonymous {
            AnonymousAccess::Allowed => &self.default_anonymous_access,
            restricted => restricted,
        };
        self.request_authenticator
            .set_anonymous_access(anonymous.clone());
        self.jwt.configure(configuration);
        Ok(())
    }

    /// Applies new versions of the file until the server stops. `text` is the version that is in
    /// force.
    pub(crate) async fn reload_periodically(
        self,
        mut text: String,
        metrics: &Metrics,
        stop: CancellationToken,
    ) {
        let reloads: Family<ReloadLabels, Counter> = metrics.register(
            "apiserver_authentication_config_controller_automatic_reloads",
            "Reloads of the authentication configuration by their result.",
            Family::default(),
        );
        let mut last_error = String::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            let result = match self.read() {
                Ok(new) if new == text => {
                    last_error.clear();
                    continue;
                }
                Ok(new) => self.apply(&new).map(|()| text = new),
                Err(why) => Err(why),
            };
            let path = self.path.display();
            let status = match result {
                Ok(()) => {
                    last_error.clear();
                    tracing::info!(%path, "the authentication configuration was reloaded");
                    "success"
                }
                // This error has already been reported.
                Err(why) if why == last_error => continue,
                Err(why) => {
                    tracing::error!(%path, why, "rejected the new authentication configuration; keeping the previous one");
                    last_error = why;
                    "failure"
                }
            };
            reloads.get_or_create(&ReloadLabels { status }).inc();
        }
    }
}

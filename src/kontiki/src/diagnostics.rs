//! What a machine tells `kontiki doctor` and `kontiki support-bundle` about itself. A worker
//! answers through its kubelet, and a master at `/kontiki/v1/machines/NAME/PART` of any master.

pub(crate) mod host;
mod peers;

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use kontiki_api::{ApiError, Reason};
use kontiki_apiserver::server::custom_endpoints::{
    CustomEndpoints, EndpointRequest, EndpointResponse,
};
use kontiki_base::{Metrics, logging};
use kontiki_client::{Kubeconfig, RestClient, percent_encode};
use kontiki_host::command::HostProgram;
use kontiki_json::{Value, json};
use kontiki_machine::MachineRole;
use serde::{Deserialize, Serialize};

use crate::certificates::ADMIN_KUBECONFIG;
use crate::config::{KontikiConfig, Options};
use crate::declared_node::DeclaredNode;

const LOG_BYTES_MAX: u64 = 2 << 20;
/// The query of a request that a master has passed on.
const FORWARDED: &str = "forwarded";

/// How serious the result of a check is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Ok,
    Warning,
    Failed,
}

/// The result of a check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) name: String,
    pub(crate) result: Severity,
    /// What was found, and what to do about a problem.
    pub(crate) details: String,
}

/// What was found, or else how serious the problem is and what it is.
pub(crate) type Found = Result<String, (Severity, String)>;

pub(crate) fn warning(details: impl Into<String>) -> Found {
    Err((Severity::Warning, details.into()))
}

pub(crate) fn failure(details: impl Into<String>) -> Found {
    Err((Severity::Failed, details.into()))
}

impl Check {
    pub(crate) fn new(name: &str, found: Found) -> Check {
        let (result, details) = found.map_or_else(|problem| problem, |text| (Severity::Ok, text));
        Check {
            name: name.to_owned(),
            result,
            details,
        }
    }
}

/// A running machine.
#[derive(Debug)]
pub(crate) struct MachineDiagnostics {
    role: MachineRole,
    config: KontikiConfig,
    /// Its flags and its configuration file.
    options: Options,
    /// A client for all masters, with the identity of the node.
    masters: RestClient,
    metrics: Metrics,
}

#[async_trait]
impl kontiki_kubelet::config::Diagnostics for MachineDiagnostics {
    /// `checks` is a list of [`Check`]; `files` has the texts for a support bundle by their names;
    /// `traffic-to-NODE` is the problem of the pod network's path to that node, or null.
    async fn part(&self, name: &str) -> Result<Value, ApiError> {
        if let Some(node) = name.strip_prefix("traffic-to-") {
            let found = peers::traffic(&self.config, &self.masters, Some(node)).await;
            return Ok(json!(found.err().map(|(_, problem)| problem)));
        }
        match name {
            "checks" => {
                let (own, with_others) = tokio::join!(
                    host::check(self.role, &self.config, true),
                    peers::check(self.role, &self.config, &self.masters)
                );
                Ok(json!([own, with_others].concat()))
            }
            "files" => Ok(self.files().await),
            _ => Err(ApiError::new(
                Reason::NotFound,
                format!("a machine has no {name:?}"),
            )),
        }
    }
}

impl MachineDiagnostics {
    pub(crate) fn new(
        node: &DeclaredNode,
        masters: &RestClient,
        metrics: &Metrics,
    ) -> MachineDiagnostics {
        MachineDiagnostics {
            role: node.role,
            config: node.config.clone(),
            options: node.local.clone(),
            masters: masters.clone(),
            metrics: metrics.clone(),
        }
    }

    async fn files(&self) -> Value {
        let options = Options {
            initial_server_token: None,
            initial_worker_token: None,
            ..self.options.clone()
        };
        let mut files = json!({
            "kontiki.log": logging::recent(),
            "metrics.txt": self.metrics.encode(),
            "options.yaml": kontiki_schema::yaml::encode(&options),
        });
        for (file, text) in host_files().await {
            files[file] = text.into();
        }
        files
    }

    /// Asks all masters, of which the one with this name answers. The caller administers the
    /// cluster, so the administrator's certificate gives it no further right.
    async fn ask_master(&self, name: &str, part: &str) -> Result<Value, ApiError> {
        let admin = Kubeconfig::read(&self.config.config_dir.join(ADMIN_KUBECONFIG))
            .map_err(ApiError::internal)?;
        let path = format!(
            "/kontiki/v1/machines/{}/{}?{FORWARDED}",
            percent_encode(name),
            percent_encode(part)
        );
        let ask = async |server: String| {
            let kubeconfig = Kubeconfig {
                server,
                ..admin.clone()
            };
            let client = RestClient::new(&kubeconfig.into()).ok()?;
            let answer = kontiki_cli::raw::get(&client, &path).await.ok()?;
            serde_json::from_slice(&answer.body).ok()
        };
        let all = Vec::from_iter(
            self.masters
                .masters()
                .into_iter()
                .map(|server| ask(server).map(|answer| answer.ok_or(())).boxed()),
        );
        let first = futures::future::select_ok(all).await;
        first.map(|(answer, _)| answer).map_err(|()| {
            ApiError::new(
                Reason::NotFound,
                format!("the master {name} does not answer"),
            )
        })
    }
}

/// The texts that need no running node, by their names. The logs also have earlier runs.
pub(crate) async fn host_files() -> BTreeMap<&'static str, String> {
    let mut files = BTreeMap::new();
    let log = tokio::task::spawn_blocking(|| read_end(kontiki_os::supervisor::LOG_FILE));
    if let Ok(Some(log)) = log.await {
        files.insert("kontiki-file.log", log);
    }
    for (file, name, arguments) in [
        (
            "journal.log",
            "journalctl",
            "--unit=kontiki --lines=5000 --no-pager",
        ),
        ("kernel.log", "dmesg", "--level=err,warn"),
        ("addresses.txt", "ip", "-details address"),
        ("routes.txt", "ip", "route show table all"),
        ("disks.txt", "df", "--local --human-readable"),
    ] {
        let arguments = Vec::from_iter(arguments.split(' '));
        if let Ok(mut output) = (HostProgram { name, package: "" })
            .run(&arguments, b"")
            .await
        {
            output.drain(..output.len().saturating_sub(LOG_BYTES_MAX as usize));
            files.insert(file, String::from_utf8_lossy(&output).into_owned());
        }
    }
    files
}

fn read_end(path: &str) -> Option<String> {
    let (mut file, mut end) = (std::fs::File::open(path).ok()?, Vec::new());
    let start = file.metadata().ok()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(start)).ok()?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut end).ok()?;
    Some(String::from_utf8_lossy(&end).into_owned())
}

/// Answers `machines/NAME/PART`, and leaves other paths to the second field.
pub(crate) struct DiagnosticsEndpoints(
    pub(crate) MachineDiagnostics,
    pub(crate) Arc<dyn CustomEndpoints>,
);

#[async_trait]
impl CustomEndpoints for DiagnosticsEndpoints {
    async fn handle(&self, call: EndpointRequest) -> Result<EndpointResponse, ApiError> {
        let Some((name, part)) = call
            .path
            .strip_prefix("machines/")
            .and_then(|rest| rest.split_once('/'))
        else {
            return self.1.handle(call).await;
        };
        let answer = match name == self.0.config.node_name {
            true => kontiki_kubelet::config::Diagnostics::part(&self.0, part).await?,
            false if call.query.iter().any(|(key, _)| key == FORWARDED) => {
                return Err(ApiError::new(Reason::NotFound, "this is another master"));
            }
            false => self.0.ask_master(name, part).await?,
        };
        Ok(EndpointResponse::json(&answer))
    }
}

//! What a machine tells `kontiki doctor` and `kontiki support-bundle` about itself. A worker
//! answers through its kubelet, and a master at `/kontiki/v1/machines/NAME/PART` of any master.

mod peers;

use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use kontiki_api::{ApiError, Reason};
use kontiki_base::{Metrics, logging};
use kontiki_client::{Kubeconfig, RestClient, percent_encode};
use kontiki_config::machine::MachineRole;
use kontiki_config::{InitSettings, Setting, Settings};
use kontiki_customendpoints::{CustomEndpoints, EndpointRequest, EndpointResponse};
use kontiki_installation::certificates::ADMIN_KUBECONFIG;
use kontiki_installation::checks::{host, host_files};
use kontiki_installation::{KontikiConfig, volumes_dir};
use kontiki_json::{Value, json};

use crate::declared_node::DeclaredNode;

/// The query of a request that a master has passed on.
const FORWARDED: &str = "forwarded";

/// A running machine.
#[derive(Debug)]
pub(crate) struct MachineDiagnostics {
    role: MachineRole,
    config: KontikiConfig,
    /// Its flags and its configuration file.
    local: Settings,
    /// A client for all masters, with the identity of the node.
    masters: RestClient,
    metrics: Metrics,
}

#[async_trait]
impl kontiki_kubelet::config::Diagnostics for MachineDiagnostics {
    /// `checks` is a list of checks; `files` has the texts for a support bundle by their names;
    /// `snapshots` lists those in a master's destination, and `volumes` the local volumes;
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
            "snapshots" if self.role.is_master() => {
                let listed = kontiki_cli::ListedSnapshot::of_master(&self.config.snapshots()).await;
                Ok(json!(
                    listed.map_err(|e| ApiError::internal(format!("{e:#}")))?
                ))
            }
            "volumes" => {
                let data_dir = self.config.data_dir.clone();
                let listed = tokio::task::spawn_blocking(move || volumes_dir::list(&data_dir));
                Ok(json!(listed.await.map_err(ApiError::internal)?))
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
            local: node.local.merged(),
            masters: masters.clone(),
            metrics: metrics.clone(),
        }
    }

    async fn files(&self) -> Value {
        let is_token = |setting: &Setting| setting.section == InitSettings::master_token.section;
        let options = self.local.filter(|setting| !is_token(setting));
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
        let answer = match name == self.0.config.node.name {
            true => kontiki_kubelet::config::Diagnostics::part(&self.0, part).await?,
            false if call.query.iter().any(|(key, _)| key == FORWARDED) => {
                return Err(ApiError::new(Reason::NotFound, "this is another master"));
            }
            false => self.0.ask_master(name, part).await?,
        };
        Ok(EndpointResponse::json(&answer))
    }
}

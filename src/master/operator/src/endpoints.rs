//! The endpoints `worker-profiles`, `upgrade-plan` and `ca`, which any master answers.

use async_trait::async_trait;
use kontiki_api::{ApiError, Reason};
use kontiki_apiserver::server::custom_endpoints::{
    CustomEndpoints, EndpointRequest, EndpointResponse,
};
use kontiki_cluster::{CLUSTER_NAME, ClusterConfig, Machine, cluster_configs, some_of};
use kontiki_json::{Value, json};
use kontiki_pki::RotationPhase;
use kontiki_reconcile::CallError;

use crate::machines;
use crate::operator::Operator;
use crate::record::{Record, RotationRequest, refusal};
use crate::upgrade::Upgrade;

#[async_trait]
impl CustomEndpoints for Operator {
    async fn handle(&self, call: EndpointRequest) -> Result<EndpointResponse, ApiError> {
        let answer = self.answer(&call).await.map_err(|e| {
            e.api_error()
                .cloned()
                .unwrap_or_else(|| ApiError::internal(e))
        })?;
        Ok(EndpointResponse::json(&answer))
    }
}

impl Operator {
    async fn answer(&self, call: &EndpointRequest) -> Result<Value, CallError> {
        let parameter = |name: &str| {
            call.query
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.as_str())
        };
        let records = &self.parts.records;
        let segments: Vec<&str> = call.path.split('/').collect();
        match (call.method.as_str(), &segments[..]) {
            ("GET", ["worker-profiles", "current"]) => {
                Ok(json!(records.first_profile(false).await?))
            }
            ("GET", ["worker-profiles", id]) => Ok(json!(records.profile(id, false).await?)),
            ("GET", ["upgrade-plan", version]) => {
                let (client, _) = self.started()?;
                let config: ClusterConfig = client.get(cluster_configs(), "", CLUSTER_NAME).await?;
                let (record, machines) =
                    (self.record().await?, machines::list(self, client).await?);
                let release_url = config.spec.release_url.as_deref();
                let upgrade = Upgrade {
                    operator: self,
                    client,
                    record: &record,
                    machines: &machines,
                    version,
                    release_url,
                };
                Ok(json!(upgrade.plan().await?.0))
            }
            ("POST", ["ca", step @ ("rotate" | "retire")]) => {
                let request = RotationRequest {
                    retires: *step == "retire",
                    is_stolen: parameter("stolen").is_some(),
                    failure: None,
                };
                self.request_rotation(request, parameter("force").is_some(), &call.user)
                    .await
            }
            _ => Err(refusal(
                Reason::NotFound,
                format!("there is no endpoint {} {:?}", call.method, call.path),
            )),
        }
    }

    async fn record(&self) -> Result<Record, CallError> {
        let why = "the cluster has no ClusterConfig: its leader runs an earlier release, or not all controllers";
        let record = self.parts.records.read().await?;
        record.ok_or_else(|| refusal(Reason::Conflict, why))
    }

    /// Returns the generation of the CA that the rotation brings.
    async fn request_rotation(
        &self,
        request: RotationRequest,
        is_forced: bool,
        user: &str,
    ) -> Result<Value, CallError> {
        let ((client, _), mut record) = (self.started()?, self.record().await?);
        let issuing = record.current.keys.trust().generation;
        let is_issuing = record.current.keys.rotation_phase() == Some(RotationPhase::Issuing);
        if request.retires && !is_issuing {
            return Err(refusal(
                Reason::Conflict,
                "there is no old CA to retire: run `kontiki certs rotate-ca` first, and let it finish",
            ));
        }
        let machines = machines::list(self, client).await?;
        let mut masters = machines.iter().filter(|m| m.member.is_some());
        if let Some(master) = masters
            .find(|m| !m.is_available() || m.observed().is_none())
            .filter(|_| record.rotation.is_none())
        {
            let why = format!(
                "the master {} is down or makes no report, and each phase needs all masters; delete its Machine if it is lost",
                master.name
            );
            return Err(refusal(Reason::Conflict, why));
        }
        if request.retires && !is_forced {
            let objects: Vec<Machine> = machines
                .iter()
                .filter(|m| m.takes_part())
                .filter_map(|m| m.object.as_deref().cloned())
                .collect();
            let users = Machine::users_of_earlier_cas(&objects, &self.parts.revocations, issuing);
            if !users.is_empty() {
                let users = some_of(users, ", ");
                let why = format!(
                    "the old CA is still used by {users}. A client leaves this list ten seconds after it has connected from that address with a new certificate (`kontiki kubeconfig create` or `renew`); --force locks them out"
                );
                return Err(refusal(Reason::Conflict, why));
            }
        }
        if request.is_stolen {
            crate::ca_rotation::delete_bootstrap_tokens(client).await?;
        }
        // A request that is under way is not taken back by one that asks for less.
        if request.retires || !is_issuing {
            let is_stolen =
                request.is_stolen || record.rotation.as_ref().is_some_and(|r| r.is_stolen);
            record.rotation = Some(RotationRequest {
                is_stolen,
                ..request
            });
            self.parts.records.write(&mut record).await?;
            // The rotation is stored, so nothing below may fail the request. The note wakes the
            // leader, which otherwise finds the rotation in its next pass.
            let note = format!("{user} at {}", jiff::Timestamp::now());
            let patch =
                json!({"metadata": {"annotations": {"kontiki.dev/ca-rotation-asked-by": note}}});
            let noted = machines::merge_patch(client, cluster_configs(), CLUSTER_NAME, &patch);
            if let Err(error) = noted.await {
                tracing::warn!(%error, by = user, "the ClusterConfig does not name who asked for the CA rotation");
            }
        }
        Ok(json!({"generation": issuing + u32::from(!is_issuing)}))
    }
}

//! The endpoints `worker-profiles`, `upgrade-plan` and `ca`, which any master answers.

use async_trait::async_trait;
use kontiki_api::{ApiError, Reason, model};
use kontiki_cluster::{CLUSTER_NAME, ClusterConfig, cluster_configs};
use kontiki_customendpoints::{CustomEndpoints, EndpointRequest, EndpointResponse};
use kontiki_json::Value;
use kontiki_pki::RotationPhase;
use kontiki_reconcile::CallError;

use crate::machines;
use crate::operator::Operator;
use crate::planner::upgrade::Upgrade;
use crate::record::{Record, RotationRequest, refusal};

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
                Ok(Value::serialized(&records.first_profile(false).await?))
            }
            ("GET", ["worker-profiles", id]) => {
                Ok(Value::serialized(&records.profile(id, false).await?))
            }
            ("GET", ["upgrade-plan", version]) => {
                let (client, _) = self.started()?;
                let config: ClusterConfig = client.get(cluster_configs(), "", CLUSTER_NAME).await?;
                let (record, machines) =
                    (self.record().await?, machines::list(self, client).await?);
                let release_url = config.spec.release_url.as_deref();
                let upgrade = Upgrade {
                    record: &record,
                    machines: &machines,
                    version,
                };
                let (facts, _) = self.inspect_upgrade(client, &upgrade, release_url).await?;
                Ok(Value::serialized(&upgrade.plan(&facts)))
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
        let why = "the cluster has no ClusterConfig: its leader does not run all controllers";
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
        let machines = machines::list(self, client).await?;
        let admitted = request.admit(&record, &machines, &self.parts.revocations, is_forced);
        let admitted = admitted.map_err(|why| refusal(Reason::Conflict, why.to_string()))?;
        if request.is_stolen {
            crate::ca_rotation::delete_bootstrap_tokens(client).await?;
        }
        if admitted.is_some() {
            record.rotation = admitted;
            self.parts.records.write(&mut record).await?;
            // The rotation is stored, so nothing below may fail the request. The note wakes the
            // leader, which otherwise finds the rotation in its next pass.
            let note = format!("{user} at {}", jiff::Timestamp::now());
            let patch = model!("ClusterConfig", {
                "metadata": {"annotations": {"kontiki.dev/ca-rotation-asked-by": note}},
            });
            let noted = machines::merge_patch(client, cluster_configs(), CLUSTER_NAME, &patch);
            if let Err(error) = noted.await {
                tracing::warn!(%error, by = user, "the ClusterConfig does not name who asked for the CA rotation");
            }
        }
        Ok(Value::from_iter([(
            "generation",
            issuing + u32::from(!is_issuing),
        )]))
    }
}

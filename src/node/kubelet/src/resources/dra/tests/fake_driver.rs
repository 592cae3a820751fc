//! [`FakeDriver`]: an in-memory DRA driver for tests. It serves on Unix sockets, registers itself,
//! and can be made to fail.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{iter, pending};
use parking_lot::Mutex;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use crate::plugin_watcher::v1 as registration;
use crate::resources::dra::client::v1;
use crate::resources::dra::health::v1alpha1;
use crate::testing::plugin::registration_server::{Registration, RegistrationServer};
use crate::testing::plugin::serve;

/// The gRPC servers that are generated at build time. Each string names the generated file that the
/// module includes.
mod servers {
    crate::generated::generated_module! { pub(super) mod health = "servers/v1alpha1"; }
    crate::generated::generated_module! { pub(super) mod health_v1 = "servers/v1"; }
    crate::generated::generated_module! { pub(super) mod v1 = "servers/k8s.io.kubelet.pkg.apis.dra.v1"; }
    crate::generated::generated_module! { pub(super) mod v1beta1 = "servers/k8s.io.kubelet.pkg.apis.dra.v1beta1"; }
}

use servers::health::dra_resource_health_server as health_v1alpha1;
use servers::health_v1::dra_resource_health_server as health_v1;
use servers::v1::dra_plugin_server as server_v1;
use servers::v1beta1::dra_plugin_server as server_v1beta1;

pub(super) const DRIVER_NAME: &str = "fake.example.com";

#[derive(Default)]
pub(super) struct FakeDriverState {
    /// The received calls, as in `prepare CLAIM`.
    pub(super) calls: Vec<String>,
    /// The error of each claim in responses, or empty.
    pub(super) error: String,
    /// The registration status that the kubelet has sent.
    pub(super) registration_status: Option<registration::RegistrationStatus>,
}

/// The driver. Each claim has one CDI device for the request `a`, and one for a subrequest of `b`.
/// Clones are the same driver.
#[derive(Clone)]
pub(super) struct FakeDriver {
    service: &'static str,
    pub(super) socket: PathBuf,
    pub(super) state: Arc<Mutex<FakeDriverState>>,
}

impl FakeDriver {
    /// Serves one version of the service below the kubelet's directory until the test's async
    /// runtime stops.
    pub(super) fn serve(root: &Path, service: &'static str) -> FakeDriver {
        let driver = FakeDriver {
            service,
            socket: root.join("plugins/fake/dra.sock"),
            state: Arc::default(),
        };
        if service == "v1.DRAPlugin" {
            serve(
                &driver.socket,
                server_v1::DraPluginServer::new(driver.clone()),
            );
        } else {
            serve(
                &driver.socket,
                server_v1beta1::DraPluginServer::new(driver.clone()),
            );
        }
        let registration = RegistrationServer::new(driver.clone());
        serve(&root.join("plugins_registry/fake-reg.sock"), registration);
        driver
    }

    /// Returns and clears the recorded calls, in order.
    pub(super) fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().calls)
    }

    fn record(&self, call: &str, claim: &v1::Claim) -> String {
        let mut state = self.state.lock();
        state.calls.push(format!("{call} {}", claim.name));
        state.error.clone()
    }
}

macro_rules! implement {
    ($server:ident) => {
        #[tonic::async_trait]
        impl $server::DraPlugin for FakeDriver {
            async fn node_prepare_resources(
                &self,
                request: Request<v1::NodePrepareResourcesRequest>,
            ) -> Result<Response<v1::NodePrepareResourcesResponse>, Status> {
                let claims = request.into_inner().claims.into_iter().map(|claim| {
                    let devices = [("a", "0"), ("b/large", "1")].map(|(request, id)| v1::Device {
                        request_names: vec![request.into()],
                        cdi_device_ids: vec![format!("{DRIVER_NAME}/gpu={}-{id}", claim.name)],
                        ..v1::Device::default()
                    });
                    let (devices, error) = (devices.into(), self.record("prepare", &claim));
                    (
                        claim.uid,
                        v1::NodePrepareResourceResponse { devices, error },
                    )
                });
                let claims = claims.collect();
                Ok(Response::new(v1::NodePrepareResourcesResponse { claims }))
            }

            async fn node_unprepare_resources(
                &self,
                request: Request<v1::NodeUnprepareResourcesRequest>,
            ) -> Result<Response<v1::NodeUnprepareResourcesResponse>, Status> {
                let claims = request.into_inner().claims.into_iter().map(|claim| {
                    let error = self.record("unprepare", &claim);
                    (claim.uid, v1::NodeUnprepareResourceResponse { error })
                });
                let claims = claims.collect();
                Ok(Response::new(v1::NodeUnprepareResourcesResponse { claims }))
            }
        }
    };
}

implement!(server_v1);
implement!(server_v1beta1);

#[tonic::async_trait]
impl Registration for FakeDriver {
    async fn get_info(
        &self,
        _: Request<registration::InfoRequest>,
    ) -> Result<Response<registration::PluginInfo>, Status> {
        Ok(Response::new(registration::PluginInfo {
            r#type: "DRAPlugin".into(),
            name: DRIVER_NAME.into(),
            endpoint: "/var/lib/kubelet/plugins/fake/dra.sock".into(),
            supported_versions: vec![self.service.into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<registration::RegistrationStatus>,
    ) -> Result<Response<registration::RegistrationStatusResponse>, Status> {
        self.state.lock().registration_status = Some(request.into_inner());
        Ok(Response::new(registration::RegistrationStatusResponse {}))
    }
}

/// A driver that reports once, for two seconds, that its device is unhealthy.
pub(super) struct UnhealthyDriver;

impl UnhealthyDriver {
    pub(super) fn serve_v1(socket: &Path) {
        serve(socket, health_v1::DraResourceHealthServer::new(Self));
    }

    pub(super) fn serve_v1alpha1(socket: &Path) {
        serve(socket, health_v1alpha1::DraResourceHealthServer::new(Self));
    }
}

macro_rules! implement_health {
    ($server:ident) => {
        #[tonic::async_trait]
        impl $server::DraResourceHealth for UnhealthyDriver {
            async fn node_watch_resources(
                &self,
                _: Request<v1alpha1::NodeWatchResourcesRequest>,
            ) -> Result<Response<BoxStream<v1alpha1::NodeWatchResourcesResponse>>, Status> {
                let devices = vec![v1alpha1::DeviceHealth {
                    device: None,
                    health: v1alpha1::HealthStatus::Unhealthy.into(),
                    health_check_timeout_seconds: 2,
                    message: "too hot".into(),
                }];
                let report = v1alpha1::NodeWatchResourcesResponse { devices };
                Ok(Response::new(iter([Ok(report)]).chain(pending()).boxed()))
            }
        }
    };
}

implement_health!(health_v1);
implement_health!(health_v1alpha1);

//! Serves `healthCheckNodePort`: load balancers check whether this node has ready endpoints of a
//! Service.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::header::{HeaderName, HeaderValue};
use kontiki_base::{CancellationToken, Tasks};
use kontiki_json::json;

use crate::http::{self, HttpResponse, ListenError};
use crate::plan::HealthCheck;
use crate::proxy_health::ProxyHealth;
use crate::service_name::ServiceName;

/// The number of ready endpoints, for load balancers that weight nodes.
const WEIGHT_HEADER: HeaderName = HeaderName::from_static("x-load-balancing-endpoint-weight");

struct OpenPort {
    port: u16,
    endpoints: Arc<AtomicUsize>,
    token: CancellationToken,
}

impl Drop for OpenPort {
    fn drop(&mut self) {
        self.token.cancel();
    }
}

/// The listeners, one for each Service.
pub(crate) struct ServiceHealthServer {
    /// `0.0.0.0`, or `::`, which includes IPv4.
    listen_ip: IpAddr,
    tasks: Tasks,
    health: ProxyHealth,
    open: HashMap<Arc<ServiceName>, OpenPort>,
    /// Services whose port is in use by another program.
    failed_services: HashSet<Arc<ServiceName>>,
}

impl ServiceHealthServer {
    pub(crate) fn new(listen_ip: IpAddr, tasks: Tasks, health: ProxyHealth) -> ServiceHealthServer {
        ServiceHealthServer {
            listen_ip,
            tasks,
            health,
            open: HashMap::new(),
            failed_services: HashSet::new(),
        }
    }

    /// The Services whose port could not be opened, to try again.
    pub(crate) fn failed_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.failed_services.iter().map(|name| &**name)
    }

    /// Opens, updates or closes the port of a Service.
    ///
    /// # Errors
    /// The port is in use.
    pub(crate) async fn sync_service(
        &mut self,
        service: &Arc<ServiceName>,
        check: Option<&HealthCheck>,
    ) -> Result<(), ListenError> {
        self.failed_services.remove(service);
        let Some(check) = check else {
            self.open.remove(service);
            return Ok(());
        };
        if let Some(open) = self.open.get(service).filter(|o| o.port == check.port) {
            open.endpoints
                .store(check.local_ready_endpoints, Ordering::Relaxed);
            return Ok(());
        }
        self.open.remove(service);
        let address = SocketAddr::from((self.listen_ip, check.port));
        let listener = http::listen(address).await.inspect_err(|_| {
            self.failed_services.insert(service.clone());
        })?;
        let open = OpenPort {
            port: check.port,
            endpoints: Arc::new(AtomicUsize::new(check.local_ready_endpoints)),
            token: self.tasks.token().child_token(),
        };
        let (name, endpoints) = (service.clone(), open.endpoints.clone());
        let health = self.health.clone();
        http::serve(
            &self.tasks,
            open.token.clone(),
            format!("proxy-health-{service}"),
            listener,
            move |_| {
                respond(
                    &name,
                    endpoints.load(Ordering::Relaxed),
                    health.is_healthy(),
                )
            },
        );
        self.open.insert(service.clone(), open);
        Ok(())
    }
}

#[allow(clippy::disallowed_macros, reason = "the answer to a health check")]
fn respond(service: &ServiceName, endpoints: usize, is_healthy: bool) -> HttpResponse {
    let body = json!({
        "service": {"namespace": service.namespace, "name": service.name},
        "localEndpoints": endpoints, "serviceProxyHealthy": is_healthy,
    });
    let mut response = HttpResponse::json(endpoints > 0 && is_healthy, &body);
    response.header = Some((WEIGHT_HEADER, HeaderValue::from(endpoints)));
    response
}

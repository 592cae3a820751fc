//! [`CostTarget`]: the measured master. It is replaced when it fails, or keeps an object of a recipe.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use kontiki_json::json;
use kontiki_schema::protobuf;
use kontiki_tests::cost::{
    ProcessCost, largest_dashboard_script, measure, send_without_reading, start_measurable_server,
};
use kontiki_tests::http::{ApiClientConfig, Connection};
use kontiki_tests::node::TestNode;
use kontiki_tests::wait;
use tokio::runtime::{Builder, Runtime};

use super::recipe::RecipeStep;
use crate::environments::{ENVIRONMENTS, Environment};
use crate::request::{JSON, MERGE_PATCH, Request, object_path};

/// That of the definitions which recipes create.
pub(super) const GROUP: &str = "cost.example.com";
pub(super) const ANONYMOUS: &str = "anonymous";
/// May read and write everything, but not escalate, bind or approve.
pub(super) const TENANT: &str = "tenant";

const CPU_TIME_AIM: Duration = Duration::from_secs(1);
const MEMORY_KIB_AIM: f64 = 128.0 * 1024.0;
const ANONYMOUS_MEMORY_KIB_AIM: f64 = 16.0 * 1024.0;
const ANSWER_DEADLINE: Duration = Duration::from_secs(20);
/// The limit for the paths, headers and bodies of all copies of an unread request.
const UNREAD_BYTES_MAX: usize = 64 << 20;

/// What one step has cost.
#[derive(Clone, Debug)]
pub(super) struct CostSample {
    pub(super) endpoint: String,
    pub(super) is_anonymous: bool,
    /// The size of one request.
    pub(super) bytes: usize,
    pub(super) requests: usize,
    /// 0 if the server has ended the stream or the connection.
    pub(super) status: u16,
    pub(super) cost: ProcessCost,
    /// Why the server had to be replaced.
    pub(super) failure: Option<String>,
}

impl CostSample {
    pub(super) fn cpu_share(&self) -> f64 {
        self.cost.cpu_time.div_duration_f64(CPU_TIME_AIM) / self.requests as f64
    }

    /// The larger one of its shares of the aims.
    pub(super) fn share(&self) -> f64 {
        let aim = if self.is_anonymous {
            ANONYMOUS_MEMORY_KIB_AIM
        } else {
            MEMORY_KIB_AIM
        };
        self.cpu_share().max(self.cost.memory_kib as f64 / aim)
    }

    pub(super) fn is_within_aims(&self) -> bool {
        self.failure.is_none() && self.share() <= 1.0
    }
}

impl fmt::Display for CostSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CostSample {
            endpoint,
            bytes,
            requests,
            status,
            ..
        } = self;
        let (ms, mib) = (self.cost.cpu_time.as_millis(), self.cost.memory_kib >> 10);
        let mark = if self.is_within_aims() { ' ' } else { '!' };
        let failure = self.failure.as_deref().unwrap_or_default();
        write!(
            f,
            "{mark}{ms:>6} ms {mib:>4} MiB {requests:>4} x {bytes:>7} B  {status:>3} {endpoint} {failure}"
        )
    }
}

pub(super) struct CostTarget {
    program: PathBuf,
    admin: ApiClientConfig,
    /// The administrator's, while it is usable.
    connection: Option<Connection>,
    script_path: String,
    /// Single-threaded, because only the calling thread is in the network namespace.
    runtime: Runtime,
    node: TestNode,
}

impl CostTarget {
    pub(super) fn start(program: &Path) -> Result<CostTarget> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let node = start_measurable_server(program)?;
        let admin = ApiClientConfig::from_kubeconfig(&node.kubeconfig())?;
        let script_path = runtime.block_on(largest_dashboard_script(&admin))?;
        let mut target = CostTarget {
            program: program.to_owned(),
            admin,
            connection: None,
            script_path,
            runtime,
            node,
        };
        for request in ENVIRONMENTS
            .iter()
            .flat_map(Environment::fixtures)
            .chain(tenant_fixtures())
        {
            target.wait_for_success(&request, ANSWER_DEADLINE)?;
        }
        Ok(target)
    }

    /// Measures each step, up to one that fails to store its object.
    pub(super) fn run(&mut self, steps: &[RecipeStep]) -> Result<Vec<CostSample>> {
        let mut samples = Vec::new();
        if let Err(why) = self.run_and_clean_up(steps, &mut samples) {
            let has_died = kontiki_tests::process::rss_kib(self.node.pid()).is_err();
            if has_died {
                let failure = format!("{why:#}\n{}", self.node.log_tail());
                let last = samples.last_mut().context(failure.clone())?;
                last.failure = Some(failure);
            }
            self.node.kill()?;
            *self = CostTarget::start(&self.program)?;
        }
        Ok(samples)
    }

    fn run_and_clean_up(
        &mut self,
        steps: &[RecipeStep],
        samples: &mut Vec<CostSample>,
    ) -> Result<()> {
        let mut created = Vec::new();
        for step in steps {
            // The client has limits of its own for paths and headers.
            let Ok(request) = self.encode(step) else {
                break;
            };
            let path = object_path(request.uri().path(), &step.creates);
            let sample = self.send(step, request)?;
            samples.push(sample.clone());
            ensure!(sample.failure.is_none(), "the server has failed");
            if step.creates.is_empty() {
                continue;
            } else if sample.status != 201 {
                break;
            }
            created.push(path);
            if step.creates.ends_with(GROUP) {
                let list = Request::new("GET", format!("/apis/{GROUP}/v1/widgets"));
                if self
                    .wait_for_success(&list, Duration::from_secs(1))
                    .is_err()
                {
                    break;
                }
            }
        }
        for path in created.iter().rev() {
            let delete = Request::new("DELETE", path).with_option("gracePeriodSeconds=0");
            ensure!(self.call(&delete)? != 404, "{path} has another name");
            let patch = json!({"metadata": {"finalizers": null}});
            self.call(&Request::new("PATCH", path).with_body(MERGE_PATCH, patch))?;
            ensure!(
                self.call(&Request::new("GET", path))? == 404,
                "{path} stays"
            );
        }
        Ok(())
    }

    fn wait_for_success(&mut self, request: &Request, deadline: Duration) -> Result<()> {
        wait::until(&request.path, deadline, || {
            let status = self.call(request)?;
            ensure!((200..300).contains(&status), "status {status}");
            Ok(())
        })
    }

    fn call(&mut self, request: &Request) -> Result<u16> {
        let step = RecipeStep {
            request: format!("{} {}", request.method, request.path_and_query()),
            headers: format!("content-type: {}", request.content_type),
            body: String::from_utf8(request.encode_body(|text| text))?,
            ..RecipeStep::default()
        };
        let encoded = self.encode(&step)?;
        Ok(self.send(&step, encoded)?.status)
    }

    fn encode(&self, step: &RecipeStep) -> Result<http::Request<Full<Bytes>>> {
        let copies = step
            .unread
            .map_or(1, |[connections, streams]| connections * streams);
        ensure!(
            copies * (step.request.len() + step.headers.len() + step.body.len())
                <= UNREAD_BYTES_MAX
        );
        let (method, path) = step.request.split_once(' ').context("no method")?;
        let uri = format!(
            "https://server{}",
            path.replace("$SCRIPT", &self.script_path)
        );
        let mut request = http::Request::builder().method(method).uri(uri);
        if !matches!(step.user.as_str(), "" | ANONYMOUS) {
            request = request
                .header("impersonate-user", &step.user)
                .header("impersonate-group", TENANT);
        }
        if step.user.starts_with("system:node:") {
            request = request.header("impersonate-group", "system:nodes");
        }
        if !step.headers.contains("content-type") {
            request = request.header("content-type", JSON);
        }
        for (name, value) in step.headers.split('|').filter_map(|h| h.split_once(": ")) {
            request = request.header(name, value);
        }
        let body = if step
            .headers
            .contains(&format!("content-type: {}", protobuf::MEDIA_TYPE))
        {
            Request::new("POST", "")
                .with_body(protobuf::MEDIA_TYPE, step.body.as_str().into())
                .encode_body(|text| text)
        } else {
            step.body.clone().into_bytes()
        };
        Ok(request.body(Full::from(body))?)
    }

    fn send(
        &mut self,
        step: &RecipeStep,
        request: http::Request<Full<Bytes>>,
    ) -> Result<CostSample> {
        let endpoint = format!(
            "{} {:.90} {}",
            request.method(),
            request.uri().path(),
            step.user
        );
        let is_anonymous = step.user == ANONYMOUS;
        let mut single_use = None;
        let (client, kept) = if is_anonymous {
            (self.admin.anonymous()?, &mut single_use)
        } else {
            (self.admin.clone(), &mut self.connection)
        };
        let exchange = Box::pin(async move {
            match step.unread {
                Some(shape) => send_without_reading(&client, &request, shape)
                    .await
                    .into_iter()
                    .max(),
                None => send_and_read(&client, kept, request).await.ok(),
            }
        });
        let (cost, outcome) =
            self.runtime
                .block_on(measure(self.node.pid(), ANSWER_DEADLINE, exchange))?;
        Ok(CostSample {
            endpoint,
            is_anonymous,
            bytes: step.request.len() + step.headers.len() + step.body.len(),
            requests: step
                .unread
                .map_or(1, |[connections, streams]| connections * streams),
            failure: outcome.as_ref().err().map(ToString::to_string),
            status: outcome.ok().flatten().unwrap_or(0),
            cost,
        })
    }
}

async fn send_and_read(
    client: &ApiClientConfig,
    kept: &mut Option<Connection>,
    request: http::Request<Full<Bytes>>,
) -> Result<u16> {
    let mut connection = match kept.take() {
        Some(open) if !open.is_closed() => open,
        _ => client.connect().await?,
    };
    let (head, mut body) = connection.send(request).await?.into_parts();
    while let Some(Ok(_)) = body.frame().await {}
    *kept = Some(connection);
    Ok(head.status.as_u16())
}

fn tenant_fixtures() -> [Request; 2] {
    let group = "rbac.authorization.k8s.io";
    let role = json!({"metadata": {"name": TENANT}, "rules": [{
        "apiGroups": ["*"], "resources": ["*"],
        "verbs": ["get", "list", "watch", "create", "update", "patch", "delete"],
    }]});
    let binding = json!({
        "metadata": {"name": TENANT},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": TENANT},
        "subjects": [{"kind": "Group", "name": TENANT}],
    });
    [("clusterroles", role), ("clusterrolebindings", binding)].map(|(plural, object)| {
        Request::new("POST", format!("/apis/{group}/v1/{plural}")).with_body(JSON, object)
    })
}

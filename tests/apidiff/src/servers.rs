//! [`Servers`]: starts Kontiki and upstream's API server, and sends each request to both.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use kontiki_api::object;
use kontiki_json::{Value, json};
use tokio::runtime::Runtime;

use super::answer::{self, Answer, ServerValues};
use super::compare::Answers;
use super::environments::{ENVIRONMENTS, Environment};
use super::explained;
use super::request::{DRY_RUN, JSON, JSON_PATCH, MERGE_PATCH, Request, object_path};
use kontiki_tests::http::{ApiClientConfig, Connection};
use kontiki_tests::node::{Role, TestNode};
use kontiki_tests::reference::UpstreamServer;
use kontiki_tests::wait;

const START_DEADLINE: Duration = Duration::from_secs(180);

/// A request that takes longer, or has a larger response, counts as unanswered.
const ANSWER_DEADLINE: Duration = Duration::from_secs(20);
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The result of one request.
#[derive(Debug)]
pub(super) struct Exchange {
    /// Normalized, and without known differences.
    pub(super) answers: Answers,
    /// The names of the known differences.
    pub(super) explained: Vec<&'static str>,
    /// Upstream's body as it was received.
    pub(super) object: Value,
}

/// Both servers. A *case* is the sequence of requests between two calls of [`Servers::reset`].
pub(super) struct Servers {
    upstream: Client,
    kontiki: Client,
    /// Single-threaded, because only the calling thread is in the network namespace.
    runtime: Runtime,
    reference: UpstreamServer,
    node: TestNode,
}

impl Servers {
    /// Starts both without controllers, and waits until they are ready.
    pub(super) fn start(kontiki: &Path, reference: &Path) -> Result<Servers> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (reference, access) = UpstreamServer::start(reference)?;
        reference
            .versions()
            .context("the reference has to be a kube-apiserver")?;
        let node = TestNode::start(kontiki, Role::Server)?;
        let mut upstream = Client::new(access);
        let ready = wait::until("kube-apiserver is ready", START_DEADLINE, || {
            runtime.block_on(upstream.expect_success(&Request::new("GET", "/readyz")))
        });
        ready.with_context(|| reference.log_tail())?;
        Ok(Servers {
            upstream,
            kontiki: Client::new(ApiClientConfig::from_kubeconfig(&node.kubeconfig())?),
            runtime,
            reference,
            node,
        })
    }

    pub(super) fn versions(&self) -> Result<String> {
        self.reference.versions()
    }

    /// Repeats each request until it succeeds. What they create stays for all cases.
    pub(super) fn create_fixtures(&mut self, requests: &[Request]) -> Result<()> {
        for client in [&mut self.upstream, &mut self.kontiki] {
            for request in requests {
                let created = wait::until(&request.path, START_DEADLINE, || {
                    self.runtime.block_on(client.expect_success(request))
                })?;
                if created["kind"] == "Node" {
                    client.node_uid = object::uid(&created).to_owned();
                }
            }
        }
        Ok(())
    }

    /// Sends the next request of the case.
    pub(super) fn send(&mut self, request: &Request) -> Result<Exchange> {
        let both = futures::future::join(self.upstream.send(request), self.kontiki.send(request));
        let (upstream, kontiki) = self.runtime.block_on(both);
        let mut answers = Answers {
            upstream: upstream.with_context(|| self.reference.log_tail())?,
            kontiki: kontiki.with_context(|| self.node.log_tail())?,
            ..Answers::default()
        };
        if request.content_type == JSON_PATCH
            && !answers
                .upstream
                .causes()
                .is_subset(&answers.kontiki.causes())
        {
            let empty = Request::new("PATCH", &request.path)
                .with_body(JSON_PATCH, json!([]))
                .with_option(DRY_RUN);
            answers.unchanged = self.runtime.block_on(self.upstream.send(&empty))?;
        }
        let object = answers.upstream.body.clone();
        self.upstream.observe(request, &mut answers.upstream);
        self.kontiki.observe(request, &mut answers.kontiki);
        let explained = explained::remove(request, &mut answers);
        Ok(Exchange {
            answers,
            explained,
            object,
        })
    }

    /// Ends the case: deletes its objects.
    pub(super) fn reset(&mut self) -> Result<()> {
        let both = futures::future::try_join(self.upstream.reset(), self.kontiki.reset());
        self.runtime.block_on(both).map(drop)
    }

    /// Sends a case, and returns the answers to its last request, or to a write that ends it.
    pub(super) fn replay(&mut self, case: &[Request]) -> Result<Answers> {
        let mut last = None;
        for request in case {
            let answers = last.insert(self.send(request)?.answers);
            if request.is_write() && (answers.diverges || !answers.differences().is_empty()) {
                break;
            }
        }
        self.reset()?;
        last.context("the case is empty")
    }
}

/// The client of one server.
struct Client {
    access: ApiClientConfig,
    connection: Option<Connection>,
    values: ServerValues,
    /// That of the Node among the fixtures, for which `$NODE_UID` stands.
    node_uid: String,
    /// The paths of the objects of the case.
    created: BTreeSet<String>,
    /// Whether one of them has a generation that a deletion would overflow.
    has_highest_generation: bool,
}

impl Client {
    fn new(access: ApiClientConfig) -> Client {
        Client {
            access,
            connection: None,
            values: ServerValues::default(),
            node_uid: String::new(),
            created: BTreeSet::new(),
            has_highest_generation: false,
        }
    }

    /// Fails only if the server refuses connections.
    async fn send(&mut self, request: &Request) -> Result<Answer> {
        let mut http = http::Request::builder()
            .method(request.method)
            .uri(
                self.values
                    .substitute(format!("https://server{}", request.path_and_query())),
            )
            .header("accept", request.accept)
            .header("user-agent", "apidiff")
            // Some answers name the user.
            .header("impersonate-user", request.user)
            .header("impersonate-group", "system:masters");
        if request.user.starts_with("system:node:") {
            http = http.header("impersonate-group", "system:nodes");
        }
        if !request.content_type.is_empty() {
            http = http.header("content-type", request.content_type);
        }
        let body = request.encode_body(|text| {
            self.values
                .substitute(text)
                .replace("$NODE_UID", &self.node_uid)
        });
        let http = http.body(Full::new(Bytes::from(body)))?;
        let mut connection = match self.connection.take() {
            Some(open) if !open.is_closed() => open,
            _ => self.access.connect().await?,
        };
        let answer = tokio::time::timeout(ANSWER_DEADLINE, receive(&mut connection, http)).await;
        self.connection = Some(connection);
        Ok(answer
            .unwrap_or_else(|e| Err(e.into()))
            .unwrap_or_else(|e| Answer {
                body: json!({"kind": "Status", "message": e.to_string()}),
                ..Answer::default()
            }))
    }

    async fn expect_success(&mut self, request: &Request) -> Result<Value> {
        let answer = self.send(request).await?;
        ensure!(answer.is_success(), "{}", answer.body);
        Ok(answer.body)
    }

    fn observe(&mut self, request: &Request, answer: &mut Answer) {
        // A server may create an object, and then fail to write the response.
        if request.is_write()
            && request.method != "DELETE"
            && !matches!(answer.code, 200 | 404 | 409 | 422)
        {
            // A Table has no name.
            let names = [&answer.body, &request.body].map(object::name);
            let name = names.into_iter().find(|name| !name.is_empty());
            self.created.insert(match request.method {
                "POST" => {
                    // Upstream also creates a custom resource that is sent to a name.
                    let collection = request.path.split_inclusive("/widgets").next();
                    object_path(collection.unwrap_or_default(), name.unwrap_or("unnamed"))
                }
                _ => request.path.clone(),
            });
        }
        self.has_highest_generation |=
            answer.body["metadata"]["generation"].as_i64() == Some(i64::MAX);
        self.values.normalize(&mut answer.body);
    }

    async fn reset(&mut self) -> Result<()> {
        self.values = ServerValues::default();
        let created = std::mem::take(&mut self.created);
        let has_highest_generation = std::mem::take(&mut self.has_highest_generation);
        for path in &created {
            if path.contains("/customresourcedefinitions/") {
                // With a stored version that the spec lacks, the finalizer could not be removed.
                let get = self.send(&Request::new("GET", path)).await?.body;
                let versions = object::list(&get, &["spec", "versions"]).iter();
                let patch = json!({"status": {"storedVersions": Vec::from_iter(versions.map(|v| &v["name"]))}});
                self.send(
                    &Request::new("PATCH", format!("{path}/status")).with_body(MERGE_PATCH, patch),
                )
                .await?;
            }
            // A write to `status` can set an invalid `generateName`, which blocks updates.
            let patch = json!({"metadata": {"finalizers": null, "generateName": null}});
            let remove_finalizers = Request::new("PATCH", path).with_body(MERGE_PATCH, patch);
            if has_highest_generation {
                // `highest_generation`: upstream would refuse this after the deletion.
                self.send(&remove_finalizers).await?;
            }
            let delete = Request::new("DELETE", path).with_option("gracePeriodSeconds=0");
            let mut object = self.send(&delete).await?.body;
            if !object::list(&object, &["metadata", "finalizers"]).is_empty() {
                object = self.send(&remove_finalizers).await?.body;
            }
            if object["code"] == 422 && path.contains("/controllerrevisions/") {
                // `spaces_in_revisions`: a patch encodes `data` again, which can count as a change.
                let mut stored = self.send(&Request::new("GET", path)).await?.body;
                stored["metadata"]["finalizers"] = json!([]);
                let update = Request::new("PUT", path).with_body(JSON, stored);
                self.send(&update).await?;
            } else if object["code"] == 422 {
                // A Node can be created with a status that its updates refuse.
                let patch = json!({"metadata": {"finalizers": null}, "status": null});
                self.send(
                    &Request::new("PATCH", format!("{path}/status")).with_body(MERGE_PATCH, patch),
                )
                .await?;
            }
            if object["kind"] == "Namespace" {
                object["spec"] = json!({});
                let finalize = Request::new("PUT", format!("{path}/finalize"));
                self.send(&finalize.with_body(JSON, object)).await?;
            }
        }
        let is_used = |environment: &&Environment| {
            let part = format!("/namespaces/{}/", environment.namespace);
            created.iter().any(|path| path.contains(&part))
        };
        for environment in ENVIRONMENTS.iter().filter(is_used) {
            for request in environment.release_quotas() {
                self.expect_success(&request).await?;
            }
        }
        Ok(())
    }
}

async fn receive(
    connection: &mut Connection,
    request: http::Request<Full<Bytes>>,
) -> Result<Answer> {
    let (head, body) = connection.send(request).await?.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
    let body = body.map_err(|e| anyhow::anyhow!(e))?.to_bytes();
    let headers = |name: &str| {
        let values = head.headers.get_all(name).into_iter();
        values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    let media_type = headers("content-type").next().unwrap_or_default();
    let warning = |header: String| {
        let quoted = header.trim_start_matches("299 - ");
        serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned())
    };
    Ok(Answer {
        code: head.status.as_u16(),
        warnings: headers("warning").map(warning).collect(),
        body: answer::decode(&media_type, &body),
        media_type,
    })
}

//! [`Observer`]: waits for a condition on API objects over watches. A loop around kubectl would use
//! more CPU time than the cluster.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, future};
use kontiki_api::{object, view};
use kontiki_client::RestClient;
use kontiki_json::{Value, json};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::query::{Format, Query};

/// A request without a response in this time fails its check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time without an event the condition is checked anyway, because a master that is
/// paused or cut off does not end its watches.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The resources that discovery has listed in this process, by the names that they were asked for.
static RESOURCES: Mutex<BTreeMap<String, ApiResource>> = Mutex::new(BTreeMap::new());

#[view(unchecked)]
struct ApiResource {
    name: String,
    short_names: Vec<String>,
    kind: String,
    namespaced: bool,
    #[serde(skip)]
    api_version: String,
}

impl ApiResource {
    fn group_suffix(&self) -> String {
        let group = self.api_version.split_once('/');
        group.map_or_else(String::new, |(group, _)| format!(".{group}"))
    }

    fn has_name(&self, name: &str) -> bool {
        let name = name.strip_suffix(&self.group_suffix()).unwrap_or(name);
        let names = [&self.name, &self.kind].into_iter();
        !self.name.contains('/')
            && names
                .chain(&self.short_names)
                .any(|n| n.eq_ignore_ascii_case(name))
    }
}

fn api_path(api_version: &str) -> String {
    let prefix = if api_version == "v1" { "api" } else { "apis" };
    format!("/{prefix}/{api_version}")
}

/// What a check of a condition has read.
#[derive(Default)]
struct Reads {
    /// The paths of the watches that continue its lists.
    watches: Vec<String>,
    /// Whether it has read something whose changes no watch reports.
    needs_polling: bool,
}

type Kubectl<'a> = Box<dyn Fn(&[&str]) -> Result<String> + 'a>;

/// Reads a cluster from the calling thread's network namespace, and repeats a check when an object
/// that it has read changes. Each check lists its objects anew, and a failed request reconnects, so
/// a wait outlasts the restart or the loss of a master.
pub struct Observer<'a> {
    kubeconfig: PathBuf,
    kubectl: Kubectl<'a>,
    connection: RefCell<Option<(RestClient, Runtime)>>,
    reads: RefCell<Reads>,
}

impl std::fmt::Debug for Observer<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Observer({})", self.kubeconfig.display())
    }
}

impl<'a> Observer<'a> {
    /// `kubectl` has to use the current context of the kubeconfig, with the namespace `default`.
    pub fn new(kubeconfig: PathBuf, kubectl: impl Fn(&[&str]) -> Result<String> + 'a) -> Self {
        Observer {
            kubeconfig,
            kubectl: Box::new(kubectl),
            connection: RefCell::default(),
            reads: RefCell::default(),
        }
    }

    /// Waits until the condition, which reads through its argument, returns a value.
    ///
    /// # Errors
    /// The deadline passes; the message has the condition's last error.
    pub fn until<T>(
        &self,
        what: &str,
        deadline: Duration,
        mut condition: impl FnMut(&Self) -> Result<T>,
    ) -> Result<T> {
        let start = Instant::now();
        self.reads.take();
        super::until(what, deadline, || {
            self.wait_for_change(deadline.saturating_sub(start.elapsed()));
            condition(self)
        })
    }

    /// Waits until what [`Observer::read`] returns satisfies a condition, and returns it.
    ///
    /// # Errors
    /// The deadline passes; the message has the last output.
    pub fn wait_for(
        &self,
        args: &[&str],
        deadline: Duration,
        condition: impl Fn(&str) -> bool,
    ) -> Result<String> {
        self.until(&format!("kubectl {}", args.join(" ")), deadline, |api| {
            let output = api.read(args)?;
            ensure!(condition(&output), "the last output is {output:?}");
            Ok(output)
        })
    }

    /// Returns what `kubectl ARGS` prints. `get` with `--raw`, `-o name` or a template of plain
    /// JSONPaths needs no process. Other forms of `get` run kubectl and are watched too, and other
    /// commands are polled.
    ///
    /// # Errors
    /// kubectl would fail, as it does for an object that is not found. The message can differ.
    pub fn read(&self, args: &[&str]) -> Result<String> {
        if let ["get", "--raw", path] = args {
            self.reads.borrow_mut().needs_polling = true;
            return self.request(path);
        }
        match Query::parse(args) {
            Some(query) => {
                let found = self.list(&query)?;
                match &query.format {
                    _ if found.is_empty() && query.ignores_not_found => return Ok(String::new()),
                    Format::Names => return Ok(found.into_iter().map(|(n, _)| n + "\n").collect()),
                    Format::Template(template) if query.name.is_some() => {
                        return template.render(&found[0].1);
                    }
                    Format::Template(template) => {
                        let items = Vec::from_iter(found.into_iter().map(|(_, item)| item));
                        return template.render(&json!({"items": items}));
                    }
                    Format::Other => {}
                }
            }
            None => self.reads.borrow_mut().needs_polling = true,
        }
        (self.kubectl)(args)
    }

    /// [`Observer::read`] with the words of a line.
    ///
    /// # Errors
    /// As [`Observer::read`].
    pub fn read_line(&self, line: &str) -> Result<String> {
        self.read(&Vec::from_iter(line.split(' ')))
    }

    /// Reads an object of the namespace `default` or of the cluster.
    ///
    /// # Errors
    /// It is not found, or the API does not answer.
    pub fn object(&self, resource: &str, name: &str) -> Result<Value> {
        let query = Query::parse(&["get", resource, name]).context("no name of an object")?;
        Ok(self.list(&query)?.swap_remove(0).1)
    }

    /// Fails unless a Node is Ready.
    pub(crate) fn check_node_is_ready(&self, name: &str) -> Result<()> {
        let ready = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
        let ready = self.read(&["get", "node", name, "-o", ready])?;
        ensure!(ready == "True", "Ready is {ready:?}");
        Ok(())
    }

    /// The objects of a query, each after the name that `-o name` prints.
    fn list(&self, query: &Query<'_>) -> Result<Vec<(String, Value)>> {
        let mut found = Vec::new();
        for name in query.resources.split(',') {
            let resource = self.discover(name).inspect_err(|_| {
                self.reads.borrow_mut().needs_polling = true;
            })?;
            let mut path = api_path(&resource.api_version);
            if resource.namespaced {
                path = format!("{path}/namespaces/{}", query.namespace);
            }
            let path = format!("{path}/{}?{}", resource.name, query.selectors());
            let list: Value = serde_json::from_str(&self.request(&path)?)?;
            let version = object::text(&list, &["metadata", "resourceVersion"]);
            let watch = format!("{path}&watch=true&resourceVersion={version}");
            self.reads.borrow_mut().watches.push(watch);
            let kind = resource.kind.to_lowercase() + &resource.group_suffix();
            let items = list["items"].as_array().into_iter().flatten();
            found.extend(items.map(|o| (format!("{kind}/{}", object::name(o)), o.clone())));
        }
        if let Some(name) = query.name {
            let exists = !found.is_empty() || query.ignores_not_found;
            ensure!(exists, "{} {name:?} not found", query.resources);
        }
        Ok(found)
    }

    /// Finds the first resource with this name in the preferred versions, as kubectl does.
    fn discover(&self, name: &str) -> Result<ApiResource> {
        if let Some(known) = RESOURCES.lock().get(name) {
            return Ok(known.clone());
        }
        let groups: Value = serde_json::from_str(&self.request("/apis")?)?;
        let groups = groups["groups"].as_array().into_iter().flatten();
        let preferred = groups.map(|g| object::text(g, &["preferredVersion", "groupVersion"]));
        for api_version in std::iter::once("v1").chain(preferred) {
            // The server of an aggregated API can be down.
            let Ok(list) = self.request(&api_path(api_version)) else {
                let is_up = api_version != "v1" && self.request("/apis").is_ok();
                ensure!(is_up, "the API does not answer");
                continue;
            };
            let mut list: Value = serde_json::from_str(&list)?;
            let all: Option<Vec<ApiResource>> = kontiki_json::from_value(list["resources"].take())?;
            for mut resource in all.into_iter().flatten() {
                api_version.clone_into(&mut resource.api_version);
                if resource.has_name(name) {
                    RESOURCES.lock().insert(name.to_owned(), resource.clone());
                    return Ok(resource);
                }
            }
        }
        anyhow::bail!("the server has no resource {name:?}")
    }

    fn request(&self, path: &str) -> Result<String> {
        let body = self.try_request(path).inspect_err(|_| {
            // The next request reads the kubeconfig again, which can have another CA by then.
            self.connection.take();
            self.reads.borrow_mut().needs_polling = true;
        });
        body.with_context(|| format!("GET {path}"))
    }

    fn try_request(&self, path: &str) -> Result<String> {
        let mut connection = self.connection.borrow_mut();
        let (client, runtime) = match &mut *connection {
            Some(connection) => connection,
            // Only the calling thread is in the network namespace.
            none => none.insert((
                RestClient::from_kubeconfig(&self.kubeconfig)?,
                tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?,
            )),
        };
        let response = client.request_raw(http::Method::GET, path, "", bytes::Bytes::new());
        let response = runtime.block_on(async { timeout(REQUEST_TIMEOUT, response).await })??;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Blocks until a watch of the last check has an event, ends or fails.
    fn wait_for_change(&self, time_left: Duration) {
        let reads = self.reads.take();
        let connection = self.connection.borrow();
        let Some((client, runtime)) = &*connection else {
            return;
        };
        if reads.needs_polling || reads.watches.is_empty() {
            return;
        }
        let first_events = reads
            .watches
            .iter()
            .map(|path| Box::pin(async move { client.get_stream(path).await.ok()?.next().await }));
        let limit = SILENCE_MAX.min(time_left);
        runtime.block_on(async { drop(timeout(limit, future::select_all(first_events)).await) });
    }
}

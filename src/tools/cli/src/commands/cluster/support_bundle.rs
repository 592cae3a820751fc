//! `kontiki support-bundle`: one archive with what a bug report needs. It includes only what is
//! listed as safe, and reads no Secret.

mod fields;
mod machine_files;
mod texts;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::StreamExt;
use kontiki_api::catalogue;
use kontiki_api::object::name;
use kontiki_client::RestClient;
use kontiki_installation::checks;
use kontiki_installation::version::VERSION;
use kontiki_json::Value;

use crate::cluster_access::ClusterAccess;
use crate::commands::host::doctor;
use crate::program::{Command, Program, block_on};
use crate::{output, raw};
use texts::{LEFT_OUT, Vocabulary};

/// A longer answer of a machine is reported as missing.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The built-in resources in a bundle. Others, and all custom resources, may hold anything.
const RESOURCES: [&str; 27] = [
    "nodes",
    "namespaces",
    "events",
    "pods",
    "deployments",
    "replicasets",
    "statefulsets",
    "daemonsets",
    "jobs",
    "cronjobs",
    "services",
    "endpointslices",
    "ingresses",
    "ingressclasses",
    "networkpolicies",
    "persistentvolumeclaims",
    "persistentvolumes",
    "storageclasses",
    "csidrivers",
    "volumeattachments",
    "poddisruptionbudgets",
    "resourcequotas",
    "limitranges",
    "leases",
    "apiservices",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
];

/// Collects logs, metrics, settings and state in one file without secrets, for a bug report
#[derive(Debug, clap::Parser)]
pub(crate) struct SupportBundleCommand {
    #[command(flatten)]
    access: ClusterAccess,
    /// The archive [default: kontiki-support-TIME.tar.gz]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Command for SupportBundleCommand {
    const EXAMPLES: &str = "
        kontiki support-bundle  # Into the current directory";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// What was collected. Its files are filtered.
#[derive(Default)]
struct Contents {
    vocabulary: Vocabulary,
    files: BTreeMap<String, String>,
    /// What could not be collected, and why.
    missing: Vec<String>,
}

impl Contents {
    fn add_machine(
        &mut self,
        dir: &str,
        files: impl IntoIterator<Item = (impl AsRef<str>, String)>,
    ) {
        let mut unknown = 0;
        for (file, text) in files {
            let file = file.as_ref();
            match machine_files::filter(file, &text, &self.vocabulary) {
                Some(text) => drop(self.files.insert(format!("{dir}/{file}"), text)),
                None => unknown += 1,
            }
        }
        if unknown > 0 {
            self.missing
                .push(format!("{dir}: {unknown} unknown or malformed files"));
        }
    }

    /// Returns the answer, or records that it is missing.
    async fn fetch(&mut self, client: &RestClient, path: &str) -> Option<String> {
        let answer = doctor::get_bounded(client, path, ANSWER_BYTES_MAX).await;
        self.text_of(path, answer)
    }

    fn text_of(&mut self, path: &str, answer: Result<Vec<u8>>) -> Option<String> {
        match answer {
            Ok(body) => Some(String::from_utf8_lossy(&body).into_owned()),
            Err(e) => {
                self.missing.push(format!("{path}: {e:#}"));
                None
            }
        }
    }
}

async fn run(args: &SupportBundleCommand) -> Result<()> {
    let mut contents = Contents::default();
    match args.access.connect_to_one_master().await {
        Ok(client) => Box::pin(collect_cluster(&client, &mut contents)).await?,
        Err(e) if args.access.is_on_node() => {
            contents.add_machine("this-host", checks::host_files().await);
            contents
                .missing
                .push(format!("everything but this host: {e:#}"));
        }
        Err(e) => return Err(e),
    }
    write_archive(args, contents)
}

/// Returns the names of the nodes.
async fn collect_objects(client: &RestClient, contents: &mut Contents) -> Result<Vec<String>> {
    let _progress = output::progress("reading the objects");
    let mut nodes = Vec::new();
    let mut documents = Vec::new();
    let built_in = RESOURCES
        .iter()
        .filter_map(|plural| catalogue::all().iter().find(|r| r.plural == *plural));
    let own = [
        kontiki_cluster::cluster_configs(),
        kontiki_cluster::machines(),
        kontiki_cluster::addons(),
        kontiki_cluster::revocations(),
    ];
    for resource in built_in.chain(own) {
        // What is left out goes before the next object is decoded.
        let reduce = |text: &str| {
            let mut object: Value = serde_json::from_str(text).ok()?;
            fields::collect_names(&mut object, &mut contents.vocabulary);
            Some(object)
        };
        match raw::list_cached_with(client, resource, reduce).await {
            Ok(objects) => {
                if resource.plural == "nodes" {
                    nodes.extend(objects.iter().map(|node| name(node).to_owned()));
                }
                let list = Value::from(objects);
                documents.push((format!("objects/{}.json", resource.plural), list));
            }
            Err(e) => contents.missing.push(format!("{}: {e}", resource.plural)),
        }
    }
    if let Some(first) = contents.missing.first().filter(|_| documents.is_empty()) {
        anyhow::bail!("no object can be read: {first}");
    }
    for (file, path) in [
        ("members.json", "/kontiki/v1/members"),
        ("version.json", "/version"),
    ] {
        if let Some(text) = contents.fetch(client, path).await {
            documents.push((file.to_owned(), serde_json::from_str(&text).context(path)?));
        }
    }
    for (file, document) in documents {
        let document = fields::filter(document, &contents.vocabulary);
        contents.files.insert(file, format!("{document:#}"));
    }
    Ok(nodes)
}

/// Needs one master, and no quorum.
async fn collect_cluster(client: &RestClient, contents: &mut Contents) -> Result<()> {
    let mut nodes = collect_objects(client, contents).await?;
    match doctor::ask_machines::<BTreeMap<String, String>>(
        client,
        |_| true,
        "files",
        ANSWER_BYTES_MAX,
    )
    .await
    {
        Ok(machines) => {
            for (machine, answer) in machines {
                match answer {
                    Ok(files) => contents.add_machine(&format!("machines/{machine}"), files),
                    Err(e) => {
                        contents
                            .missing
                            .push(format!("the machine {machine}: {e:#}"));
                        nodes.retain(|node| *node != machine);
                    }
                }
            }
        }
        Err(e) => contents.missing.push(format!("{e:#}")),
    }
    collect_kubelet_metrics(client, nodes, contents).await;
    if let Some(text) = contents.fetch(client, "/readyz?verbose").await {
        let text = text
            .lines()
            .map(|line| contents.vocabulary.filter(line) + "\n")
            .collect();
        contents.files.insert("readyz.txt".into(), text);
    }
    match doctor::check_cluster(client).await {
        Ok(mut checks) => {
            for check in checks.values_mut().flatten() {
                check.name = contents.vocabulary.filter(&check.name);
                check.details = contents.vocabulary.filter(&check.details);
            }
            let table = console::strip_ansi_codes(&doctor::table(&checks)).into_owned();
            contents.files.insert("doctor.txt".into(), table);
        }
        Err(e) => contents.missing.push(format!("the checks: {e:#}")),
    }
    Ok(())
}

async fn collect_kubelet_metrics(client: &RestClient, nodes: Vec<String>, contents: &mut Contents) {
    let answers = futures::stream::iter(nodes).map(async |node| {
        let path = format!("/api/v1/nodes/{node}/proxy/metrics");
        let answer = doctor::get_bounded(client, &path, ANSWER_BYTES_MAX).await;
        (node, path, answer)
    });
    let mut answers = answers.buffer_unordered(doctor::CONCURRENT_MACHINES_MAX);
    while let Some((node, path, answer)) = answers.next().await {
        if let Some(text) = contents.text_of(&path, answer) {
            contents.add_machine(&format!("machines/{node}"), [("kubelet-metrics.txt", text)]);
        }
    }
}

fn write_archive(args: &SupportBundleCommand, contents: Contents) -> Result<()> {
    let Contents {
        vocabulary,
        mut files,
        missing,
    } = contents;
    let now = jiff::Timestamp::now();
    let missing: String = missing
        .iter()
        .map(|line| format!("missing: {}\n", vocabulary.filter(line)))
        .collect();
    files.insert(
        "summary.txt".into(),
        format!("collected at {now:.0} by kontiki {}\n{LEFT_OUT} marks what is not known to be safe\n{missing}", *VERSION),
    );

    let dir = format!("kontiki-support-{}", now.strftime("%Y%m%d-%H%M%S"));
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (file, text) in &files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now.as_second().unsigned_abs());
        archive.append_data(&mut header, format!("{dir}/{file}"), text.as_bytes())?;
    }
    let path = args
        .file
        .clone()
        .unwrap_or_else(|| format!("{dir}.tar.gz").into());
    let written = kontiki_base::files::replace(
        &std::path::absolute(&path)?,
        archive.into_inner()?.finish()?,
        0o600,
    );
    written.with_context(|| format!("cannot write {}", path.display()))?;
    let (path, count) = (path.display(), files.len());
    Ok(writeln!(
        output::stdout(),
        "{missing}{path} has {count} files. It has names and addresses of the cluster: look into it before you share it."
    )?)
}

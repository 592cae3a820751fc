//! `kontiki support-bundle`: one archive with what a bug report needs.

mod redaction;

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use kontiki_api::catalogue::{self, known};
use kontiki_api::object::name;
use kontiki_cli::raw;
use kontiki_client::RestClient;
use kontiki_json::Value;

use super::{doctor, output};
use crate::args::SupportBundleArgs;
use crate::diagnostics;
use crate::version::VERSION;
use redaction::Redactor;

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

/// What was collected, before its texts are redacted.
#[derive(Default)]
struct Contents {
    redactor: Redactor,
    files: BTreeMap<String, String>,
    /// Arrays of objects, with their file names.
    lists: Vec<(String, Value)>,
    /// What could not be collected, and why.
    missing: Vec<String>,
}

pub(super) async fn run(args: &SupportBundleArgs) -> Result<()> {
    let contents = match args.access.connect_to_one_master().await {
        Ok(client) => Box::pin(collect_cluster(&client)).await?,
        Err(e) if args.access.is_on_node() => {
            let files = diagnostics::host_files().await.into_iter();
            Contents {
                files: files
                    .map(|(file, text)| (format!("this-host/{file}"), text))
                    .collect(),
                missing: vec![
                    format!("everything but this host: {e:#}"),
                    "the Secrets, so only what looks like a credential was removed".to_owned(),
                ],
                ..Contents::default()
            }
        }
        Err(e) => return Err(e),
    };
    write_archive(args, contents)
}

/// Needs one master, and no quorum.
async fn collect_cluster(client: &RestClient) -> Result<Contents> {
    let progress = output::progress("reading the objects");
    let secrets = raw::list_cached::<Value>(client, known::secrets()).await;
    let mut redactor = Redactor::default();
    for secret in secrets.context(
        "the Secrets cannot be read, so their values could not be removed from the bundle",
    )? {
        redactor.add_secret(&secret);
    }
    let (mut files, mut missing) = (BTreeMap::new(), Vec::new());
    let mut lists = Vec::new();
    let built_in = RESOURCES
        .iter()
        .filter_map(|plural| catalogue::all().iter().find(|r| r.plural == *plural));
    let own = [
        kontiki_cluster::cluster_configs(),
        kontiki_cluster::machines(),
        kontiki_cluster::addons(),
        kontiki_cluster::revocations(),
    ];
    let mut paths = vec![
        ("members.json".to_owned(), "/kontiki/v1/members".to_owned()),
        ("readyz.txt".into(), "/readyz?verbose".into()),
        ("version.json".into(), "/version".into()),
    ];
    for resource in built_in.chain(own) {
        match raw::list_cached::<Value>(client, resource).await {
            Ok(mut objects) => {
                objects.iter_mut().for_each(|object| redactor.strip(object));
                for node in objects
                    .iter()
                    .filter(|_| resource.plural == "nodes")
                    .map(name)
                {
                    paths.push((
                        format!("machines/{node}/kubelet-metrics.txt"),
                        format!("/api/v1/nodes/{node}/proxy/metrics"),
                    ));
                }
                lists.push((
                    format!("objects/{}.json", resource.plural),
                    Value::from(objects),
                ));
            }
            Err(e) => missing.push(format!("{}: {e}", resource.plural)),
        }
    }
    drop(progress);
    match doctor::ask_machines::<BTreeMap<String, String>>(client, "files").await {
        Ok(machines) => {
            for (machine, answer) in machines {
                let own = answer.unwrap_or_else(|e| {
                    missing.push(format!("the machine {machine}: {e:#}"));
                    paths.retain(|(file, _)| !file.starts_with(&format!("machines/{machine}/")));
                    BTreeMap::new()
                });
                // A node must not choose the paths in the archive.
                for (file, text) in own {
                    let file = file.replace("..", "").replace('/', "");
                    files.insert(format!("machines/{machine}/{file}"), text);
                }
            }
        }
        Err(e) => missing.push(format!("{e:#}")),
    }
    for (file, path) in paths {
        match raw::get(client, &path).await {
            Ok(answer) => {
                drop(files.insert(file, String::from_utf8_lossy(&answer.body).into_owned()));
            }
            Err(e) => missing.push(format!("{file}: {e}")),
        }
    }
    match doctor::check_cluster(client).await {
        Ok(checks) => drop(files.insert(
            "doctor.txt".into(),
            console::strip_ansi_codes(&doctor::table(&checks)).into_owned(),
        )),
        Err(e) => missing.push(format!("the checks: {e:#}")),
    }
    Ok(Contents {
        redactor,
        files,
        lists,
        missing,
    })
}

fn write_archive(args: &SupportBundleArgs, contents: Contents) -> Result<()> {
    let Contents {
        redactor,
        mut files,
        lists,
        missing,
    } = contents;
    let now = jiff::Timestamp::now();
    let missing: String = missing
        .iter()
        .map(|line| format!("missing: {}\n", kontiki_cli::report::printable(line)))
        .collect();
    files.insert(
        "summary.txt".into(),
        format!("collected at {now:.0} by kontiki {}\n{missing}", *VERSION),
    );

    let dir = format!("kontiki-support-{}", now.strftime("%Y%m%d-%H%M%S"));
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let redact = redactor.finish()?;
    files.values_mut().for_each(|text| *text = redact(text));
    for (file, mut objects) in lists {
        redaction::redact_messages(&mut objects, &redact);
        files.insert(file, format!("{objects:#}"));
    }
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

//! `kontiki apply -f FILE`: server-side apply of each document of a file.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_api::{Resource, catalogue, object};
use kontiki_client::{RestClient, percent_encode};
use kontiki_json::Value;
use kontiki_reconcile::PatchKind;
use kontiki_schema::yaml;

use crate::cluster_access::ClusterAccess;
use crate::output;
use crate::program::{Command, Program, block_on};

/// Applies manifests (server-side)
#[derive(Debug, clap::Parser)]
pub(crate) struct ApplyCommand {
    #[command(flatten)]
    access: ClusterAccess,
    /// Manifests to apply; `-` for standard input
    #[arg(short, long, value_name = "FILE", required = true)]
    filename: Vec<PathBuf>,
    /// Namespace of objects without one [default: that of the kubeconfig, else default]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
}

impl Command for ApplyCommand {
    const EXAMPLES: &str = "
        kontiki apply -f app.yaml  # Without kubectl";

    fn run(self, _: &Program) -> Result<()> {
        let namespace = self.access.namespace(self.namespace.as_deref());
        let namespace = namespace.as_deref().unwrap_or("default");
        block_on(apply(&self.access, namespace, &self.filename))
    }
}

async fn apply(access: &ClusterAccess, namespace: &str, files: &[PathBuf]) -> Result<()> {
    let client = access.connect()?;
    for file in files {
        let text = if file.as_os_str() == "-" {
            std::io::read_to_string(std::io::stdin())
        } else {
            std::fs::read_to_string(file)
        };
        let text = text.with_context(|| format!("cannot read {}", file.display()))?;
        apply_text(&client, namespace, &text, &mut output::stdout())
            .await
            .with_context(|| file.display().to_string())?;
    }
    Ok(())
}

/// An object to apply.
#[derive(Debug, PartialEq)]
pub(crate) struct Manifest {
    /// The object's resource.
    pub(crate) resource: &'static Resource,
    /// The object's namespace; empty for a cluster-scoped one.
    pub(crate) namespace: String,
    /// The object's name.
    pub(crate) name: String,
    /// The object.
    pub(crate) object: Value,
}

/// Reads all documents of a YAML or JSON text. Empty documents are skipped.
///
/// # Errors
/// A document is not an object of a known kind with a name; the message has its position.
pub(crate) fn parse(default_namespace: &str, text: &str) -> Result<Vec<Manifest>> {
    let mut out = Vec::new();
    for (number, document) in (1..).zip(yaml::parse_documents(text)) {
        let object = document.with_context(|| format!("document {number} is not valid YAML"))?;
        if object.is_null() {
            continue;
        }
        let api_version = object::text(&object, &["apiVersion"]);
        let kind = object::text(&object, &["kind"]);
        let Some(resource) = catalogue::by_api_version(api_version, kind) else {
            bail!("document {number}: there is no kind {kind:?} in version {api_version:?}");
        };
        let name = object::name(&object).to_owned();
        if name.is_empty() {
            bail!("document {number}: metadata.name is missing");
        }
        let namespace = match object::namespace(&object) {
            _ if !resource.namespaced => "",
            "" => default_namespace,
            ns => ns,
        };
        let namespace = namespace.to_owned();
        out.push(Manifest {
            resource,
            namespace,
            name,
            object,
        });
    }
    Ok(out)
}

/// Applies the documents of a text in order, and prints a line for each.
///
/// # Errors
/// A document cannot be parsed (nothing is applied), or the server refuses a document (the earlier
/// documents are applied).
pub(crate) async fn apply_text(
    client: &RestClient,
    namespace: &str,
    text: &str,
    out: &mut dyn Write,
) -> Result<()> {
    for manifest in parse(namespace, text)? {
        let (resource, name) = (manifest.resource, &manifest.name);
        let [namespace, escaped] = [&manifest.namespace, name].map(|text| percent_encode(text));
        let path = resource.path(Some(&namespace), Some(&escaped));
        let path = format!("{path}?fieldManager=kontiki&force=true");
        let body = Bytes::from(serde_json::to_vec(&manifest.object)?);
        let reference =
            format!("{}.{}/{name}", resource.singular, resource.group).replace("./", "/");
        let content_type = PatchKind::Apply.content_type();
        let answer = client
            .request_raw(http::Method::PATCH, &path, content_type, body)
            .await
            .with_context(|| format!("cannot apply {reference}"))?;
        let outcome = if answer.status == http::StatusCode::CREATED {
            "created"
        } else {
            "serverside-applied"
        };
        writeln!(out, "{reference} {outcome}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_documents_are_skipped() {
        let text = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\n---\n---\n\
                    apiVersion: v1\nkind: Node\nmetadata: {name: n1, namespace: x}\n";
        let m = parse("shop", text).expect("valid");
        let parsed: Vec<_> = m
            .iter()
            .map(|m| (m.resource.plural, m.namespace.as_str(), m.name.as_str()))
            .collect();
        assert_eq!(
            parsed,
            [("deployments", "shop", "web"), ("nodes", "", "n1")]
        );
    }

    #[test]
    fn invalid_documents_are_refused_with_the_reason() {
        for (text, want) in [
            (
                "kind: Nothing\napiVersion: v1\nmetadata: {name: a}",
                "there is no kind \"Nothing\"",
            ),
            (
                "kind: Pod\napiVersion: v1\nmetadata: {}",
                "metadata.name is missing",
            ),
            ("a: b: c", "document 1 is not valid YAML"),
        ] {
            let e = parse("shop", text).expect_err(text);
            assert!(format!("{e:#}").contains(want), "{e:#}");
        }
    }
}

//! `kontiki check-ingress FILE`: finds the Ingresses and routes that the gateway would refuse. It
//! reads manifests, so it also works for another distribution or an earlier release.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use kontiki_api::ObjectMeta;
use kontiki_gateway::ingress::class::named_class;
use kontiki_gateway::problem::Problem;
use kontiki_gateway::views::gateway_api::RouteView;
use kontiki_gateway::views::{IngressView, ObjectName, ServiceView};
use kontiki_gateway::{gateway_api, ingress};
use kontiki_json::Value;
use kontiki_schema::yaml;
use serde::{Deserialize, Serialize};

use crate::output;
use crate::program::{Command, Program};
use crate::report::{OutputFormat, ProblemFound, printable};

/// Lists the Ingresses and routes with restrictions that the gateway does not enforce
#[derive(Debug, clap::Parser)]
pub(crate) struct CheckIngressCommand {
    /// Ingresses, routes and their Services, as YAML or JSON; `-` for standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    format: OutputFormat,
}

/// Why the requests of an object would be refused.
#[derive(Debug, Serialize)]
struct Refusal {
    kind: String,
    namespace: String,
    name: String,
    /// The class that an Ingress names.
    class: Option<String>,
    message: String,
}

impl Command for CheckIngressCommand {
    const EXAMPLES: &str = "
        kontiki check-ingress all.yaml  # The output of `kubectl get ingress,service -A -o yaml`";

    fn run(self, _: &Program) -> Result<()> {
        let mut objects = Vec::new();
        for file in &self.files {
            objects.extend(read(file).with_context(|| format!("cannot read {}", file.display()))?);
        }
        let (checked, refusals) = check(&objects)?;
        let line = |r: &Refusal| {
            let class = r
                .class
                .as_ref()
                .map(|class| format!(" of the class {class}"));
            let class = class.unwrap_or_default();
            printable(&format!(
                "{} {}/{}{class}: {}",
                r.kind, r.namespace, r.name, r.message
            )) + "\n"
        };
        let text = || match &refusals[..] {
            [] => format!("none of {checked} Ingresses and routes would be refused\n"),
            all => all.iter().map(line).collect(),
        };
        self.format.print(&refusals, text, &mut output::stdout())?;
        let problem = "the gateway would refuse the requests of these objects";
        ensure!(refusals.is_empty(), ProblemFound(problem.into()));
        Ok(())
    }
}

/// The objects of a file, with the items of lists in their place.
fn read(file: &Path) -> Result<Vec<Value>> {
    let mut bytes = Vec::new();
    if file.as_os_str() == "-" {
        std::io::stdin().read_to_end(&mut bytes)?;
    } else {
        bytes = std::fs::read(file)?;
    }
    let text = yaml::file_text(&bytes)?;
    let documents = yaml::parse_documents(&text).collect::<Result<Vec<_>, _>>()?;
    // A kubectl that has failed in a pipe must not look like a cluster without findings.
    let has_kind = |document: &Value| document.get("kind").is_some();
    ensure!(documents.iter().any(has_kind), "it has no objects");
    let items = |document: Value| match document.get("items") {
        Some(Value::Array(items)) => items.clone(),
        _ => vec![document],
    };
    Ok(documents.into_iter().flat_map(items).collect())
}

/// The type of an object.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TypeMeta {
    api_version: String,
    kind: String,
}

fn type_of(object: &Value) -> TypeMeta {
    TypeMeta::deserialize(object).unwrap_or_default()
}

fn view<V: for<'de> Deserialize<'de>>(object: &Value) -> Result<V> {
    let name = kontiki_api::object::name(object);
    V::deserialize(object).with_context(|| format!("{} {name}", type_of(object).kind))
}

/// The number of Ingresses and routes, and their refusals.
fn check(objects: &[Value]) -> Result<(usize, Vec<Refusal>)> {
    let mut services = BTreeMap::new();
    let is_service = |of: TypeMeta| of.kind == "Service" && of.api_version == "v1";
    for object in objects.iter().filter(|object| is_service(type_of(object))) {
        let service: ServiceView = view(object)?;
        services.insert(ObjectName::of(&service.metadata), Arc::new(service));
    }
    let service = |name: &ObjectName| services.get(name).cloned();
    let (mut checked, mut refusals) = (0, Vec::new());
    for object in objects {
        let TypeMeta { api_version, kind } = type_of(object);
        let mut add = |metadata: &ObjectMeta, class: Option<&String>, problems: Vec<Problem>| {
            checked += 1;
            refusals.extend(problems.into_iter().map(|problem| Refusal {
                kind: kind.clone(),
                namespace: metadata.namespace.clone(),
                name: metadata.name.clone(),
                class: class.cloned(),
                message: problem.message,
            }));
        };
        if kind == "Ingress" {
            let view: IngressView = view(object)?;
            add(
                &view.metadata,
                named_class(&view),
                ingress::refusals(&view, &service),
            );
        } else if kind.ends_with("Route") && api_version.starts_with("gateway.") {
            let view: RouteView = view(object)?;
            add(
                &view.metadata,
                None,
                gateway_api::restrictions::refusals(&view, &service),
            );
        }
    }
    Ok((checked, refusals))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restrictions_of_objects_and_of_their_services_are_listed() {
        let list = "
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: api, annotations: {konghq.com/plugins: key}}}
- {kind: Ingress, metadata: {name: open, annotations: {cert-manager.io/issuer: ca}}}
- {kind: Ingress, metadata: {name: own, annotations: {haproxy.org/auth-type: basic-auth}}}
- {kind: Ingress, metadata: {name: api}, spec: {defaultBackend: {service: {name: api}}}}
- apiVersion: gateway.networking.k8s.io/v1
  kind: HTTPRoute
  metadata: {name: route}
  spec: {rules: [{filters: [{type: ExtensionRef}], backendRefs: [{name: api, port: 80}]}]}
";
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert!(read(file.path()).is_err());
        std::fs::write(file.path(), list).expect("written");
        let (checked, refusals) = check(&read(file.path()).expect("valid")).expect("valid");
        let names = Vec::from_iter(refusals.iter().map(|refusal| &*refusal.name));
        assert_eq!((checked, names), (4, vec!["own", "api", "route", "route"]));
    }
}

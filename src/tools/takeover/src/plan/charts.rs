//! Translates k3s's HelmCharts into Addons, as files. Applying one runs `helm upgrade`, which could
//! roll the release, so that is left to the administrator.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use kontiki_api::{ObjectMeta, view};
use kontiki_json::{Value, json};
use kontiki_schema::{patch, yaml};
use serde::Deserialize;

use super::Plan;
use super::inventory::Inventory;
use crate::finding::Outcome;
use crate::old::secret_file;

const ADDON_NAME_LENGTH_MAX: usize = 53;

/// A HelmChart, or its HelmChartConfig.
#[view(unchecked)]
struct Chart {
    metadata: ObjectMeta,
    spec: ChartSpec,
}

#[view(unchecked)]
struct ChartSpec {
    chart: String,
    repo: String,
    version: String,
    target_namespace: String,
    bootstrap: bool,
    values_content: String,
    set: BTreeMap<String, Value>,
    auth_secret: Option<Reference>,
    chart_content: String,
    values_secrets: Vec<Reference>,
}

#[view(unchecked)]
struct Reference {
    name: String,
}

/// What `--set KEY=VALUE` adds to the values. `\.` is a dot in a name.
fn set_patch(key: &str, value: &Value) -> Value {
    let typed = |text: &str| text.parse::<bool>().ok().map(Value::from);
    let value = value.as_str().and_then(typed).unwrap_or(value.clone());
    let key = key.replace("\\.", "\0");
    let nest = |inner, name: &str| Value::from_iter([(name.replace('\0', "."), inner)]);
    key.rsplit('.').fold(value, nest)
}

/// The values in the order of their precedence.
fn values(chart: &ChartSpec, config: &ChartSpec) -> Result<Value> {
    let mut all = json!({});
    for text in [&chart.values_content, &config.values_content] {
        let values = yaml::parse(text.as_bytes())?;
        if values.is_object() {
            patch::merge::apply(&mut all, values);
        }
    }
    for (key, value) in &chart.set {
        patch::merge::apply(&mut all, set_patch(key, value));
    }
    Ok(all)
}

fn addon(chart: &Chart, config: &ChartSpec) -> Result<Value> {
    let (name, spec) = (&chart.metadata.name, &chart.spec);
    let namespace = Some(&spec.target_namespace).filter(|name| !name.is_empty());
    let optional = [
        ("repository", Some(&spec.repo)),
        ("version", Some(&spec.version)),
        ("loginSecret", spec.auth_secret.as_ref().map(|s| &s.name)),
    ];
    let mut helm = json!({
        "chart": spec.chart,
        "releaseName": name,
        "namespace": namespace.unwrap_or(&chart.metadata.namespace),
        "bootstrap": spec.bootstrap,
        "values": yaml::encode(&values(spec, config)?),
    });
    for (field, text) in optional {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            helm[field] = text.as_str().into();
        }
    }
    // A file of k3s's manifests, which becomes an Addon too, often has the name of its chart.
    let mut own_name = format!("{name}-{}", chart.metadata.namespace);
    own_name.truncate(ADDON_NAME_LENGTH_MAX);
    let metadata = json!({"name": own_name.trim_end_matches(['-', '.'])});
    Ok(
        json!({"apiVersion": "kontiki.dev/v1", "kind": "Addon", "metadata": metadata, "spec": {"helm": helm}}),
    )
}

impl Plan {
    pub(super) fn translate_charts(&mut self, cluster: &Inventory) -> Result<()> {
        let decode = |all: &[Value]| {
            all.iter()
                .map(Chart::deserialize)
                .collect::<Result<Vec<_>, _>>()
        };
        let configs = decode(&cluster.chart_configs).context("a HelmChartConfig")?;
        for chart in decode(&cluster.charts).context("a HelmChart")? {
            let subject = format!("HelmChart {}", chart.metadata.key());
            let config = configs
                .iter()
                .find(|c| c.metadata.key() == chart.metadata.key());
            let config = config.map_or_default(|config| config.spec.clone());
            let spec = &chart.spec;
            let why_not = if spec.chart.contains("%{") || !spec.chart_content.is_empty() {
                Some("k3s has served its chart")
            } else if !spec.values_secrets.is_empty() || !config.values_secrets.is_empty() {
                Some("it has values in Secrets")
            } else {
                (spec.set.keys().any(|key| key.contains('['))).then_some("it sets items of a list")
            };
            let further = match why_not {
                Some(why) => format!("change it with helm, as {why}"),
                None => {
                    let name = format!("{}.{}.yaml", chart.metadata.name, chart.metadata.namespace);
                    let path = self.config_dir.join("charts").join(name);
                    let addon = addon(&chart, &config).with_context(|| subject.clone())?;
                    let further =
                        format!("change it with helm, or apply the Addon {}", path.display());
                    self.files.push(secret_file(path, yaml::encode(&addon)));
                    further
                }
            };
            let text =
                format!("its release stays as it is, and no longer follows the object; {further}");
            self.findings.add(Outcome::KeepsRunning, subject, text);
        }
        Ok(())
    }
}

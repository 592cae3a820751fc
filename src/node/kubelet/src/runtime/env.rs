//! Computes the environment variables of containers: `$(VAR)` expansion, references to other
//! objects, and Service variables. Only `fileKeyRef` reads a file.

#![allow(missing_docs, reason = "the fields are core/v1's")]

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use kontiki_reconcile::views::{ServicePort, ServiceView};

use crate::pod::config_cache::ConfigObjects;
use crate::pod::view::{Container, EnvVarSource, FileKeyRef, Pod};
use crate::runtime::downward_api::{DownwardContext, field_value, resource_value};

mod file;

/// The value of a variable cannot be determined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvError {
    /// The object does not exist.
    #[error("{kind} {name:?} not found")]
    Missing {
        /// `configmap` or `secret`.
        kind: &'static str,
        /// The object's name.
        name: String,
    },
    /// The object lacks the key.
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    MissingKey {
        /// `ConfigMap` or `Secret`.
        kind: &'static str,
        /// The pod's namespace.
        namespace: String,
        /// The object's name.
        name: String,
        /// The key.
        key: String,
    },
    /// The variables and the command are larger than a process can have.
    #[error("the environment and the command expand to more than {} MiB", EXPANDED_BYTES_MAX >> 20)]
    TooLarge,
    /// The field cannot be referenced.
    #[error("{0}")]
    Field(String),
    /// The file cannot be read, or is not valid.
    #[error("couldn't parse env file {path:?}: {why}")]
    File {
        /// The file's path in the volume.
        path: String,
        /// The cause.
        why: String,
    },
    /// The file lacks the key.
    #[error("environment variable key {key:?} not found in file {path:?}")]
    MissingInFile {
        /// The file's path in the volume.
        path: String,
        /// The key.
        key: String,
    },
}

/// The environment and the command of a container, after expansion. `execve` takes no more.
const EXPANDED_BYTES_MAX: usize = 6 << 20;
/// The memory of a variable or an argument beyond its text.
const ENTRY_BYTES: usize = 16;

/// Expands texts within one budget, because each reference can double the size of a variable.
#[derive(Debug)]
pub struct VariableExpander {
    room_bytes: usize,
}

impl Default for VariableExpander {
    fn default() -> Self {
        VariableExpander {
            room_bytes: EXPANDED_BYTES_MAX,
        }
    }
}

impl VariableExpander {
    fn charge(&mut self, bytes: usize) -> Result<(), EnvError> {
        self.room_bytes = self
            .room_bytes
            .checked_sub(bytes)
            .ok_or(EnvError::TooLarge)?;
        Ok(())
    }

    /// Replaces `$(NAME)` by its value, and `$$` by a dollar sign. References to unknown variables
    /// are kept.
    ///
    /// # Errors
    /// The values that this expander has inserted are too large together.
    pub fn expand<'v>(
        &mut self,
        text: &str,
        value: impl Fn(&str) -> Option<&'v str>,
    ) -> Result<String, EnvError> {
        let mut out = String::with_capacity(text.len());
        // No reference begins after the last parenthesis.
        let unclosed_bytes = text.len() - text.rfind(')').map_or(0, |at| at + 1);
        let mut rest = text;
        while let Some(at) = rest.find('$') {
            out.push_str(&rest[..at]);
            let tail = &rest[at + 1..];
            let reference = tail.strip_prefix('(').filter(|t| t.len() > unclosed_bytes);
            if let Some(after) = tail.strip_prefix('$') {
                out.push('$');
                rest = after;
            } else if let Some((name, after)) = reference.and_then(|t| t.split_once(')')) {
                let replacement = value(name).unwrap_or(&rest[at..rest.len() - after.len()]);
                self.charge(replacement.len())?;
                out.push_str(replacement);
                rest = after;
            } else {
                out.push('$');
                rest = tail;
            }
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Expands the words of a command with these variables, of which the last of a name counts.
    ///
    /// # Errors
    /// As [`VariableExpander::expand`].
    pub fn expand_words<'v>(
        &mut self,
        words: &[String],
        variables: impl IntoIterator<Item = (&'v String, &'v str)>,
    ) -> Result<Vec<String>, EnvError> {
        let values: HashMap<&str, &str> = variables
            .into_iter()
            .map(|(name, value)| (name.as_str(), value))
            .collect();
        words
            .iter()
            .map(|word| self.expand(word, |name| values.get(name).copied()))
            .collect()
    }
}

/// Returns the variables for Services: `<NAME>_SERVICE_HOST` and so on, and the Docker link
/// variables.
pub fn service_variables<'a>(
    services: impl Iterator<Item = &'a ServiceView>,
) -> BTreeMap<String, String> {
    let mut out = BTreeMap::new();
    for service in services {
        let ip = match &*service.spec.cluster_ip {
            "" | "None" => continue,
            ip => ip,
        };
        let upper = |t: &str| t.to_uppercase().replace('-', "_");
        let name = upper(&service.metadata.name);
        let Some(first) = service.spec.ports.first() else {
            continue;
        };
        let host = if ip.contains(':') {
            format!("[{ip}]")
        } else {
            ip.to_owned()
        };
        let url = |p: &ServicePort| {
            let protocol = p.protocol_and_number().0.to_lowercase();
            format!("{protocol}://{host}:{}", p.port)
        };
        out.insert(format!("{name}_SERVICE_HOST"), ip.to_owned());
        out.insert(format!("{name}_SERVICE_PORT"), first.port.to_string());
        out.insert(format!("{name}_PORT"), url(first));
        for p in &service.spec.ports {
            if !p.name.is_empty() {
                out.insert(
                    format!("{name}_SERVICE_PORT_{}", upper(&p.name)),
                    p.port.to_string(),
                );
            }
            let protocol = p.protocol_and_number().0;
            let prefix = format!("{name}_PORT_{}_{}", p.port, protocol.to_uppercase());
            out.insert(format!("{prefix}_PROTO"), protocol.to_lowercase());
            out.insert(format!("{prefix}_PORT"), p.port.to_string());
            out.insert(format!("{prefix}_ADDR"), ip.to_owned());
            out.insert(prefix, url(p));
        }
    }
    out
}

/// Returns the variables of a container in order: from `envFrom`, from `env`, and for Services
/// unless overridden. `volumes` has the paths of the pod's volumes by name.
///
/// # Errors
/// A value cannot be determined.
pub fn container_variables(
    pod: &Pod,
    container: &Container,
    objects: &ConfigObjects,
    context: &DownwardContext,
    services: &BTreeMap<String, String>,
    volumes: &HashMap<String, PathBuf>,
) -> Result<Vec<(String, String)>, EnvError> {
    let mut order: Vec<String> = Vec::new();
    let mut values: HashMap<String, String> = HashMap::new();
    let mut put = |values: &mut HashMap<String, String>, name: String, value: String| {
        if values.insert(name.clone(), value).is_none() {
            order.push(name);
        }
    };
    let mut expander = VariableExpander::default();
    for from in &container.env_from {
        let prefix = from.prefix.as_deref().unwrap_or_default();
        let sources = [
            from.config_map_ref
                .as_ref()
                .map(|r| ("configmap", r, objects.config_map(&r.name))),
            from.secret_ref
                .as_ref()
                .map(|r| ("secret", r, objects.secret(&r.name))),
        ];
        for (kind, reference, data) in sources.into_iter().flatten() {
            let Some(data) = data else {
                if reference.optional == Some(true) {
                    continue;
                }
                return Err(EnvError::Missing {
                    kind,
                    name: reference.name.clone(),
                });
            };
            for (k, v) in data.iter() {
                expander.charge(ENTRY_BYTES + prefix.len() + k.len() + v.len())?;
                let value = String::from_utf8_lossy(v).into_owned();
                put(&mut values, format!("{prefix}{k}"), value);
            }
        }
    }
    for e in &container.env {
        let value = match (&e.value, &e.value_from) {
            (Some(v), _) => {
                let lookup = |n: &str| {
                    values
                        .get(n)
                        .or_else(|| services.get(n))
                        .map(String::as_str)
                };
                Some(expander.expand(v, lookup)?)
            }
            (None, Some(source)) => match &source.file_key_ref {
                Some(r) => file_value(r, volumes)?,
                None => referenced_value(pod, container, source, objects, context)?,
            },
            (None, None) => Some(String::new()),
        };
        if let Some(v) = value {
            if e.value.is_none() {
                expander.charge(v.len())?;
            }
            put(&mut values, e.name.clone(), v);
        }
    }
    for (k, v) in services {
        if !values.contains_key(k) {
            put(&mut values, k.clone(), v.clone());
        }
    }
    // The command is expanded again later, which then cannot fail.
    for words in [&container.command, &container.args] {
        expander.expand_words(words, values.iter().map(|(k, v)| (k, v.as_str())))?;
    }
    let in_order = order.iter().filter_map(|name| values.remove_entry(name));
    Ok(in_order.collect())
}

fn file_value(
    reference: &FileKeyRef,
    volumes: &HashMap<String, PathBuf>,
) -> Result<Option<String>, EnvError> {
    let (path, key) = (reference.path.clone(), reference.key.clone());
    let Some(volume) = volumes.get(&reference.volume_name) else {
        let why = format!("the pod has no volume {:?}", reference.volume_name);
        return Err(EnvError::File { path, why });
    };
    let optional = reference.optional == Some(true);
    match file::value(volume, &path, &key) {
        Ok(None) if !optional => Err(EnvError::MissingInFile { path, key }),
        Ok(value) => Ok(value),
        Err(e) if optional && e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => {
            let why = e.to_string();
            Err(EnvError::File { path, why })
        }
    }
}

fn referenced_value(
    pod: &Pod,
    container: &Container,
    source: &EnvVarSource,
    objects: &ConfigObjects,
    context: &DownwardContext,
) -> Result<Option<String>, EnvError> {
    if let Some(f) = &source.field_ref {
        return field_value(pod, &f.field_path, context)
            .map(Some)
            .map_err(EnvError::Field);
    }
    if let Some(r) = &source.resource_field_ref {
        let target = r
            .container_name
            .as_deref()
            .and_then(|n| pod.container(n))
            .unwrap_or(container);
        return resource_value(pod, target, &r.resource, r.divisor(), context)
            .map(Some)
            .map_err(EnvError::Field);
    }
    let (singular, kind, r, data) = match (&source.config_map_key_ref, &source.secret_key_ref) {
        (Some(r), _) => ("configmap", "ConfigMap", r, objects.config_map(&r.name)),
        (None, Some(r)) => ("secret", "Secret", r, objects.secret(&r.name)),
        (None, None) => return Ok(Some(String::new())),
    };
    match data.map(|data| data.get(&r.key)) {
        Some(Some(value)) => Ok(Some(String::from_utf8_lossy(value).into_owned())),
        _ if r.optional == Some(true) => Ok(None),
        Some(None) => Err(EnvError::MissingKey {
            kind,
            namespace: pod.metadata.namespace.clone(),
            name: r.name.clone(),
            key: r.key.clone(),
        }),
        None => Err(EnvError::Missing {
            kind: singular,
            name: r.name.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn expansion_keeps_references_to_unknown_variables() {
        let value = |n: &str| (n == "A").then_some("x");
        for (text, want) in [
            ("$(A)-$(B)", "x-$(B)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$x"),
            ("$(A", "$(A"),
            ("$A $", "$A $"),
            ("", ""),
        ] {
            assert_eq!(
                VariableExpander::default().expand(text, value).as_deref(),
                Ok(want),
                "{text}"
            );
        }
    }

    #[test]
    fn a_variable_that_doubles_itself_is_refused() {
        let mut env = vec![json!({"name": "A", "value": "x"})];
        env.extend(vec![json!({"name": "A", "value": "$(A)$(A)"}); 27]);
        let pod = json!({"spec": {"containers": [{"name": "c", "env": env}]}});
        let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
        let (objects, context) = (ConfigObjects::default(), DownwardContext::default());
        let variables = container_variables(
            &pod,
            &pod.spec.containers[0],
            &objects,
            &context,
            &BTreeMap::new(),
            &HashMap::new(),
        );
        assert_eq!(variables.err(), Some(EnvError::TooLarge));
    }

    fn service(name: &str, ip: &str) -> ServiceView {
        kontiki_json::from_value(json!({
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"clusterIP": ip, "ports": [{"name": "http-web", "port": 80, "protocol": "TCP"}]},
        }))
        .expect("a service")
    }

    #[test]
    fn services_have_variables_unless_they_are_headless() {
        let all = [service("my-web", "10.96.0.5"), service("quiet", "None")];
        let env = service_variables(all.iter());
        assert_eq!(env["MY_WEB_SERVICE_HOST"], "10.96.0.5");
        assert_eq!(env["MY_WEB_SERVICE_PORT_HTTP_WEB"], "80");
        assert_eq!(env["MY_WEB_PORT_80_TCP"], "tcp://10.96.0.5:80");
        assert_eq!(env.len(), 8);
    }

    #[test]
    fn variables_are_ordered_and_can_refer_to_earlier_ones() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "labels": {"app": "x"}},
            "spec": {"containers": [{"name": "c",
                "envFrom": [{"prefix": "P_", "configMapRef": {"name": "cm"}}, {"secretRef": {"name": "no", "optional": true}}],
                "env": [
                    {"name": "A", "value": "1"},
                    {"name": "B", "value": "$(A)$(P_k)$(S)"},
                    {"name": "L", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
                    {"name": "N", "valueFrom": {"secretKeyRef": {"name": "no", "key": "k", "optional": true}}},
                ]}]},
        }))
        .expect("a pod");
        let mut objects = ConfigObjects::default();
        objects.insert_config_map("cm", Some([("k".to_owned(), b"v".to_vec())].into()));
        let services = [
            ("S".to_owned(), "s".to_owned()),
            ("A".to_owned(), "not me".to_owned()),
        ]
        .into();
        let container = &pod.spec.containers[0];
        let env = container_variables(
            &pod,
            container,
            &objects,
            &DownwardContext::default(),
            &services,
            &HashMap::new(),
        )
        .expect("all are there");
        let want = [
            ("P_k", "v"),
            ("A", "1"),
            ("B", "1vs"),
            ("L", "x"),
            ("S", "s"),
        ];
        assert_eq!(env, want.map(|(k, v)| (k.to_owned(), v.to_owned())));
        let mut container = container.clone();
        container.env_from[0]
            .config_map_ref
            .as_mut()
            .expect("there")
            .name = "gone".into();
        let e = container_variables(
            &pod,
            &container,
            &objects,
            &DownwardContext::default(),
            &services,
            &HashMap::new(),
        )
        .expect_err("it is missing");
        assert_eq!(e.to_string(), "configmap \"gone\" not found");
    }
}

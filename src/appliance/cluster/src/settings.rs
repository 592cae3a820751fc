//! [`Settings`]: the part of a ClusterConfig's spec that becomes options of the nodes. One table
//! relates its fields to the options, in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kontiki_api::object::{get, list, map_mut};
use kontiki_json::{Map, Value, json};
use kontiki_machine::Options;
use kontiki_machine::config::RegistryConfig;
use kontiki_machine::options::OptionHelp;
use kontiki_schema::yaml;
use serde::{Deserialize, Serialize};

/// How the value of a field becomes that of an option. The texts describe the field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldForm {
    Value,
    /// The option names a file with the value.
    Document(&'static str),
    /// The option names an `AdmissionConfiguration` around the value.
    PodSecurity(&'static str),
    /// The option names a file with the content of this Secret. Without the field, each machine
    /// may name a file of its own.
    Secret(&'static str),
}

/// A setting that all machines share.
pub(crate) struct SettingsField {
    pub(crate) path: &'static str,
    pub(crate) option: &'static str,
    pub(crate) form: FieldForm,
}

const fn field(path: &'static str, option: &'static str, form: FieldForm) -> SettingsField {
    SettingsField { path, option, form }
}

#[rustfmt::skip]
pub(crate) const FIELDS: [SettingsField; 37] = [
    field("api.names", "tlsSan", FieldForm::Value),
    field("api.virtualIP", "apiVirtualIp", FieldForm::Value),
    field("api.nodeAccess", "nodeAccess", FieldForm::Value),
    field("api.dashboard", "dashboard", FieldForm::Value),
    field("authentication.configuration", "authenticationConfig", FieldForm::Document("An AuthenticationConfiguration with the OpenID Connect issuers whose users can log in, and the rules for anonymous requests")),
    field("authentication.serviceAccountIssuers", "serviceAccountIssuer", FieldForm::Value),
    field("authentication.serviceAccountJWKSURI", "serviceAccountJwksUri", FieldForm::Value),
    field("authentication.signingDuration", "clusterSigningDuration", FieldForm::Value),
    field("audit.policy", "auditPolicyFile", FieldForm::Document("A Policy of audit.k8s.io/v1: which requests to the API are logged")),
    field("audit.maxSizeMB", "auditLogMaxsize", FieldForm::Value),
    field("audit.maxAgeDays", "auditLogMaxage", FieldForm::Value),
    field("audit.maxBackups", "auditLogMaxbackup", FieldForm::Value),
    field("admission.podSecurity", "admissionControlConfigFile", FieldForm::PodSecurity("The defaults and exemptions of a PodSecurityConfiguration, as in {defaults: {enforce: baseline}, exemptions: {namespaces: [kube-system]}}")),
    field("profile", "profile", FieldForm::Value),
    field("scheduler.configuration", "schedulerConfig", FieldForm::Document("A KubeSchedulerConfiguration with the profiles of the scheduler")),
    field("store.heartbeatInterval", "heartbeatInterval", FieldForm::Value),
    field("store.electionTimeoutMax", "electionTimeoutMax", FieldForm::Value),
    field("store.quota", "storeQuota", FieldForm::Value),
    field("network.podCIDR", "clusterCidr", FieldForm::Value),
    field("network.serviceCIDR", "serviceClusterIpRange", FieldForm::Value),
    field("network.nodePortRange", "serviceNodePortRange", FieldForm::Value),
    field("network.dnsAddress", "clusterDns", FieldForm::Value),
    field("network.domain", "clusterDomain", FieldForm::Value),
    field("network.cni", "cni", FieldForm::Value),
    field("network.mode", "podNetworkMode", FieldForm::Value),
    field("network.policies", "networkPolicies", FieldForm::Value),
    field("network.gateway", "gateway", FieldForm::Value),
    field("network.ingressHTTPPort", "ingressHttpPort", FieldForm::Value),
    field("network.ingressHTTPSPort", "ingressHttpsPort", FieldForm::Value),
    field("network.loadBalancerPool", "loadBalancerPool", FieldForm::Value),
    field("backups.interval", "snapshotInterval", FieldForm::Value),
    field("backups.retention", "snapshotRetention", FieldForm::Value),
    field("backups.destination", "snapshotDestination", FieldForm::Value),
    field("backups.s3Endpoint", "snapshotS3Endpoint", FieldForm::Value),
    field("backups.s3Region", "snapshotS3Region", FieldForm::Value),
    field("backups.s3CredentialsSecret", "snapshotS3CredentialsFile", FieldForm::Secret("A Secret in kube-system with the access key ID as username and the secret access key as password [default: the credentials of each master]")),
    field("cloud.workerIdentity", "cloudWorkerIdentity", FieldForm::Value),
];

/// The fields that keep the values of the cluster's first start, also if a spec omits them.
const FIXED_FIELDS: [&str; 5] = [
    "network.podCIDR",
    "network.serviceCIDR",
    "network.nodePortRange",
    "network.dnsAddress",
    "network.domain",
];
/// The parts of the settings that workers get.
const WORKER_SECTIONS: [&str; 3] = ["network", "registries", DEFAULTS];
const DEFAULTS: &str = "machineDefaults";
/// Options that identify a machine or its installation, or apply only to its first start. Neither
/// they nor paths can be set through the API.
const LOCAL_OPTIONS: [&str; 16] = [
    "securePort",
    "peerPort",
    "peerAddress",
    "peers",
    "controllers",
    "initialServerToken",
    "initialWorkerToken",
    "nodeName",
    "nodeLabels",
    "registerWithTaints",
    "cloud",
    "cloudApiUrl",
    "cloudProvider",
    "providerId",
    "podBridge",
    "cgroupRoot",
];
/// Options that differ between all machines.
const OWN_OPTIONS: [&str; 2] = ["nodeIp", "advertiseAddress"];

/// The options that a Machine can set, or else those of `machineDefaults`.
pub(crate) fn machine_options(is_own: bool) -> impl Iterator<Item = &'static OptionHelp> {
    OptionHelp::all().iter().filter(move |option| {
        let key = option.key.as_str();
        let is_shared = FIELDS.iter().any(|field| field.option == key);
        !option.is_path
            && !is_shared
            && !LOCAL_OPTIONS.contains(&key)
            && (is_own || !OWN_OPTIONS.contains(&key))
    })
}

/// Replaces the flags in a message by the names that they have in the API.
pub fn with_field_names(text: &str) -> String {
    let replace = |word: &str| {
        let flag = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let option = OptionHelp::all()
            .iter()
            .find(|option| option.flag == flag)?;
        let field = FIELDS.iter().find(|field| field.option == option.key);
        let name = field.map_or_else(
            || option.key.clone(),
            |field| format!("spec.{}", field.path),
        );
        Some(word.replacen(flag, &name, 1))
    };
    let words: Vec<String> = text
        .split(' ')
        .map(|w| replace(w).unwrap_or_else(|| w.to_owned()))
        .collect();
    words.join(" ")
}

/// The settings, in the form of the spec. Fields of later releases are kept, and have no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(pub Map);

/// Reads the file that an option names.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> std::io::Result<String>;

fn to_map(options: &Options) -> Map {
    json!(options).as_object().cloned().unwrap_or_default()
}

impl SettingsField {
    fn help(&self) -> &'static OptionHelp {
        OptionHelp::find(self.option).expect("the table names options")
    }

    /// The value of the field that equals an option.
    fn value_of(&self, option: &Value, read: ReadFile<'_>) -> Result<Option<Value>, String> {
        let document = || {
            let path = option.as_str().unwrap_or_default();
            let text = read(path.as_ref()).map_err(|e| format!("cannot read {path}: {e}"))?;
            yaml::decode::<Value>(&text).map_err(|e| format!("{path} is not valid: {e}"))
        };
        Ok(match self.form {
            // This address stands for no virtual IP.
            FieldForm::Value => Some(option.clone()).filter(|v| *v != "0.0.0.0" && *v != "::"),
            FieldForm::Document(_) => Some(document()?),
            FieldForm::PodSecurity(_) => {
                let plugin = list(&document()?, &["plugins"])
                    .last()
                    .cloned()
                    .unwrap_or_default();
                let mut fields = plugin["configuration"]
                    .as_object()
                    .cloned()
                    .unwrap_or_default();
                fields.retain(|key, _| key != "apiVersion" && key != "kind");
                Some(fields.into())
            }
            FieldForm::Secret(_) => None,
        })
    }

    /// Whether a value is the default that `--help` names.
    fn is_default(&self, value: &Value) -> bool {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        self.help().text.ends_with(&format!("[default: {text}]"))
    }
}

impl Settings {
    /// The settings that a machine's options give to a new cluster.
    ///
    /// # Errors
    /// A file that they name cannot be read, or is not YAML.
    pub fn from_options(options: &Options, read: ReadFile<'_>) -> Result<Settings, String> {
        let (all, mut settings) = (to_map(options), Settings::default());
        for field in &FIELDS {
            if let Some(option) = all.get(field.option) {
                settings.set(field.path, field.value_of(option, read)?);
            }
        }
        // The default mode would have to be removed for `cni: none`.
        if options.pod_network_mode.as_deref() == Some("vxlan") {
            settings.set("network.mode", None);
        }
        // A replacement of the service proxy runs on all nodes.
        if options.proxy_mode.as_deref() == Some("none") {
            settings.set("machineDefaults.proxyMode", Some("none".into()));
        }
        Ok(settings)
    }

    /// The value at a path such as `api.virtualIP`.
    pub fn get(&self, path: &str) -> Option<&Value> {
        match path.split_once('.') {
            Some((section, name)) => get(self.0.get(section)?, &[name]),
            None => self.0.get(path),
        }
    }

    /// Sets or removes the value at a path.
    pub fn set(&mut self, path: &str, value: Option<Value>) {
        let (fields, name) = match path.split_once('.') {
            _ if value.is_none() && self.get(path).is_none() => return,
            Some((section, name)) => (
                map_mut(self.0.entry(section).or_insert_with(|| json!({})), &[]),
                name,
            ),
            None => (&mut self.0, path),
        };
        match value {
            Some(value) => fields.insert(name.to_owned(), value),
            None => fields.remove(name),
        };
    }

    /// These settings, with the ranges and the domain of others where they have none.
    #[must_use]
    pub fn with_fixed_fields_of(&self, other: &Settings) -> Settings {
        let mut settings = self.clone();
        for path in FIXED_FIELDS
            .into_iter()
            .filter(|path| self.get(path).is_none())
        {
            settings.set(path, other.get(path).cloned());
        }
        settings
    }

    /// Checks that `new` keeps the ranges and the domain.
    ///
    /// # Errors
    /// The field that has changed.
    pub fn check_fixed_fields(&self, new: &Settings) -> Result<(), String> {
        for path in FIXED_FIELDS {
            if let (Some(Value::String(before)), Some(Value::String(after))) =
                (self.get(path), new.get(path))
                && after != before
                && !(path.ends_with("CIDR") && after.starts_with(&format!("{before},")))
            {
                return Err(format!(
                    "spec.{path} is {before} for the lifetime of the cluster; a range can only get a second family, after a comma"
                ));
            }
        }
        Ok(())
    }

    /// The part that workers get.
    #[must_use]
    pub fn for_workers(&self) -> Settings {
        let mut settings = self.clone();
        settings
            .0
            .retain(|section, _| WORKER_SECTIONS.contains(&section.as_str()));
        settings.set("network.loadBalancerPool", None);
        settings
    }

    /// The options of a machine with `local` flags and `own` options in its Machine. Those that
    /// name files point into `dir`, where [`Settings::documents`] are expected.
    ///
    /// # Errors
    /// A value does not have the type of its option; the message has the field.
    pub fn apply(&self, local: &Options, own: &Map, dir: &Path) -> Result<Options, String> {
        let defaults = self.get(DEFAULTS).and_then(Value::as_object);
        let mut all = defaults.cloned().unwrap_or_default();
        all.extend(to_map(local));
        all.extend(own.clone());
        for field in &FIELDS {
            match (self.get(field.path), field.form) {
                (None, FieldForm::Secret(_)) => None,
                (None, _) => all.remove(field.option),
                (Some(value), FieldForm::Value) => {
                    all.insert(field.option.to_owned(), value.clone())
                }
                (Some(_), _) => all.insert(field.option.to_owned(), json!(dir.join(field.path))),
            };
        }
        all.retain(|key, _| OptionHelp::find(key).is_some());
        let mut options = Options::parse(&Value::Object(all).to_string()).map_err(|errors| {
            let shared = FIELDS
                .iter()
                .map(|f| (format!("{}:", f.option), format!("spec.{}:", f.path)));
            shared.fold(errors.to_string(), |text, (option, path)| {
                text.replace(&option, &path)
            })
        })?;
        // A master may have further names of its own, such as a public address.
        let names = options.tls_san.iter().chain(&local.tls_san).flatten();
        let names: BTreeSet<String> = names.cloned().collect();
        options.tls_san = Some(Vec::from_iter(names)).filter(|names| !names.is_empty());
        Ok(options)
    }

    /// The names and contents of the files that [`Settings::apply`] refers to, apart from
    /// credentials.
    pub fn documents(&self) -> BTreeMap<&'static str, String> {
        let document = |field: &SettingsField| {
            let mut value = self.get(field.path)?.clone();
            match field.form {
                FieldForm::Document(_) => {}
                FieldForm::PodSecurity(_) => {
                    value["apiVersion"] = "pod-security.admission.config.k8s.io/v1".into();
                    value["kind"] = "PodSecurityConfiguration".into();
                    value = json!({
                        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
                        "plugins": [{"name": "PodSecurity", "configuration": value}],
                    });
                }
                FieldForm::Value | FieldForm::Secret(_) => return None,
            }
            Some((field.path, format!("{value:#}\n")))
        };
        FIELDS.iter().filter_map(document).collect()
    }

    /// The registries, each with the name of its Secret.
    pub fn registries(&self) -> BTreeMap<String, (RegistryConfig, Option<String>)> {
        let all = self
            .get("registries")
            .and_then(Value::as_object)
            .into_iter()
            .flatten();
        let entry = |(name, value): (&String, &Value)| {
            let text = |key: &str| value[key].as_str().map(str::to_owned);
            let config = RegistryConfig {
                mirrors: Vec::deserialize(&value["mirrors"]).unwrap_or_default(),
                ca: text("ca"),
                skip_verify: value["skipVerify"] == true,
                ..RegistryConfig::default()
            };
            (name.clone(), (config, text("credentialsSecret")))
        };
        all.map(entry).collect()
    }

    /// The Secret with the credentials of the bucket.
    pub fn s3_secret(&self) -> Option<&str> {
        self.get("backups.s3CredentialsSecret")?.as_str()
    }

    /// The Secrets in `kube-system` that the settings name.
    pub fn secrets(&self) -> BTreeSet<String> {
        let of_registries = self
            .registries()
            .into_values()
            .filter_map(|(_, secret)| secret);
        of_registries
            .chain(self.s3_secret().map(str::to_owned))
            .collect()
    }

    /// The flags of a machine that disagree with the settings, each with the field that applies.
    pub fn disagreements(
        &self,
        local: &Options,
        is_master: bool,
        read: ReadFile<'_>,
    ) -> Vec<String> {
        let all = to_map(local);
        let disagrees = |field: &&SettingsField| {
            let is_known = is_master
                || field.path.starts_with("network.") && field.option != "loadBalancerPool";
            let Some(option) = all
                .get(field.option)
                .filter(|_| is_known && field.option != "tlsSan")
            else {
                return false;
            };
            let shared = self
                .get(field.path)
                .filter(|value| !field.is_default(value));
            let own = field.value_of(option, read);
            own.map(|own| own.filter(|value| !field.is_default(value))) != Ok(shared.cloned())
        };
        let describe =
            |field: &SettingsField| format!("{} (spec.{})", field.help().flag, field.path);
        FIELDS.iter().filter(disagrees).map(describe).collect()
    }

    /// Whether the change to `new` takes away a name, an address or a way to log in.
    pub fn may_lock_out(&self, new: &Settings) -> bool {
        let names = |s: &Settings| {
            s.get("api.names")
                .and_then(Value::as_array)
                .cloned()
                .unwrap_or_default()
        };
        let is_replaced = |path| self.get(path).is_some_and(|old| Some(old) != new.get(path));
        names(self).iter().any(|name| !names(new).contains(name))
            || is_replaced("api.virtualIP")
            || is_replaced("authentication.configuration")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADMISSION: &str = "{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: [{name: PodSecurity, \
        configuration: {apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration, defaults: {enforce: baseline}}}]}";

    fn read(_: &Path) -> std::io::Result<String> {
        Ok(ADMISSION.to_owned())
    }

    fn options(text: &str) -> Options {
        Options::parse(text).expect("valid")
    }

    fn settings(value: Value) -> Settings {
        kontiki_json::from_value(value).expect("an object")
    }

    #[test]
    fn flags_seed_the_settings_and_then_have_no_effect() {
        let first =
            options("{admissionControlConfigFile: /a, storeQuota: 8Gi, maxPods: 20, tlsSan: [lb]}");
        let seeded = Settings::from_options(&first, &read).expect("seeded");
        let expected = json!({"admission": {"podSecurity": {"defaults": {"enforce": "baseline"}}}, "store": {"quota": "8Gi"}, "api": {"names": ["lb"]}});
        assert_eq!(seeded, settings(expected));
        assert_eq!(seeded.disagreements(&first, true, &read), [""; 0]);
        let document = &seeded.documents()["admission.podSecurity"];
        assert_eq!(
            yaml::decode::<Value>(document).ok(),
            yaml::decode(ADMISSION).ok()
        );

        let other = options("{storeQuota: 1Gi, profile: cis, gateway: 'on', tlsSan: [own]}");
        let applied = seeded
            .apply(&other, &Map::new(), "/dir".as_ref())
            .expect("applied");
        assert_eq!(
            applied,
            options(
                "{admissionControlConfigFile: /dir/admission.podSecurity, storeQuota: 8Gi, tlsSan: [lb, own]}"
            )
        );
        assert_eq!(
            seeded.disagreements(&other, true, &read),
            [
                "--profile (spec.profile)",
                "--store-quota (spec.store.quota)"
            ]
        );
        assert_eq!(
            seeded.for_workers().disagreements(&other, false, &read),
            [""; 0]
        );
    }

    #[test]
    fn a_machine_overrides_its_flags_which_override_the_defaults() {
        let defaults = settings(
            json!({"machineDefaults": {"maxPods": 1, "logLevel": "a", "logFormat": "a", "ofALaterRelease": 1}}),
        );
        let own = json!({"logFormat": "c"})
            .as_object()
            .cloned()
            .expect("an object");
        let applied = defaults.apply(&options("{logLevel: b, logFormat: b}"), &own, "/".as_ref());
        assert_eq!(
            applied,
            Ok(options("{maxPods: 1, logLevel: b, logFormat: c}"))
        );
        let invalid = settings(json!({"api": {"virtualIP": "x"}})).apply(
            &Options::default(),
            &own,
            "/".as_ref(),
        );
        assert!(
            invalid
                .as_ref()
                .is_err_and(|e| e.contains("spec.api.virtualIP")),
            "{invalid:?}"
        );
    }

    #[test]
    fn only_taking_access_away_may_lock_out() {
        let one = settings(json!({"api": {"names": ["a"]}}));
        let more = settings(json!({"api": {"names": ["a", "b"], "virtualIP": "192.0.2.1"}}));
        assert!(
            !one.may_lock_out(&more)
                && more.may_lock_out(&one)
                && one.may_lock_out(&Settings::default())
        );
    }
}

//! The options of the old components, and their translation into settings by `options.txt`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use clap::{Args, Command, FromArgMatches};
use kontiki_config::{NodeSettings, Scope, Setting, Settings, catalogue};
use kontiki_json::Value;

use crate::finding::{Findings, Outcome};

pub(crate) const K3S: &str = "k3s";
pub(crate) const API_SERVER: &str = "kube-apiserver";
pub(crate) const CONTROLLER_MANAGER: &str = "kube-controller-manager";
pub(crate) const SCHEDULER: &str = "kube-scheduler";
pub(crate) const ETCD: &str = "etcd";
pub(crate) const KUBELET: &str = "kubelet";
pub(crate) const KUBE_PROXY: &str = "kube-proxy";

const RULES: &str = include_str!("options.txt");

#[derive(Clone)]
struct OldOption {
    component: &'static str,
    name: String,
    value: String,
}

/// In the order in which they override one another.
#[derive(Clone)]
pub(crate) struct Options {
    /// What stands for `/` in the paths of documents.
    root: std::path::PathBuf,
    all: Vec<OldOption>,
}

impl std::fmt::Debug for Options {
    /// Omits the values, which can be tokens.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").finish_non_exhaustive()
    }
}

/// A value as a flag has it.
pub(crate) fn flag_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Array(items) => Vec::from_iter(items.iter().map(flag_text)).join(","),
        Value::Object(fields) => {
            let pair = |(key, value)| format!("{key}={}", flag_text(value));
            Vec::from_iter(fields.iter().map(pair)).join(",")
        }
        other => other
            .as_str()
            .map_or_else(|| other.to_string(), str::to_owned),
    }
}

/// The name of a field's flag: `clusterDNS` becomes `cluster-dns`.
fn flag_name(field: &str) -> String {
    let letters = field.as_bytes();
    let mut name = String::new();
    for (at, letter) in letters.iter().enumerate() {
        let is_after_word = at > 0 && letters[at - 1].is_ascii_lowercase();
        let ends_acronym = at > 0
            && letters[at - 1].is_ascii_uppercase()
            && letters.get(at + 1).is_some_and(u8::is_ascii_lowercase);
        if letter.is_ascii_uppercase() && (is_after_word || ends_acronym) {
            name.push('-');
        }
        name.push(char::from(letter.to_ascii_lowercase()));
    }
    name
}

/// The setting in the section `kubelet` that has the name of an option.
fn kubelet_setting(name: &str) -> Option<&'static Setting> {
    let flag = Some(format!("kubelet-{name}"));
    catalogue().settings.iter().find(|s| s.flag_name() == flag)
}

impl Options {
    pub(crate) fn new(root: impl AsRef<std::path::Path>) -> Options {
        Options {
            root: root.as_ref().to_owned(),
            all: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, component: &'static str, name: &str, value: &str) {
        self.all.push(OldOption {
            component,
            name: name.to_owned(),
            value: value.to_owned(),
        });
    }

    /// Adds flags of the forms `--name=value`, `--name value` and `--name`.
    pub(crate) fn push_arguments(&mut self, component: &'static str, words: &[String]) {
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            let flag = word.trim_start_matches('-');
            let (name, value) = flag.split_once('=').unwrap_or_else(|| {
                let value = words.next_if(|next| !next.starts_with('-'));
                (flag, value.map_or("true", String::as_str))
            });
            self.push(component, name, value);
        }
    }

    /// Adds the fields of a component's configuration file under the names of their flags.
    pub(crate) fn push_configuration(
        &mut self,
        component: &'static str,
        path: &str,
        value: &Value,
    ) {
        let is_setting = component == KUBELET && kubelet_setting(path).is_some();
        if let Some(fields) = value.as_object().filter(|_| !is_setting) {
            for (field, value) in fields {
                let name = match field.as_str() {
                    "staticPodPath" => "pod-manifest-path".to_owned(),
                    field => flag_name(field),
                };
                let inner = format!("{path}.{name}");
                self.push_configuration(component, inner.trim_start_matches('.'), value);
            }
            return;
        }
        // kubeadm writes the zero values of the fields that are not set.
        let text = flag_text(value);
        if !matches!(&*text, "" | "0" | "0s") {
            self.push(component, path, &text);
        }
    }

    pub(crate) fn extend(&mut self, later: Options) {
        self.all.extend(later.all);
    }

    pub(crate) fn rename(&mut self, component: &str, aliases: &[(&str, &str)]) {
        for option in self.all.iter_mut().filter(|o| o.component == component) {
            if let Some((_, name)) = aliases.iter().find(|(alias, _)| *alias == option.name) {
                option.name = (*name).to_owned();
            }
        }
    }

    /// Removes the options that name an address of the old machine.
    pub(crate) fn remove_those_of_machine(&mut self) {
        self.all
            .retain(|option| match Rule::find(option.component, &option.name) {
                Some(Rule::Set(setting, _)) => {
                    setting.scope != Scope::OneMachine && *setting != NodeSettings::bind_address
                }
                _ => true,
            });
    }

    /// Removes an option, and returns its values.
    pub(crate) fn take(&mut self, component: &str, name: &str) -> Vec<String> {
        let is_meant = |o: &mut OldOption| o.component == component && o.name == name;
        self.all.extract_if(.., is_meant).map(|o| o.value).collect()
    }

    fn values(&self, component: &str, name: &str) -> Vec<&str> {
        let is_meant = |o: &&OldOption| o.component == component && o.name == name;
        self.all
            .iter()
            .filter(is_meant)
            .map(|o| &*o.value)
            .collect()
    }

    pub(crate) fn last(&self, component: &str, name: &str) -> Option<&str> {
        self.values(component, name).pop()
    }

    /// The items of all values, which commas separate.
    pub(crate) fn list(&self, component: &str, name: &str) -> Vec<String> {
        let values = self.values(component, name);
        let items = values.iter().flat_map(|value| value.split(','));
        items.map(|item| item.trim().to_owned()).collect()
    }

    pub(crate) fn is_set(&self, component: &str, name: &str) -> bool {
        self.last(component, name)
            .is_some_and(|value| value != "false")
    }

    /// Writes options as Kontiki takes them, where upstream's components take more forms.
    pub(crate) fn normalize(&mut self) {
        for option in self.all.iter_mut().filter(|o| o.component == KUBE_PROXY) {
            let port = match &*option.name {
                "metrics-bind-address" => 10249,
                "healthz-bind-address" => 10256,
                _ => continue,
            };
            if let Ok(address) = option.value.parse() {
                option.value = SocketAddr::new(address, port).to_string();
            }
        }
        // Without a policy, no audit log is written.
        if !self.is_set(API_SERVER, "audit-policy-file") {
            let is_of_log = |o: &OldOption| o.name.starts_with("audit-log-");
            self.all.retain(|option| !is_of_log(option));
        }
    }

    /// The settings that the options stand for. Each option is in one of the findings.
    pub(crate) fn translate(&self, findings: &mut Findings) -> Settings {
        let mut flags = Vec::new();
        let mut seen = BTreeSet::new();
        for OldOption {
            component, name, ..
        } in &self.all
        {
            if !seen.insert((component, name)) {
                continue;
            }
            let subject = format!("{component}/{name}");
            let value = self.last(component, name).unwrap_or_default();
            match Rule::find(component, name) {
                Some(Rule::Set(setting, is_file)) => {
                    let own = self.flags(setting, is_file, &self.values(component, name));
                    match parse_flags(&own) {
                        Ok(_) => flags.extend(own),
                        Err(error) => findings.add_refused(subject, setting, reason(setting, &error)),
                    }
                }
                Some(Rule::Is(allowed)) if allowed.split('|').any(|a| a == value) => {}
                Some(Rule::Within(allowed))
                    if (value.split(',')).all(|item| allowed.split('|').any(|a| a == item)) => {}
                Some(Rule::Is("false")) => findings.add_loss(subject, "Kontiki lacks this feature"),
                Some(Rule::Blocks(text)) => findings.add_loss(subject, text),
                Some(Rule::Is(allowed) | Rule::Within(allowed)) => {
                    let allowed = allowed.replace('|', ", ");
                    let text = format!("it is {value}, and Kontiki has only {allowed}");
                    findings.add_loss(subject, text);
                }
                Some(Rule::Read) => {}
                Some(Rule::Unneeded) => findings.add_unneeded("options", subject),
                Some(Rule::Differs(text)) => findings.add(Outcome::Changes, subject, text),
                None if name.starts_with("oidc-") => findings.add_loss(
                    subject,
                    "write the issuer as an AuthenticationConfiguration, and name it with --authentication-configuration",
                ),
                None => findings.add_loss(subject, "Kontiki has no such setting"),
            }
        }
        parse_flags(&flags).expect("each flag was parsed before")
    }

    fn flags(&self, setting: &Setting, is_file: bool, values: &[&str]) -> Vec<String> {
        let name = setting.flag_name().expect("a test checks the rules");
        let flag = |value: &&str| match is_file {
            true => format!(
                "--{name}={}",
                self.root.join(value.trim_start_matches('/')).display()
            ),
            // The kubelet's thresholds are written as `memory.available<100Mi`.
            false => format!("--{name}={}", value.replace('<', "=")),
        };
        values.iter().map(flag).collect()
    }
}

fn parse_flags(flags: &[String]) -> Result<Settings, clap::Error> {
    let command = Settings::augment_args(Command::new("").no_binary_name(true));
    Settings::from_arg_matches(&command.try_get_matches_from(flags)?)
}

fn reason(setting: &Setting, error: &clap::Error) -> String {
    let why =
        std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string);
    format!("{setting} does not take its value: {why}")
}

enum Rule {
    /// The setting, and whether the value is the path of a document.
    Set(&'static Setting, bool),
    Is(&'static str),
    Within(&'static str),
    Read,
    Unneeded,
    Differs(&'static str),
    Blocks(&'static str),
}

impl Rule {
    /// The lines of the table: the component, the names and the rule.
    fn all() -> impl Iterator<Item = (&'static str, &'static str, Rule)> {
        let lines = RULES
            .lines()
            .filter(|l| !l.is_empty() && !l.starts_with('#'));
        lines.map(|line| {
            let mut columns = line.splitn(4, ' ');
            let [component, names, rule, text] =
                [(); 4].map(|()| columns.next().unwrap_or_default());
            let setting = || catalogue().find(text).expect("a test checks the rules");
            let rule = match rule {
                "set" => Rule::Set(setting(), false),
                "file" => Rule::Set(setting(), true),
                "is" => Rule::Is(text),
                "within" => Rule::Within(text),
                "read" => Rule::Read,
                "unneeded" => Rule::Unneeded,
                "differs" => Rule::Differs(text),
                "blocks" => Rule::Blocks(text),
                _ => panic!("no rule: {line}"),
            };
            (component, names, rule)
        })
    }

    fn find(component: &str, name: &str) -> Option<Rule> {
        let matches = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        let mut all = Rule::all();
        let listed = all.find(|(of, names, _)| *of == component && names.split(',').any(matches));
        let own = || kubelet_setting(name).filter(|_| component == KUBELET);
        (listed.map(|(.., rule)| rule)).or_else(|| Some(Rule::Set(own()?, false)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_names_a_setting_with_a_flag() {
        let settings = Rule::all().filter_map(|(.., rule)| match rule {
            Rule::Set(setting, _) => Some(setting),
            _ => None,
        });
        let flags = Vec::from_iter(settings.map(Setting::flag_name));
        assert!(flags.len() > 30 && flags.iter().all(Option::is_some));
    }

    #[test]
    fn fields_have_the_names_of_their_flags() {
        let fields = [
            "clusterDNS",
            "imageGCHighThresholdPercent",
            "maxPods",
            "failCgroupV1",
        ];
        assert_eq!(
            fields.map(flag_name),
            [
                "cluster-dns",
                "image-gc-high-threshold-percent",
                "max-pods",
                "fail-cgroup-v1"
            ]
        );
    }
}

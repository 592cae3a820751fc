//! [`LaunchSpec`]: the command line, environment and files of the node's program (the `kontiki`
//! process), derived from the machine config. No I/O.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kontiki_json::json;
use kontiki_schema::yaml;

use kontiki_config::RegistryConfig;
use kontiki_config::SecretString;
use kontiki_config::machine::{InitConfig, MachineConfig, MachineRole, ProxyConfig};

/// The variable that the node image sets for the programs that it runs.
pub const NODE_IMAGE_VARIABLE: &str = "KONTIKI_SERVES_MACHINE_API";
/// The directory of the program's settings and keys.
const CONFIG_DIR: &str = "/etc/kontiki";
/// The subdirectory of [`CONFIG_DIR`] with the registry configuration.
pub const REGISTRIES_DIR: &str = "registries";
/// The subdirectory of [`CONFIG_DIR`] whose files a master turns into Addons.
pub const ADDONS_DIR: &str = "addons";
/// The file with registry credentials in [`REGISTRIES_DIR`], in the format of `docker login`.
pub const REGISTRY_CREDENTIALS_FILE: &str = "config.json";
/// The name of Docker Hub in image references, and its host.
const DOCKER_HUB: (&str, &str) = ("docker.io", "registry-1.docker.io");
/// Readable by root only.
const MODE_SECRET: u32 = 0o600;
const MODE_PUBLIC: u32 = 0o644;

/// How the node's program is started at each boot. A node that has joined continues with its state
/// on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchSpec {
    /// The arguments of `kontiki`.
    pub arguments: Vec<String>,
    /// Environment variables. Secrets are passed here, as command lines are readable by other
    /// processes.
    pub environment: Vec<(&'static str, SecretString)>,
    /// Directories that are cleared before the files are written, so that files of the previous
    /// config disappear.
    pub dirs_to_clear: Vec<PathBuf>,
    /// Files that are written before the program starts.
    pub files: Vec<FileSpec>,
}

/// A file to write. Missing parent directories are created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSpec {
    /// The path.
    pub path: PathBuf,
    /// The content, which may contain secrets.
    pub content: SecretString,
    /// The file mode.
    pub mode: u32,
    /// Whether an existing file is kept.
    pub keep_existing: bool,
}

impl FileSpec {
    fn new(path: impl Into<PathBuf>, mode: u32, content: impl Into<SecretString>) -> FileSpec {
        FileSpec {
            path: path.into(),
            content: content.into(),
            mode,
            keep_existing: false,
        }
    }
}

impl LaunchSpec {
    /// The launch specification of the machine on which a cluster of several machines is
    /// bootstrapped, with the cluster's initial secrets.
    pub fn bootstrap(config: &MachineConfig, init: &InitConfig) -> LaunchSpec {
        let mut config = config.clone();
        config.cluster.init = Some(init.clone());
        // Without a CA pin (the hash that identifies an existing cluster's CA) the machine cannot
        // join, and bootstraps a cluster instead.
        config.cluster.ca_pin = None;
        LaunchSpec::of(&config)
    }

    /// The launch specification of the machine.
    pub fn of(config: &MachineConfig) -> LaunchSpec {
        let config_dir = Path::new(CONFIG_DIR);
        let (registries, addons) = (config_dir.join(REGISTRIES_DIR), config_dir.join(ADDONS_DIR));
        let settings = yaml::encode(&config.process_settings());
        let mut files = vec![FileSpec::new(
            config_dir.join("config.yaml"),
            MODE_SECRET,
            settings,
        )];
        if let Some(ca) = config.cluster.init.as_ref().and_then(|i| i.ca.as_ref()) {
            for (name, mode, content) in [
                ("ca.key", MODE_SECRET, ca.key.clone()),
                ("ca.crt", MODE_PUBLIC, ca.certificate.as_str().into()),
            ] {
                files.push(FileSpec {
                    keep_existing: true,
                    ..FileSpec::new(config_dir.join("pki").join(name), mode, content)
                });
            }
        }
        files.extend(registry_files(&registries, &config.registries));
        files.extend(config.addons.iter().map(|(name, text)| {
            FileSpec::new(
                addons.join(format!("{name}.yaml")),
                MODE_SECRET,
                text.as_str(),
            )
        }));
        files.extend(
            config
                .files
                .iter()
                .map(|f| FileSpec::new(&f.path, f.mode, f.content.as_str())),
        );
        let (arguments, token) = LaunchSpec::command(config);
        let token = token.map(|t| ("KONTIKI_TOKEN", t));
        let proxy = config.network.proxy.iter().flat_map(proxy_variables);
        LaunchSpec {
            arguments,
            environment: token.into_iter().chain(proxy).collect(),
            dirs_to_clear: vec![registries, addons],
            files,
        }
    }

    /// The arguments of the program, and the token with which it joins. `up` runs a master and a
    /// worker, `server` only a master.
    fn command(config: &MachineConfig) -> (Vec<String>, Option<SecretString>) {
        let cluster = &config.cluster;
        let token = match &cluster.init {
            Some(init) => init.master_token.clone(),
            None => cluster.token.clone(),
        };
        let strings = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        let can_join = token.is_some() || config.joins_as_instance();
        let (true, Some(pin), false) = (can_join, &cluster.ca_pin, cluster.endpoints.is_empty())
        else {
            let command = if config.role.runs_pods() {
                "up"
            } else {
                "server"
            };
            return (strings(&[command]), None);
        };
        let mut arguments = strings(&["join"]);
        arguments.extend(cluster.endpoints.iter().cloned());
        arguments.extend(strings(&["--discovery-token-ca-cert-hash", pin]));
        if config.role.is_master() {
            arguments.extend(strings(&["--server", "--wait"]));
        }
        if config.role == MachineRole::MasterWorker {
            arguments.push("--worker".to_owned());
        }
        (arguments, token)
    }
}

/// The variables of Go's HTTP client. The program reads them, and containerd inherits them.
fn proxy_variables(proxy: &ProxyConfig) -> [(&'static str, SecretString); 3] {
    let encode = |text: &str| -> String { text.bytes().map(|b| format!("%{b:02X}")).collect() };
    let mut url = proxy.url.clone();
    if let (Some(user), Some(password)) = (&proxy.username, &proxy.password) {
        let login = format!("://{}:{}@", encode(user), encode(password.expose()));
        url = url.replacen("://", &login, 1);
    }
    [
        ("HTTP_PROXY", url.clone().into()),
        ("HTTPS_PROXY", url.into()),
        ("NO_PROXY", proxy.no_proxy.join(",").into()),
    ]
}

/// The registry configuration of containerd and the credentials of the kubelet.
pub fn registry_files(dir: &Path, configs: &BTreeMap<String, RegistryConfig>) -> Vec<FileSpec> {
    let mut files = Vec::new();
    let ca_file = |name: &str| dir.join(name).join("ca.crt");
    let mut logins = BTreeMap::new();
    for (name, config) in configs {
        if let (Some(user), Some(password)) = (&config.username, &config.password) {
            let login = json!({"username": user, "password": password.expose()});
            logins.insert(name.as_str(), login);
        }
        if let Some(pem) = &config.ca {
            files.push(FileSpec::new(ca_file(name), MODE_PUBLIC, pem.as_str()));
        }
        let host = if name == DOCKER_HUB.0 {
            DOCKER_HUB.1
        } else {
            name
        };
        let registry = format!("https://{host}");
        let servers = config.mirrors.iter().chain([&registry]);
        let text: String = servers
            .map(|url| {
                // A mirror is verified as its own entry says, which also has its login.
                let own = configs.get_key_value(host_and_path(url).0);
                let own = own.filter(|(_, own)| own.ca.is_some() || own.skip_verify);
                let (name, config) = own.unwrap_or((name, config));
                let ca = config.ca.as_ref().map(|_| ca_file(name));
                host_entry(url, ca.as_deref(), config.skip_verify)
            })
            .collect();
        files.push(FileSpec::new(
            dir.join(name).join("hosts.toml"),
            MODE_PUBLIC,
            text,
        ));
    }
    if !logins.is_empty() {
        let text = json!({ "auths": logins }).to_string();
        files.push(FileSpec::new(
            dir.join(REGISTRY_CREDENTIALS_FILE),
            MODE_SECRET,
            text,
        ));
    }
    files
}

fn host_and_path(url: &str) -> (&str, &str) {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    address.split_once('/').unwrap_or((address, ""))
}

/// A host entry of containerd's `hosts.toml`. Containerd tries the hosts in their order in the
/// file.
fn host_entry(url: &str, ca: Option<&Path>, skip_verify: bool) -> String {
    // TOML basic strings use the escapes of JSON.
    let mut text = format!(
        "[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\n",
        json!(url)
    );
    // Containerd would append `/v2` to the path of a project.
    if host_and_path(url).1.starts_with("v2/") {
        text += "override_path = true\n";
    }
    if let Some(ca) = ca {
        text += &format!("ca = {}\n", json!(ca));
    }
    if skip_verify {
        text += "skip_verify = true\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_has_its_project_and_its_own_ca() {
        let configs = json!({
            "m.example": {"ca": "PEM"},
            "r.example": {"mirrors": ["https://m.example/v2/cache"], "skipVerify": true},
        });
        let configs: BTreeMap<String, RegistryConfig> =
            kontiki_json::from_value(configs).expect("valid");
        let files = registry_files(Path::new("/r"), &configs);
        let hosts = files.last().expect("a file").content.expose();
        let end_of_mirror = "override_path = true\nca = \"/r/m.example/ca.crt\"\n[host.";
        assert!(hosts.contains(end_of_mirror), "{hosts}");
        assert_eq!(hosts.matches("override_path").count(), 1);
    }
}

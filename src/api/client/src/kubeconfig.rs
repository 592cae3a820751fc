//! Reads and parses kubeconfig files and the certificate files that they refer to.
//! `kontiki_pki::kubeconfig` writes them.

use std::path::{Path, PathBuf};

use kontiki_api::view;
use kontiki_pki::Identity;
use kontiki_schema::yaml;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::SetupError;

/// The current context of a kubeconfig.
#[derive(Clone)]
pub struct Kubeconfig {
    /// The server, as in `https://10.0.0.1:6443`.
    pub server: String,
    /// The CA of the server, as PEM.
    pub ca_pem: String,
    /// The client certificate with its key.
    pub identity: Option<Identity>,
    /// The bearer token.
    pub token: Option<String>,
}

impl std::fmt::Debug for Kubeconfig {
    /// Omits the key and the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kubeconfig")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct KubeconfigView {
    #[serde(default)]
    current_context: String,
    #[serde(default)]
    contexts: Vec<NamedContext>,
    #[serde(default)]
    clusters: Vec<NamedCluster>,
    #[serde(default)]
    users: Vec<NamedUser>,
}

#[derive(Deserialize)]
struct NamedContext {
    name: String,
    context: KubeconfigContext,
}

#[view(unchecked)]
struct KubeconfigContext {
    cluster: String,
    user: String,
}

#[derive(Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority_data: Option<String>,
    certificate_authority: Option<String>,
}

#[derive(Deserialize)]
struct NamedUser {
    name: String,
    #[serde(default)]
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct User {
    client_certificate_data: Option<String>,
    client_certificate: Option<String>,
    client_key_data: Option<String>,
    client_key: Option<String>,
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<String>,
    exec: Option<IgnoredAny>,
    auth_provider: Option<IgnoredAny>,
}

impl User {
    /// As in client-go, the file takes precedence if it can be read.
    fn token(&self, dir: &Path) -> Result<Option<String>, KubeconfigError> {
        let inline = non_empty(self.token.as_deref());
        let file = non_empty(self.token_file.as_deref());
        match file.map(|file| read_file("tokenFile", dir.join(file))) {
            Some(Ok(text)) => Ok(non_empty(Some(&text)).or(inline).map(str::to_owned)),
            Some(Err(error)) if inline.is_none() => Err(error),
            _ => Ok(inline.map(str::to_owned)),
        }
    }

    /// The field that names a credential plugin.
    fn plugin_field(&self) -> Option<&'static str> {
        let exec = self.exec.map(|_| "exec");
        exec.or(self.auth_provider.map(|_| "auth-provider"))
    }
}

/// Go does not distinguish an empty field from a missing one.
fn non_empty(field: Option<&str>) -> Option<&str> {
    field.map(str::trim).filter(|text| !text.is_empty())
}

fn read_file(field: &'static str, path: PathBuf) -> Result<String, KubeconfigError> {
    std::fs::read_to_string(&path).map_err(|e| KubeconfigError::File(field, path, e))
}

/// Why a kubeconfig is not usable.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum KubeconfigError {
    #[error(transparent)]
    Yaml(#[from] yaml::YamlError),
    #[error("there is no {0} {1:?}")]
    Missing(&'static str, String),
    #[error("{0}-data: {1}")]
    Data(&'static str, Box<dyn std::error::Error + Send + Sync>),
    #[error("{0} {1}: {2}")]
    File(&'static str, PathBuf, std::io::Error),
    #[error("user {0:?} must have both a certificate and a key")]
    HalfIdentity(String),
    #[error("cluster {0:?} has no certificate-authority-data")]
    NoCa(String),
    #[error(
        "user {0:?} has only the credential plugin in `{1}`, which is not run here; use a kubeconfig with a client certificate or a token"
    )]
    Plugin(String, &'static str),
}

impl Kubeconfig {
    /// Reads a kubeconfig file.
    ///
    /// # Errors
    /// The file cannot be read, is malformed or is incomplete.
    pub fn read(path: &Path) -> Result<Kubeconfig, SetupError> {
        let name = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|source| SetupError::Read {
            path: name.clone(),
            source,
        })?;
        Kubeconfig::parse(&text, path).map_err(|why| SetupError::Kubeconfig { path: name, why })
    }

    /// Parses a kubeconfig; references to files are relative to `path`. A kubeconfig with a single
    /// cluster and no contexts, as in the ConfigMap `cluster-info`, has no credentials.
    ///
    /// # Errors
    /// The kubeconfig is malformed or incomplete.
    pub fn parse(text: &str, path: &Path) -> Result<Kubeconfig, KubeconfigError> {
        let view: KubeconfigView = yaml::decode_leniently(text)?;
        let context = view
            .contexts
            .iter()
            .find(|c| c.name == view.current_context);
        let (c, user) = match (context, view.clusters.as_slice()) {
            (None, [only]) if view.contexts.is_empty() => (only, None),
            (None, _) => {
                return Err(KubeconfigError::Missing(
                    "context",
                    view.current_context.clone(),
                ));
            }
            (Some(c), clusters) => {
                let (cluster_name, user_name) = (&c.context.cluster, &c.context.user);
                let c = clusters
                    .iter()
                    .find(|c| c.name == *cluster_name)
                    .ok_or_else(|| KubeconfigError::Missing("cluster", cluster_name.clone()))?;
                let user = view.users.iter().find(|user| user.name == *user_name);
                (
                    c,
                    Some(user.ok_or_else(|| KubeconfigError::Missing("user", user_name.clone()))?),
                )
            }
        };
        let (cluster_name, anonymous) = (&c.name, User::default());
        let (user_name, user) =
            user.map_or(("", &anonymous), |user| (user.name.as_str(), &user.user));
        let dir = path.parent().unwrap_or(Path::new(""));
        let pem = |field: &'static str,
                   data: &Option<String>,
                   file: &Option<String>|
         -> Result<Option<String>, KubeconfigError> {
            if let Some(data) = non_empty(data.as_deref()) {
                let bytes = kontiki_schema::decode_bytes(&data.into())
                    .map_err(|e| KubeconfigError::Data(field, e.into()))?;
                return String::from_utf8(bytes)
                    .map(Some)
                    .map_err(|e| KubeconfigError::Data(field, e.into()));
            }
            let file = non_empty(file.as_deref());
            file.map(|file| read_file(field, dir.join(file)))
                .transpose()
        };
        let ca = pem(
            "certificate-authority",
            &c.cluster.certificate_authority_data,
            &c.cluster.certificate_authority,
        )?;
        let cert = pem(
            "client-certificate",
            &user.client_certificate_data,
            &user.client_certificate,
        )?;
        let key = pem("client-key", &user.client_key_data, &user.client_key)?;
        let identity = match (cert, key) {
            (Some(cert_pem), Some(key_pem)) => Some(Identity { cert_pem, key_pem }),
            (None, None) => None,
            _ => {
                return Err(KubeconfigError::HalfIdentity(user_name.into()));
            }
        };
        let token = user.token(dir)?;
        if let (None, None, Some(field)) = (&identity, &token, user.plugin_field()) {
            return Err(KubeconfigError::Plugin(user_name.into(), field));
        }
        Ok(Kubeconfig {
            server: c.cluster.server.clone(),
            ca_pem: ca.ok_or_else(|| KubeconfigError::NoCa(cluster_name.clone()))?,
            identity,
            token,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_kubeconfigs_are_parsed() {
        let id = Identity {
            cert_pem: "CERT".into(),
            key_pem: "KEY".into(),
        };
        // The cluster is named `kontiki`, and the user `admin`.
        let text =
            kontiki_pki::kubeconfig::with_identity("kontiki", "https://h:6443", "CA", "admin", &id);
        let k = Kubeconfig::parse(&text, Path::new("/nowhere/k")).expect("a kubeconfig");
        let read = k.identity.expect("an identity");
        assert_eq!(
            (k.server.as_str(), k.ca_pem.as_str()),
            ("https://h:6443", "CA")
        );
        assert_eq!(
            (read.cert_pem.as_str(), read.key_pem.as_str()),
            ("CERT", "KEY")
        );
    }

    fn parse_in(dir: &Path, ca: &str, user: &str) -> Result<Kubeconfig, KubeconfigError> {
        let text = format!(
            "current-context: c\ncontexts:\n- {{name: c, context: {{cluster: k, user: u}}}}\n\
             clusters:\n- {{name: k, cluster: {{server: 'https://h', {ca}}}}}\n\
             users:\n- {{name: u, user: {{{user}}}}}\n"
        );
        Kubeconfig::parse(&text, &dir.join("config"))
    }

    #[test]
    fn referenced_files_are_read() {
        let dir = std::env::temp_dir().join(format!("kontiki-kubeconfig-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        std::fs::write(dir.join("ca.crt"), "CA").expect("a file");
        std::fs::write(dir.join("token"), "file\n").expect("a file");
        let ca = "certificate-authority: ca.crt, certificate-authority-data: ''";
        let cases = [
            ("token: t, client-key: ''", "t"),
            ("tokenFile: token", "file"),
            ("tokenFile: token, token: t", "file"),
            ("tokenFile: missing, token: t", "t"),
        ];
        let parsed = cases.map(|(user, token)| (parse_in(&dir, ca, user), token));
        let missing = parse_in(&dir, ca, "tokenFile: missing");
        std::fs::remove_dir_all(&dir).expect("it was there");
        for (k, token) in parsed {
            let k = k.expect("a kubeconfig");
            assert_eq!((k.ca_pem.as_str(), k.token.as_deref()), ("CA", Some(token)));
        }
        assert!(matches!(
            missing,
            Err(KubeconfigError::File("tokenFile", ..))
        ));
    }

    #[test]
    fn base64_may_be_wrapped() {
        let ca = r#"certificate-authority-data: "Q0VS\r\nVA==\n""#;
        let k = parse_in(Path::new("/nowhere"), ca, "").expect("a kubeconfig");
        assert_eq!(k.ca_pem, "CERT");
    }

    #[test]
    fn a_user_with_only_a_plugin_is_refused() {
        let parse = |user| {
            parse_in(
                Path::new("/nowhere"),
                "certificate-authority-data: Q0E=",
                user,
            )
        };
        let refused = parse("exec: {command: aws}");
        assert!(matches!(refused, Err(KubeconfigError::Plugin(_, "exec"))));
        for user in ["exec: {command: aws}, token: t", "exec: null"] {
            parse(user).expect("no plugin is needed");
        }
    }

    #[test]
    fn kubeconfigs_without_a_user_are_parsed() {
        let text = kontiki_pki::kubeconfig::without_user("https://h:6443", "CA");
        let k = Kubeconfig::parse(&text, Path::new("/nowhere/k")).expect("a kubeconfig");
        assert_eq!(
            (k.server.as_str(), k.ca_pem.as_str()),
            ("https://h:6443", "CA")
        );
        assert!(k.identity.is_none() && k.token.is_none());
    }

    #[test]
    fn missing_contexts_are_named() {
        let e = Kubeconfig::parse("current-context: x", Path::new("/c")).expect_err("no context");
        assert_eq!(e.to_string(), "there is no context \"x\"");
    }
}

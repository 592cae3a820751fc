//! [`KubeconfigFiles`]: a user's kubeconfig, read as kubectl does. It follows
//! <https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/>.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::object::{list, map_mut, text};
use kontiki_api::view;
use kontiki_base::files;
use kontiki_client::Kubeconfig;
use kontiki_json::{Value, json};
use kontiki_schema::yaml;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The fields whose paths are relative to their file.
const PATH_FIELDS: [&str; 4] = [
    "certificate-authority",
    "client-certificate",
    "client-key",
    "tokenFile",
];

/// Fields of a cluster or a user that change the connection or the identity of kubectl.
const UNSUPPORTED_FIELDS: [&str; 9] = [
    "as",
    "as-groups",
    "as-uid",
    "as-user-extra",
    "auth-provider",
    "insecure-skip-tls-verify",
    "proxy-url",
    "tls-server-name",
    "username",
];

/// The three lists of a kubeconfig.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Context,
    Cluster,
    User,
}

impl Part {
    /// The field of an entry, and that of the list.
    fn keys(self) -> (&'static str, &'static str) {
        match self {
            Part::Context => ("context", "contexts"),
            Part::Cluster => ("cluster", "clusters"),
            Part::User => ("user", "users"),
        }
    }
}

#[view(unchecked)]
struct FileView {
    #[serde(rename = "current-context")]
    current_context: String,
    contexts: Vec<Entry>,
}

#[view(unchecked)]
struct Entry {
    name: String,
}

#[view(unchecked)]
struct ContextView {
    cluster: String,
    user: String,
    namespace: String,
}

/// The credentials that [`Kubeconfig`] does not read itself.
#[view(unchecked)]
struct UserView {
    token_file: Option<String>,
    exec: Option<ExecConfig>,
}

#[view(unchecked)]
struct ExecConfig {
    api_version: String,
    command: String,
    args: Vec<String>,
    env: Vec<ExecEnvVar>,
    install_hint: String,
    interactive_mode: String,
    provide_cluster_info: bool,
}

#[view(unchecked)]
struct ExecEnvVar {
    name: String,
    value: String,
}

#[view(unchecked)]
struct ExecCredential {
    status: ExecCredentialStatus,
}

#[view(unchecked)]
struct ExecCredentialStatus {
    token: String,
    client_certificate_data: String,
    client_key_data: String,
}

/// Kubeconfig files with a selected context. Of entries with the same name the first counts.
pub(crate) struct KubeconfigFiles {
    files: Vec<(PathBuf, Value)>,
    context: String,
}

impl KubeconfigFiles {
    /// Reads the files, and selects `context` or else their current one.
    ///
    /// # Errors
    /// A file cannot be read, or none has the context.
    pub(crate) fn read(paths: &[PathBuf], context: Option<&str>) -> Result<KubeconfigFiles> {
        let (mut files, mut views) = (Vec::new(), Vec::new());
        for path in paths {
            let read = || {
                let document: Value = yaml::decode_leniently(&std::fs::read_to_string(path)?)?;
                anyhow::Ok((Option::<FileView>::deserialize(&document)?, document))
            };
            let (view, document) =
                read().with_context(|| format!("cannot read {}", path.display()))?;
            views.extend(view);
            files.push((path.clone(), document));
        }
        let mut current = views.iter().map(|file| file.current_context.as_str());
        let context = context.or_else(|| current.find(|name| !name.is_empty()));
        let contexts = views.iter().flat_map(|file| &file.contexts);
        let names = Vec::from_iter(contexts.map(|entry| entry.name.as_str()));
        let problem = match context {
            Some(name) if names.contains(&name) => {
                let context = name.to_owned();
                return Ok(KubeconfigFiles { files, context });
            }
            Some(name) => format!("has no context {name:?}"),
            None => "has no current context".to_owned(),
        };
        let paths = Vec::from_iter(paths.iter().map(|path| path.display().to_string()));
        ensure!(!names.is_empty(), "{} has no contexts", paths.join(":"));
        bail!(
            "{} {problem}; choose one with --context: {}",
            paths.join(":"),
            names.join(", ")
        )
    }

    /// The positions of the file, and of the entry in it, that the selected context uses.
    fn locate(&self, part: Part) -> Result<(usize, usize)> {
        let (key, entries) = part.keys();
        let name = match part {
            Part::Context => self.context.clone(),
            Part::Cluster => self.view::<ContextView>(Part::Context)?.cluster,
            Part::User => self.view::<ContextView>(Part::Context)?.user,
        };
        let found = self.files.iter().enumerate().find_map(|(at, (_, file))| {
            let mut entries = list(file, &[entries]).iter();
            Some((at, entries.position(|e| text(e, &["name"]) == name)?))
        });
        found.with_context(|| format!("the kubeconfig has no {key} {name:?}"))
    }

    /// The fields of a part, with the file that has them.
    fn fields(&self, part: Part) -> Result<(&Path, &Value)> {
        let ((key, entries), (file, entry)) = (part.keys(), self.locate(part)?);
        let (path, document) = &self.files[file];
        Ok((path, &document[entries][entry][key]))
    }

    fn view<T: DeserializeOwned>(&self, part: Part) -> Result<T> {
        let fields = self.fields_with_absolute_paths(part)?;
        let (key, path) = (part.keys().0, self.path_of(part)?.display());
        T::deserialize(&fields).with_context(|| format!("cannot read the {key} in {path}"))
    }

    /// The name of the entry of the context's cluster.
    ///
    /// # Errors
    /// The context is malformed.
    pub(crate) fn cluster_entry(&self) -> Result<String> {
        Ok(self.view::<ContextView>(Part::Context)?.cluster)
    }

    /// The file that has a part.
    ///
    /// # Errors
    /// None has it.
    pub(crate) fn path_of(&self, part: Part) -> Result<&Path> {
        Ok(self.fields(part)?.0)
    }

    /// The namespace of the context, if it names one.
    pub(crate) fn namespace(&self) -> Option<String> {
        let context: ContextView = self.view(Part::Context).ok()?;
        Some(context.namespace).filter(|namespace| !namespace.is_empty())
    }

    /// The server and the credentials of the context. Runs the user's credential plugin.
    ///
    /// # Errors
    /// The context is incomplete, or its plugin fails.
    pub(crate) fn resolve(&self) -> Result<Kubeconfig> {
        let cluster = self.fields_with_absolute_paths(Part::Cluster)?;
        let user = self.credentials(&cluster)?;
        let name = self.context.as_str();
        let document = json!({
            "current-context": name,
            "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
            "clusters": [{"name": name, "cluster": cluster}],
            "users": [{"name": name, "user": user}],
        });
        let path = self.path_of(Part::Context)?;
        Kubeconfig::parse(&document.to_string(), Path::new(""))
            .with_context(|| format!("cannot use the context {name} of {}", path.display()))
    }

    /// The fields of the context's user, with what its token file or its plugin provides.
    fn credentials(&self, cluster: &Value) -> Result<Value> {
        if self.view::<ContextView>(Part::Context)?.user.is_empty() {
            return Ok(json!({}));
        }
        let user: UserView = self.view(Part::User)?;
        let mut fields = self.fields_with_absolute_paths(Part::User)?;
        if let Some(file) = user.token_file {
            let token = std::fs::read_to_string(&file);
            let token = token.with_context(|| format!("cannot read the token in {file}"))?;
            fields["token"] = token.trim().into();
        } else if let Some(exec) = user.exec {
            return run_credential_plugin(&exec, self.path_of(Part::User)?, cluster);
        }
        Ok(fields)
    }

    fn fields_with_absolute_paths(&self, part: Part) -> Result<Value> {
        let (path, fields) = self.fields(part)?;
        let mut fields = if fields.is_object() {
            fields.clone()
        } else {
            json!({})
        };
        for field in UNSUPPORTED_FIELDS {
            let value = &fields[field];
            ensure!(
                value.is_null() || [json!(false), json!(""), json!([]), json!({})].contains(value),
                "kontiki does not support the field {field} of {}; choose a context without it with --context",
                path.display()
            );
        }
        for field in PATH_FIELDS {
            if let Some(file) = fields[field].as_str() {
                fields[field] = beside(path, file).to_string_lossy().into();
            }
        }
        Ok(fields)
    }

    /// Sets fields of the context's cluster and user in their files, and keeps all else. A field
    /// `NAME-data` replaces the file that `NAME` refers to.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(crate) fn update(mut self, changes: &[(Part, &str, String)]) -> Result<()> {
        let mut changed = std::collections::BTreeSet::new();
        for (part, field, value) in changes {
            let ((key, entries), (file, entry)) = (part.keys(), self.locate(*part)?);
            let fields = map_mut(&mut self.files[file].1[entries][entry], &[key]);
            fields.remove(field.trim_end_matches("-data"));
            fields.insert((*field).to_owned(), value.as_str().into());
            changed.insert(file);
        }
        for (path, document) in changed.into_iter().map(|file| &self.files[file]) {
            let write = || {
                let target = path.canonicalize()?;
                let mode = target.metadata()?.permissions().mode();
                anyhow::Ok(files::replace(&target, yaml::encode(document), mode)?)
            };
            write().with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

fn beside(kubeconfig: &Path, file: &str) -> PathBuf {
    kubeconfig.parent().unwrap_or(Path::new("")).join(file)
}

/// Returns the fields of a user with the plugin's credentials. It follows
/// <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins>.
fn run_credential_plugin(exec: &ExecConfig, kubeconfig: &Path, cluster: &Value) -> Result<Value> {
    let name = exec.command.as_str();
    let mut command = match name.contains('/') {
        true => Command::new(beside(kubeconfig, name)),
        false => Command::new(name),
    };
    let is_interactive =
        exec.interactive_mode != "Never" && std::io::IsTerminal::is_terminal(&std::io::stdin());
    let spec = match exec.provide_cluster_info {
        true => json!({"interactive": is_interactive, "cluster": cluster}),
        false => json!({"interactive": is_interactive}),
    };
    let request = json!({"apiVersion": exec.api_version, "kind": "ExecCredential", "spec": spec});
    let output = command
        .args(&exec.args)
        .envs(exec.env.iter().map(|v| (&v.name, &v.value)))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive {
            Stdio::inherit()
        } else {
            Stdio::null()
        })
        .stderr(Stdio::inherit())
        .output();
    let hint = &exec.install_hint;
    let output = output.with_context(|| {
        format!("cannot run the credential plugin {name} {hint}")
            .trim_end()
            .to_owned()
    })?;
    ensure!(
        output.status.success(),
        "the credential plugin {name} has failed ({})",
        output.status
    );
    let ExecCredential { status } = serde_json::from_slice(&output.stdout).unwrap_or_default();
    ensure!(
        !status.token.is_empty() || !status.client_certificate_data.is_empty(),
        "the credential plugin {name} has printed no ExecCredential with a token or a certificate"
    );
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    Ok(json!({
        "token": given(status.token),
        "client-certificate-data": given(STANDARD.encode(status.client_certificate_data)),
        "client-key-data": given(STANDARD.encode(status.client_key_data)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "
contexts:
- {name: home, context: {cluster: home, user: admin, namespace: shop}}
- {name: work, context: {cluster: work, user: sso}}
clusters:
- {name: home, cluster: {server: 'https://home', certificate-authority: ca.crt}}
";
    const SECOND: &str = r#"
current-context: home
clusters:
- {name: home, cluster: {server: 'https://hidden'}}
- {name: work, cluster: {server: 'https://work', certificate-authority-data: Q0E=}}
users:
- {name: admin, user: {tokenFile: token}}
- name: sso
  user:
    exec:
      apiVersion: client.authentication.k8s.io/v1
      command: sh
      args: [-c, 'echo "{\"status\": {\"token\": \"$PREFIX-1\"}}"']
      env: [{name: PREFIX, value: sso}]
"#;

    fn write_files(dir: &Path) -> [PathBuf; 2] {
        for (file, text) in [
            ("a/config", FIRST),
            ("a/ca.crt", "CA"),
            ("b/config", SECOND),
            ("b/token", "t\n"),
        ] {
            let path = dir.join(file);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            std::fs::write(path, text).expect("written");
        }
        [dir.join("a/config"), dir.join("b/config")]
    }

    #[test]
    fn files_are_merged_and_a_context_is_selected() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = write_files(dir.path());
        let select = |context| {
            let files = KubeconfigFiles::read(&paths, context)?;
            let k = files.resolve()?;
            anyhow::Ok(format!(
                "{} {} {:?} {:?}",
                k.server,
                k.ca_pem,
                k.token,
                files.namespace()
            ))
        };
        assert_eq!(
            select(None).expect("usable"),
            r#"https://home CA Some("t") Some("shop")"#
        );
        assert_eq!(
            select(Some("work")).expect("usable"),
            r#"https://work CA Some("sso-1") None"#
        );
        let message = select(Some("wrok"))
            .expect_err("a typing error")
            .to_string();
        assert!(message.ends_with("--context: home, work"), "{message}");
    }

    #[test]
    fn a_field_that_would_be_ignored_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = write_files(dir.path());
        let text = SECOND.replace("tokenFile: token", "tokenFile: token, as: viewer");
        std::fs::write(&paths[1], text).expect("written");
        let files = KubeconfigFiles::read(&paths, None).expect("read");
        let message = files.resolve().expect_err("it is refused").to_string();
        assert!(message.contains("the field as of"), "{message}");
    }

    #[test]
    fn an_update_changes_only_the_entries_of_the_context() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = write_files(dir.path());
        let read = |context| KubeconfigFiles::read(&paths, Some(context)).expect("read");
        let new_ca = (
            Part::Cluster,
            "certificate-authority-data",
            STANDARD.encode("NEW"),
        );
        read("home").update(&[new_ca]).expect("written");
        let ca = |context| read(context).resolve().expect("usable").ca_pem;
        assert_eq!([ca("home"), ca("work")], ["NEW", "CA"]);
        assert_eq!(std::fs::read_to_string(&paths[1]).expect("there"), SECOND);
        let first = std::fs::read_to_string(&paths[0]).expect("there");
        assert!(!first.contains("ca.crt"), "{first}");
    }
}

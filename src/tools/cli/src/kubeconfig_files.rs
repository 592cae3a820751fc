//! [`KubeconfigFiles`]: a user's kubeconfig, read as kubectl does. It follows
//! <https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/>.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::object::{list, map_mut, text};
use kontiki_base::files;
use kontiki_client::Kubeconfig;
use kontiki_json::{Value, json};
use kontiki_schema::yaml;

/// The fields whose paths are relative to their file.
const PATH_FIELDS: [&str; 4] = [
    "certificate-authority",
    "client-certificate",
    "client-key",
    "tokenFile",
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
        let mut files = Vec::new();
        for path in paths {
            let read = || anyhow::Ok(yaml::decode_leniently(&std::fs::read_to_string(path)?)?);
            let document: Value =
                read().with_context(|| format!("cannot read {}", path.display()))?;
            files.push((path.clone(), document));
        }
        let mut current = files
            .iter()
            .map(|(_, file)| text(file, &["current-context"]));
        let context = context.or_else(|| current.find(|name| !name.is_empty()));
        let contexts = files.iter().flat_map(|(_, file)| list(file, &["contexts"]));
        let names = Vec::from_iter(contexts.map(|entry| text(entry, &["name"])));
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
            Part::Context => &self.context,
            _ => text(self.fields(Part::Context)?.1, &[key]),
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

    /// The file that has a part.
    ///
    /// # Errors
    /// None has it.
    pub(crate) fn path_of(&self, part: Part) -> Result<&Path> {
        Ok(self.fields(part)?.0)
    }

    /// The namespace of the context, if it names one.
    pub(crate) fn namespace(&self) -> Option<String> {
        let (_, context) = self.fields(Part::Context).ok()?;
        let namespace = context["namespace"].as_str().filter(|n| !n.is_empty());
        namespace.map(str::to_owned)
    }

    /// The server and the credentials of the context. Runs the user's credential plugin.
    ///
    /// # Errors
    /// The context is incomplete, or its plugin fails.
    pub(crate) fn resolve(&self) -> Result<Kubeconfig> {
        let cluster = self.fields_with_absolute_paths(Part::Cluster)?;
        // A context without a user is anonymous.
        let mut user = match text(self.fields(Part::Context)?.1, &["user"]) {
            "" => json!({}),
            _ => self.fields_with_absolute_paths(Part::User)?,
        };
        if let Some(file) = user["tokenFile"].as_str() {
            let token = std::fs::read_to_string(file);
            let token = token.with_context(|| format!("cannot read the token in {file}"))?;
            user["token"] = token.trim().into();
        } else if user["exec"].is_object() {
            user = run_credential_plugin(&user["exec"], self.path_of(Part::User)?, &cluster)?;
        }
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

    fn fields_with_absolute_paths(&self, part: Part) -> Result<Value> {
        let (path, fields) = self.fields(part)?;
        let mut fields = if fields.is_object() {
            fields.clone()
        } else {
            json!({})
        };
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
fn run_credential_plugin(exec: &Value, kubeconfig: &Path, cluster: &Value) -> Result<Value> {
    let name = text(exec, &["command"]);
    let mut command = match name.contains('/') {
        true => Command::new(beside(kubeconfig, name)),
        false => Command::new(name),
    };
    let is_interactive = text(exec, &["interactiveMode"]) != "Never"
        && std::io::IsTerminal::is_terminal(&std::io::stdin());
    let mut request = json!({
        "apiVersion": exec["apiVersion"], "kind": "ExecCredential",
        "spec": {"interactive": is_interactive},
    });
    if exec["provideClusterInfo"].as_bool() == Some(true) {
        request["spec"]["cluster"] = cluster.clone();
    }
    let variables = list(exec, &["env"]).iter();
    let output = command
        .args(list(exec, &["args"]).iter().filter_map(Value::as_str))
        .envs(variables.map(|v| (text(v, &["name"]), text(v, &["value"]))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive {
            Stdio::inherit()
        } else {
            Stdio::null()
        })
        .stderr(Stdio::inherit())
        .output();
    let hint = text(exec, &["installHint"]);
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
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let (status, mut user) = (&answer["status"], json!({}));
    if let Some(token) = status["token"].as_str().filter(|t| !t.is_empty()) {
        user["token"] = token.into();
    }
    for (from, to) in [
        ("clientCertificateData", "client-certificate-data"),
        ("clientKeyData", "client-key-data"),
    ] {
        if let Some(pem) = status[from].as_str().filter(|pem| !pem.is_empty()) {
            user[to] = STANDARD.encode(pem).into();
        }
    }
    ensure!(
        user != json!({}),
        "the credential plugin {name} has printed no ExecCredential with a token or a certificate"
    );
    Ok(user)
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

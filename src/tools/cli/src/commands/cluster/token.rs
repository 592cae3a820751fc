//! `kontiki token`: creates, lists and deletes bootstrap tokens.

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::{Reason, names};
use kontiki_client::RestClient;
use kontiki_config::parse_duration;
use kontiki_json::{Value, json};
use kontiki_membership::server_token::{LIMIT_ANNOTATION, MASTERS_MAX, TokenLimit};
use kontiki_model::core_v1::Secret;
use kontiki_pki::BootstrapToken;
use kontiki_pki::bootstrap::{MASTER_JOIN_GROUP, NAMESPACE, SECRET_PREFIX, SECRET_TYPE};
use kontiki_reconcile::sites::{self, Location};
use kontiki_reconcile::views::EndpointSliceView;
use kontiki_reconcile::{CallError, Client, DeleteOptions, ListParams, PatchKind, if_exists};

use crate::cluster_access::{ClusterAccess, ReportArgs};
use crate::output;
use crate::program::{Command, Program, block_on};
use crate::raw::api_client;
use crate::report::OutputFormat;

const CREATE_ATTEMPTS_MAX: usize = 5;

/// Manages the bootstrap tokens that machines join with
#[derive(Debug, clap::Parser)]
pub(crate) enum TokenCommand {
    /// Creates a token and prints it
    Create(TokenCreateArgs),
    /// Lists the tokens
    List(ReportArgs),
    /// Deletes tokens; machines that have joined with them stay in the cluster
    Delete {
        #[command(flatten)]
        access: ClusterAccess,
        /// The tokens, or their ids
        #[arg(value_name = "TOKEN|ID", required = true)]
        tokens: Vec<String>,
    },
}

/// Options of `token create`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("command").args(["print_join_command", "output"]).multiple(true))]
pub(crate) struct TokenCreateArgs {
    #[command(flatten)]
    access: ClusterAccess,
    /// The role that machines join with when they use the token; `server,worker` prints the
    /// command for a master that also runs pods
    #[arg(long, value_parser = ["server", "worker", "server,worker"], default_value = "worker")]
    role: String,
    /// How long the token is valid, such as 24h or 90m; 0 for no expiry [default: 1h for servers,
    /// 2h for workers]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// How many masters a server token admits; it ends when they have joined [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MASTERS_MAX)))]
    masters: Option<u8>,
    /// A description for `kontiki token list`
    #[arg(long, value_name = "TEXT", default_value = "")]
    description: String,
    /// Prints the whole `kontiki join` command
    #[arg(long)]
    print_join_command: bool,
    /// Prints the command for a machine in another network than the masters, which gets this name
    #[arg(long, value_name = "NAME", requires = "command")]
    site: Option<String>,
    #[command(flatten)]
    format: OutputFormat,
}

impl Command for TokenCommand {
    const EXAMPLES: &str = "
        kontiki token create --print-join-command  # The command for a new worker
        kontiki token create --print-join-command --site home  # For one in another network
        kontiki token create --print-join-command --role server --masters 2  # For two new masters
        kontiki token create -o json  # For a script: the token, the CA's hash and the command
        kontiki token list  # With their expiry
        kontiki token delete abcdef  # By its id";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

async fn run(command: &TokenCommand) -> Result<()> {
    let out = &mut output::stdout();
    match command {
        TokenCommand::Create(create) => {
            let role = match create.role.starts_with("server") {
                true => JoinRole::Server,
                false => JoinRole::Worker,
            };
            if role == JoinRole::Worker && create.masters.is_some() {
                bail!("--masters needs --role server");
            }
            let ttl = create.ttl.as_deref();
            let ttl = ttl.map_or(Ok(Some(role.default_ttl())), parse_ttl);
            let spec = TokenSpec {
                role,
                ttl: ttl.map_err(|e| anyhow::anyhow!("--ttl {e}"))?,
                limit: TokenLimit::Masters(create.masters.unwrap_or(1)),
                description: create.description.clone(),
            };
            let client = create.access.connect()?;
            let kubeconfig = create.access.read()?;
            let pin = kontiki_pki::ca::public_key_pin(&kubeconfig.ca_pem)
                .context("the kubeconfig's CA is not usable")?;
            let (mut public, mut options) = (None, String::new());
            if create.role == "server,worker" {
                options += " --worker";
            }
            if let Some(site) = &create.site {
                if let Some(why) = names::dns1123_subdomain_errors(site).first() {
                    bail!("--site {site:?} is not a name such as home: {why}");
                }
                public = Some(master_for_site(&client, site).await?);
                let cluster =
                    kontiki_join::preflight::read_configuration(&api_client(&client)).await?;
                cluster.pod_network.check_site(site)?;
                options = format!("{options} --node-site {site}");
            }
            let now = Timestamp::now();
            let token = create_token(&client, &spec).await?;
            let master = public.map_or_else(|| client.current_master(), |a| a.to_string());
            let command = join_command(&master, spec.role, &token, &pin) + &options;
            let data = json!({
                "token": token.text(), "role": create.role, "expires": spec.expires_at(now),
                "server": host_of(&master), "caCertHash": pin, "joinCommand": command,
            });
            let text = || match create.print_join_command {
                true => format!("{command}\n"),
                false => format!("{}\n", token.text()),
            };
            create.format.print(&data, text, out)
        }
        TokenCommand::List(l) => list(&l.access.connect()?, l.format, out).await,
        TokenCommand::Delete { access, tokens } => delete(&access.connect()?, tokens, out).await,
    }
}

/// The role that a machine joins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRole {
    /// A master, which the command line calls a server (`--role server`, `join --server`).
    Server,
    /// A worker.
    Worker,
}

impl JoinRole {
    /// A token for masters gives the keys of the cluster, and one for workers those of Ingresses.
    pub(crate) fn default_ttl(self) -> Duration {
        match self {
            JoinRole::Server => Duration::from_hours(1),
            JoinRole::Worker => Duration::from_hours(2),
        }
    }
}

/// The properties of a new token.
#[derive(Clone, Debug)]
pub struct TokenSpec {
    /// The role that machines join with.
    pub role: JoinRole,
    /// The time to live; `None` for no expiry.
    pub ttl: Option<Duration>,
    /// How many masters it admits. Workers are not counted.
    pub limit: TokenLimit,
    /// A free text, which the list of tokens shows.
    pub description: String,
}

impl TokenSpec {
    /// A token that the machine configs of a role share.
    pub fn for_machine_configs(role: JoinRole, description: &str) -> TokenSpec {
        TokenSpec {
            role,
            ttl: Some(role.default_ttl()),
            limit: TokenLimit::WholeCluster,
            description: description.to_owned(),
        }
    }

    /// When a token that is created now expires, in RFC 3339.
    fn expires_at(&self, now: Timestamp) -> Option<String> {
        let ttl = SignedDuration::try_from(self.ttl?).unwrap_or(SignedDuration::MAX);
        let end = now.saturating_add(ttl).unwrap_or(Timestamp::MAX);
        Some(kontiki_api::object::time_text(end))
    }
}

/// The token's group in addition to `system:bootstrappers`. Workers use kubeadm's group.
fn extra_group(role: JoinRole) -> &'static str {
    match role {
        JoinRole::Server => MASTER_JOIN_GROUP,
        JoinRole::Worker => kontiki_pki::bootstrap::WORKER_JOIN_GROUP,
    }
}

/// Reads kubeadm's `--ttl`: a duration, or `0` for a token that never expires.
///
/// # Errors
/// The text is not a duration.
pub(crate) fn parse_ttl(text: &str) -> Result<Option<Duration>, String> {
    let ttl = parse_duration(text).ok_or_else(|| {
        format!(
            "{text:?} is not a duration; write it as 24h, 90m or 0 for a token that never expires"
        )
    })?;
    Ok((!ttl.is_zero()).then_some(ttl))
}

/// The address at which machines of a site reach a master.
///
/// # Errors
/// They reach none.
async fn master_for_site(rest_client: &RestClient, site: &str) -> Result<SocketAddr> {
    let client = api_client(rest_client);
    let slice = client.get::<EndpointSliceView>(known::endpointslices(), "default", "kubernetes");
    let slice = slice.await.context("the masters cannot be listed")?;
    let from_site = |master: &Location| {
        let machine = Location {
            site: Some(site.to_owned()),
            ..Location::at(master.address)
        };
        master.address_from(&machine)
    };
    let masters = sites::masters(&slice);
    let address = masters.iter().find_map(|(_, master)| from_site(master));
    let found = address.zip(slice.ports.iter().find_map(|p| p.port)).context(
        "no master has a public address yet; set node.externalIP of the masters (`kontiki up --node-external-ip IP`), and wait until they have restarted",
    )?;
    for (_, master) in masters
        .iter()
        .filter(|(_, master)| from_site(master).is_none())
    {
        output::print_error(&format!(
            "warning: the master at {} has no public address, so it cannot reach the pods and kubelets of this site; set its node.externalIP",
            master.address
        ));
    }
    Ok(found.into())
}

/// `https://HOST:PORT/` as `HOST:PORT`.
fn host_of(master: &str) -> &str {
    master.trim_start_matches("https://").trim_end_matches('/')
}

/// The command with which a machine joins. `pin` is the hash of the CA's public key.
fn join_command(master: &str, role: JoinRole, token: &BootstrapToken, pin: &str) -> String {
    let host = host_of(master);
    let role = match role {
        JoinRole::Server => " --server",
        JoinRole::Worker => "",
    };
    let token = token.text();
    format!("kontiki join {host}{role} --token {token} --discovery-token-ca-cert-hash {pin}")
}

/// Creates a token.
///
/// # Errors
/// The server refuses.
pub(crate) async fn create_token(
    rest_client: &RestClient,
    spec: &TokenSpec,
) -> Result<BootstrapToken> {
    let token = BootstrapToken::random()?;
    let secret = token_secret(&token, spec, Timestamp::now());
    let created = create_secret(&api_client(rest_client), &secret).await;
    created.context("cannot create the token")?;
    Ok(token)
}

/// Makes a known token valid from now on, whether or not the cluster has it.
///
/// # Errors
/// The server refuses.
pub(crate) async fn replace_token(
    rest_client: &RestClient,
    token: &BootstrapToken,
    spec: &TokenSpec,
) -> Result<(), CallError> {
    let client = api_client(rest_client);
    if_exists(delete_secret(&client, token.id()).await)?;
    create_secret(&client, &token_secret(token, spec, Timestamp::now())).await
}

/// Changes how many masters a token admits.
pub(crate) async fn set_limit(
    client: &Client,
    token: &BootstrapToken,
    limit: TokenLimit,
) -> Result<(), CallError> {
    let name = format!("{SECRET_PREFIX}{}", token.id());
    let patch = json!({"metadata": {"annotations": {LIMIT_ANNOTATION: limit.to_string()}}});
    let patched = client.patch(
        known::secrets(),
        (NAMESPACE, &name),
        "",
        PatchKind::Merge,
        &patch,
    );
    patched.await.map(drop)
}

/// Deletes the tokens that machine configs have for any number of masters.
pub(crate) async fn delete_tokens_of_master_configs(client: &Client) -> Result<(), CallError> {
    for secret in list_secrets(client).await? {
        let limit = kontiki_model::metadata(&secret)
            .annotations()
            .entry(LIMIT_ANNOTATION);
        if limit.get() == TokenLimit::WholeCluster.to_string() {
            if_exists(delete_secret(client, &secret_value(&secret, "token-id")).await)?;
        }
    }
    Ok(())
}

async fn list_secrets(client: &Client) -> Result<Vec<Value>, CallError> {
    let params = ListParams {
        namespace: NAMESPACE.into(),
        field_selector: format!("type={SECRET_TYPE}"),
        ..ListParams::default()
    };
    client.list(known::secrets(), params).await
}

pub(crate) async fn delete_secret(client: &Client, token_id: &str) -> Result<(), CallError> {
    let name = format!("{SECRET_PREFIX}{token_id}");
    let options = DeleteOptions::default();
    client
        .delete(known::secrets(), NAMESPACE, &name, &options)
        .await
}

/// A token is often needed right after the leader was lost, when the outcome of a write can be
/// unknown. The name is random, so a repeated request that finds it has found its own Secret.
async fn create_secret(client: &Client, secret: &Value) -> Result<(), CallError> {
    let is_unknown = |e: &CallError| e.api_error().is_some_and(|e| e.reason() == Reason::Timeout);
    let mut attempts = 1;
    loop {
        match client.create(known::secrets(), NAMESPACE, secret).await {
            Err(e) if attempts < CREATE_ATTEMPTS_MAX && is_unknown(&e) => attempts += 1,
            Err(e) if attempts > 1 && e.is_already_exists() => return Ok(()),
            result => return result.map(drop),
        }
    }
}

/// The Secret of a token.
pub fn token_secret(token: &BootstrapToken, spec: &TokenSpec, now: Timestamp) -> Value {
    let mut data = json!({
        "token-id": token.id(),
        "token-secret": token.secret(),
        "usage-bootstrap-authentication": "true",
        "usage-bootstrap-signing": "true",
        "auth-extra-groups": extra_group(spec.role),
    });
    if !spec.description.is_empty() {
        data["description"] = spec.description.as_str().into();
    }
    if let Some(end) = spec.expires_at(now) {
        data["expiration"] = end.into();
    }
    let name = format!("{SECRET_PREFIX}{}", token.id());
    let mut metadata = json!({"name": name, "namespace": NAMESPACE});
    if spec.role == JoinRole::Server {
        metadata["annotations"] = json!({LIMIT_ANNOTATION: spec.limit.to_string()});
    }
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE, "metadata": metadata,
        "stringData": data,
    })
}

fn secret_value(secret: &Value, key: &str) -> String {
    let bytes = STANDARD.decode(Secret::of(secret).data().entry(key).get());
    String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
}

/// Prints all tokens.
///
/// # Errors
/// The server refuses.
pub(crate) async fn list(
    rest_client: &RestClient,
    format: OutputFormat,
    out: &mut dyn Write,
) -> Result<()> {
    let secrets = list_secrets(&api_client(rest_client)).await;
    let secrets = secrets.context("the tokens cannot be listed")?;
    let now = Timestamp::now();
    let data = token_rows(&secrets, now).map(|[token, _, expires, role, description]| {
        kontiki_json::json!({"token": token, "expires": expires, "role": role, "description": description})
    });
    format.print(&Vec::from_iter(data), || token_table(&secrets, now), out)
}

fn token_table(secrets: &[Value], now: Timestamp) -> String {
    crate::report::render_table(
        ["TOKEN", "TTL", "EXPIRES", "ROLE", "DESCRIPTION"],
        token_rows(secrets, now),
    )
}

fn token_rows(secrets: &[Value], now: Timestamp) -> impl Iterator<Item = [String; 5]> {
    secrets
        .iter()
        .filter(|s| Secret::of(s).type_().get() == SECRET_TYPE)
        .map(move |s| {
            let expiration = secret_value(s, "expiration");
            let (ttl, expires) = match kontiki_api::object::parse_time_saturating(&expiration) {
                _ if expiration.is_empty() => ("forever".to_owned(), "never".to_owned()),
                Some(t) => (
                    format_remaining_time(t.as_second() - now.as_second()),
                    expiration,
                ),
                None => ("expired".to_owned(), expiration),
            };
            let groups = secret_value(s, "auth-extra-groups");
            let role = if groups.split(',').any(|g| g.trim() == MASTER_JOIN_GROUP) {
                "server"
            } else {
                "worker"
            };
            let token = format!(
                "{}.{}",
                secret_value(s, "token-id"),
                secret_value(s, "token-secret")
            );
            [
                token,
                ttl,
                expires,
                role.to_owned(),
                secret_value(s, "description"),
            ]
        })
}

fn format_remaining_time(seconds: i64) -> String {
    match seconds {
        ..=0 => "expired".into(),
        1..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Deletes tokens, each given in full or by its id.
///
/// # Errors
/// An argument is not a token, or the token does not exist; the earlier tokens are deleted.
pub(crate) async fn delete(
    rest_client: &RestClient,
    tokens: &[String],
    out: &mut dyn Write,
) -> Result<()> {
    let client = api_client(rest_client);
    for text in tokens {
        let id = match BootstrapToken::parse(text) {
            Some(t) => t.id().to_owned(),
            None if BootstrapToken::is_id(text) => text.clone(),
            None => {
                bail!(
                    "{text:?} is neither a token nor a token id (the first six characters of a token)"
                )
            }
        };
        let deleted = delete_secret(&client, &id).await;
        deleted.with_context(|| format!("deleting the token {id}"))?;
        writeln!(out, "token {id} deleted")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2030-01-01T00:00:00Z";

    fn token() -> BootstrapToken {
        BootstrapToken::parse("abcdef.0123456789abcdef").expect("a token")
    }

    #[tokio::test]
    async fn a_token_is_created_although_the_outcome_of_a_write_was_unknown() {
        for is_first_write_stored in [false, true] {
            let api = kontiki_reconcile::fake::FakeApi::default();
            let secret = json!({"metadata": {"name": "token", "namespace": NAMESPACE}});
            if is_first_write_stored {
                api.put(known::secrets(), secret.clone());
            }
            let is_first = std::sync::atomic::AtomicBool::new(true);
            api.fail_when(move |_| {
                let unknown = kontiki_api::ApiError::new(Reason::Timeout, "the outcome is unknown");
                let is_first = is_first.swap(false, std::sync::atomic::Ordering::Relaxed);
                is_first.then_some(CallError::Refused(unknown))
            });
            let client = Client::new(api.api(), "test");
            create_secret(&client, &secret)
                .await
                .expect("it is created");
            assert_eq!(api.objects(known::secrets()).len(), 1);
            let again = create_secret(&client, &secret).await;
            assert!(again.is_err(), "a first attempt has found another Secret");
        }
    }

    fn now() -> Timestamp {
        NOW.parse().expect("a time")
    }

    #[test]
    fn lifetimes_are_limited_and_zero_never_expires() {
        for (text, seconds) in [
            ("24h", 86_400),
            ("1h30m", 5400),
            ("90s", 90),
            ("2d", 172_800),
        ] {
            assert_eq!(
                parse_ttl(text),
                Ok(Some(Duration::from_secs(seconds))),
                "{text}"
            );
        }
        assert_eq!((parse_ttl("0"), parse_ttl("0s")), (Ok(None), Ok(None)));
        for wrong in [
            "",
            "h",
            "24",
            "24x",
            "-1h",
            "1h30",
            "99999999999999999999h",
            "9999999d",
        ] {
            assert!(parse_ttl(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn secrets_have_the_format_of_upstream() {
        let spec = TokenSpec {
            role: JoinRole::Server,
            ttl: Some(Duration::from_secs(3600)),
            limit: TokenLimit::Masters(1),
            description: "for m2".into(),
        };
        let secret_object = token_secret(&token(), &spec, now());
        assert_eq!(secret_object["metadata"]["name"], "bootstrap-token-abcdef");
        assert_eq!(secret_object["type"], "bootstrap.kubernetes.io/token");
        let data = &secret_object["stringData"];
        assert_eq!(data["expiration"], "2030-01-01T01:00:00Z");
        assert_eq!(data["auth-extra-groups"], MASTER_JOIN_GROUP);
        assert_eq!(data["description"], "for m2");
        let unlimited = TokenSpec {
            role: JoinRole::Worker,
            ttl: None,
            limit: TokenLimit::Masters(1),
            description: String::new(),
        };
        let secret_object = token_secret(&token(), &unlimited, now());
        assert_eq!(secret_object["stringData"].get("expiration"), None);
        assert_ne!(
            secret_object["stringData"]["auth-extra-groups"],
            MASTER_JOIN_GROUP
        );
    }

    #[test]
    fn the_join_command_has_role_token_and_pin() {
        let line = join_command(
            "https://192.0.2.1:6443/",
            JoinRole::Server,
            &token(),
            "sha256:ab",
        );
        assert_eq!(
            line,
            "kontiki join 192.0.2.1:6443 --server --token abcdef.0123456789abcdef --discovery-token-ca-cert-hash sha256:ab"
        );
        let line = join_command(
            "https://192.0.2.1:6443/",
            JoinRole::Worker,
            &token(),
            "sha256:ab",
        );
        assert!(!line.contains("--server"), "{line}");
    }

    #[test]
    fn the_table_has_role_and_remaining_lifetime() {
        let view = |data: &[(&str, &str)]| {
            let data = data
                .iter()
                .map(|(k, v)| (*k, Value::from(STANDARD.encode(v))));
            json!({"type": SECRET_TYPE, "data": Value::from_iter(data)})
        };
        let id = [("token-id", "abcdef"), ("token-secret", "0123456789abcdef")];
        let text = token_table(
            &[
                view(
                    &[
                        &id[..],
                        &[
                            ("expiration", "2030-01-01T23:00:00Z"),
                            ("auth-extra-groups", MASTER_JOIN_GROUP),
                        ],
                    ]
                    .concat(),
                ),
                view(&[&id[..], &[("expiration", "2029-01-01T00:00:00Z")]].concat()),
                view(&[&id[..], &[("description", "for all")]].concat()),
            ],
            now(),
        );
        let lines: Vec<&str> = text.lines().collect();
        let want = [
            "abcdef.0123456789abcdef  23h      2030-01-01T23:00:00Z  server",
            "abcdef.0123456789abcdef  expired  2029-01-01T00:00:00Z  worker",
            "abcdef.0123456789abcdef  forever  never                 worker  for all",
        ];
        assert_eq!(lines[1..], want, "{text}");
    }
}

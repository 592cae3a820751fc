//! `kontiki kubeconfig`: client certificates for users, through CertificateSigningRequests.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::catalogue::{by_name, known};
use kontiki_api::user::MASTERS;
use kontiki_client::discovery;
use kontiki_cluster::{Machine, machines};
use kontiki_join::certificate;
use kontiki_json::{Value, json};
use kontiki_pki::{CertificateSummary, Identity, kubeconfig};
use kontiki_reconcile::{ListParams, OwnershipView};
use kontiki_schema::yaml;

use super::upgrade;
use crate::cluster_access::ClusterAccess;
use crate::kubeconfig_files::Part;
use crate::program::{Command, Program, block_on};
use crate::{output, raw};

const NO_CERTIFICATE: &str = "the user of this kubeconfig has no client certificate";
const RBAC: &str = "rbac.authorization.k8s.io";
/// The shortest lifetime that a CertificateSigningRequest can ask for.
const TTL_SECONDS_MIN: u64 = 600;
const WAIT_TIME_MAX: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Gives a user a kubeconfig, or renews one
#[derive(Debug, clap::Parser)]
pub(crate) enum KubeconfigCommand {
    /// Prints a kubeconfig for a user; `kontiki certs revoke USER` ends its access
    Create(CreateArgs),
    /// Prints the kubeconfig of this master's administrator, for use elsewhere
    Print {
        #[command(flatten)]
        access: ClusterAccess,
        /// The URL of the API in the kubeconfig [default: the one that this command uses]
        #[arg(long, value_name = "URL")]
        server: Option<String>,
        /// Waits up to five minutes until the API is ready, and each machine for pods is a Node
        #[arg(long)]
        wait: bool,
    },
    /// Replaces the certificate and the CAs in the kubeconfig of an administrator
    Renew {
        #[command(flatten)]
        access: ClusterAccess,
        /// How long the new certificate is valid [default: as long as the old one was]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<String>,
    },
}

impl Command for KubeconfigCommand {
    const EXAMPLES: &str = "
        kontiki kubeconfig create developer --role edit -n shop > developer.kubeconfig  # Access to one namespace
        kontiki kubeconfig print --wait --server https://127.0.0.1:6443 > kubeconfig  # For the published port of a container
        kontiki kubeconfig renew  # Before the certificate expires";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// Options of `kubeconfig create`.
#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    access: ClusterAccess,
    /// The name of the user
    user: String,
    /// A group of the user; several may be given. kubeadm:cluster-admins has all permissions
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// How long the kubeconfig is valid, as in 8h or 90d
    #[arg(long, value_name = "DURATION", default_value = "30d")]
    ttl: String,
    /// Binds this ClusterRole to the user, such as view, edit or admin
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// Binds the role in this namespace only, and makes it the default of the kubeconfig
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// The URL of the API in the kubeconfig [default: the one that this command uses]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
}

async fn run(command: &KubeconfigCommand) -> Result<()> {
    match command {
        KubeconfigCommand::Create(args) => create(args).await,
        KubeconfigCommand::Print {
            access,
            server,
            wait,
        } => print(access, server.as_deref(), *wait).await,
        KubeconfigCommand::Renew { access, ttl } => {
            renew(access, ttl.as_deref(), &mut output::stdout()).await
        }
    }
}

async fn print(access: &ClusterAccess, server: Option<&str>, waits: bool) -> Result<()> {
    ensure!(
        server.is_none_or(|url| url.starts_with("https://")),
        "--server is not a URL; write it as https://HOST:PORT"
    );
    if waits {
        wait_until_ready(access).await?;
    }
    let own = access.read()?;
    let (identity, summary) =
        (own.identity.zip(own_certificate(access)?)).context(NO_CERTIFICATE)?;
    let server = server.unwrap_or(&own.server);
    let cluster = cluster_name(access, &own.ca_pem)?;
    let text = kubeconfig::with_identity(&cluster, server, &own.ca_pem, &summary.user, &identity);
    let config: Value = serde_json::from_str(&text)?;
    output::make_private()?;
    Ok(write!(output::stdout(), "{}", yaml::encode(&config))?)
}

/// The name that the kubeconfig in use has for its cluster.
fn cluster_name(access: &ClusterAccess, ca_pem: &str) -> Result<String> {
    let entry = access.files()?.cluster_entry()?;
    let name = kubeconfig::cluster_name_of_entry(&entry).map(str::to_owned);
    Ok(name.unwrap_or_else(|| kubeconfig::default_cluster_name(ca_pem)))
}

/// A master that starts writes the kubeconfig first, so it is read for each attempt.
async fn wait_until_ready(access: &ClusterAccess) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIME_MAX;
    loop {
        match check_ready(access).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            checked => return checked.context("the cluster is not ready"),
        }
    }
}

/// `kubectl wait` fails for Nodes that do not exist yet.
async fn check_ready(access: &ClusterAccess) -> Result<()> {
    let client = access.connect()?;
    raw::get(&client, "/readyz").await?;
    let api = raw::api_client(&client);
    let all: Vec<Machine> = api.list(machines(), ListParams::default()).await?;
    let nodes: Vec<OwnershipView> = api.list(known::nodes(), ListParams::default()).await?;
    ensure!(!all.is_empty(), "no machine has registered");
    for machine in all {
        let (name, role) = (
            machine.metadata.name,
            machine.status.observed.and_then(|o| o.role),
        );
        let is_node = nodes.iter().any(|node| node.metadata.name == name);
        ensure!(
            is_node || role.is_some_and(|role| !role.runs_pods()),
            "{name} is not a Node yet"
        );
    }
    Ok(())
}

/// A certificate, when it ends, and the CAs of the cluster.
async fn issue(
    access: &ClusterAccess,
    user: &str,
    groups: &[String],
    ttl: &str,
) -> Result<(Identity, jiff::Timestamp, String)> {
    let ttl = kontiki_config::parse_duration(ttl).filter(|ttl| ttl.as_secs() >= TTL_SECONDS_MIN);
    let ttl = ttl.context("--ttl is not a duration of at least 10m; write it as 8h or 90d")?;
    ensure!(
        groups.iter().all(|group| group != MASTERS),
        "no rule can limit the group {MASTERS}, so only super-admin.kubeconfig on a master has it; kubeadm:cluster-admins has all permissions"
    );
    let cas = discovery::published_cas(&access.connect()?)
        .await
        .context("cannot read the cluster's CAs")?;
    let identity =
        certificate::request_for_user(&upgrade::client(access)?, user, groups, ttl).await?;
    let summary =
        CertificateSummary::from_pem(&identity.cert_pem).context("the certificate has no user")?;
    Ok((identity, summary.not_after, cas))
}

async fn create(args: &CreateArgs) -> Result<()> {
    let CreateArgs { access, user, .. } = args;
    ensure!(
        !user.is_empty() && !user.starts_with("system:"),
        "the name of a user must not be empty, or begin with system:"
    );
    let client = upgrade::client(access)?;
    let resource = |plural| by_name(RBAC, "v1", plural).expect("it is in the catalogue");
    if let Some(role) = &args.role {
        client
            .get::<Value>(resource("clusterroles"), "", role)
            .await
            .context("--role")?;
    }
    if let Some(namespace) = &args.namespace {
        client
            .get::<Value>(known::namespaces(), "", namespace)
            .await
            .context("--namespace")?;
    }
    let (identity, not_after, cas) = issue(access, user, &args.group, &args.ttl).await?;
    let mut notes = vec![format!(
        "The kubeconfig of {user} is valid until {not_after}."
    )];
    if let Some(role) = &args.role {
        let resource = resource(if args.namespace.is_some() {
            "rolebindings"
        } else {
            "clusterrolebindings"
        });
        let name = format!("kontiki:{user}:{role}").replace(['/', '%'], "-");
        let binding = json!({
            "apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": name},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": RBAC, "kind": "User", "name": user}],
        });
        match client
            .create(
                resource,
                args.namespace.as_deref().unwrap_or_default(),
                &binding,
            )
            .await
        {
            Err(e) if !e.is_already_exists() => return Err(e).context("cannot bind the role"),
            _ => notes.push(format!(
                "Its permissions come from the {} {name}.",
                resource.kind
            )),
        }
    } else if args.group.is_empty() {
        notes.push(
            "It has only the permissions that are bound to this user; --role binds some.".into(),
        );
    }
    let server = args.server.clone().unwrap_or(access.read()?.server);
    let mut config: Value = serde_json::from_str(&kubeconfig::with_identity(
        &cluster_name(access, &cas)?,
        &server,
        &cas,
        user,
        &identity,
    ))?;
    if let Some(namespace) = &args.namespace {
        config["contexts"][0]["context"]["namespace"] = namespace.as_str().into();
    }
    output::make_private()?;
    write!(output::stdout(), "{}", yaml::encode(&config))?;
    Ok(writeln!(std::io::stderr(), "{}", notes.join(" "))?)
}

/// The certificate of the kubeconfig that a command uses, if it has one.
pub(crate) fn own_certificate(access: &ClusterAccess) -> Result<Option<CertificateSummary>> {
    let identity = access.read()?.identity;
    Ok(identity.and_then(|identity| CertificateSummary::from_pem(&identity.cert_pem)))
}

pub(crate) async fn renew(
    access: &ClusterAccess,
    ttl: Option<&str>,
    out: &mut dyn Write,
) -> Result<()> {
    let own = own_certificate(access)?.context(NO_CERTIFICATE)?;
    ensure!(
        own.groups.iter().all(|group| group != MASTERS),
        "only masters issue certificates of {MASTERS}: copy /etc/kontiki/super-admin.kubeconfig from one again"
    );
    let lifetime = own
        .issued_at
        .map(|at| own.not_after.duration_since(at).as_secs().unsigned_abs());
    let same = lifetime.map_or("365d".into(), |seconds| {
        format!("{}m", seconds.max(TTL_SECONDS_MIN).div_ceil(60))
    });
    let ttl = ttl.map_or(same, str::to_owned);
    let issued = issue(access, &own.user, &own.groups, &ttl).await;
    let (identity, not_after, cas) = issued.context("cannot renew it; only administrators can, and other users get a new kubeconfig from `kontiki kubeconfig create`")?;
    let files = access.files()?;
    let path = files.path_of(Part::User)?.to_owned();
    let key = kubeconfig::client_key(&identity.key_pem);
    files.update(&[
        (
            Part::Cluster,
            "certificate-authority-data",
            STANDARD.encode(cas),
        ),
        (
            Part::User,
            "client-certificate-data",
            STANDARD.encode(&identity.cert_pem),
        ),
        (Part::User, "client-key-data", STANDARD.encode(&*key)),
    ])?;
    Ok(writeln!(
        out,
        "{} has a new certificate of {}, which is valid until {not_after}",
        path.display(),
        own.user
    )?)
}

//! `kontiki certs`: lists certificates, revokes them, and rotates the CAs.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use kontiki_api::user::MASTERS;
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_cluster::{
    API_VERSION, CaStatus, ClusterConfig, Machine, RevocationObject, machines, revocations,
};
use kontiki_json::{Value, json};
use kontiki_pki::{CertificateSummary, RevocationList, RotationPhase};
use kontiki_reconcile::ListParams;

use super::{kubeconfig, upgrade};
use crate::cluster_access::{ClusterAccess, ReportArgs};
use crate::output;
use crate::program::{Command, Program, block_on};

/// Lists and revokes certificates, and replaces the cluster's CAs
#[derive(Debug, clap::Parser)]
pub(crate) enum CertsCommand {
    /// Lists the CA, the certificates of the machines, and those that clients have used
    List(ReportArgs),
    /// Replaces all CAs of the cluster; pods and existing kubeconfigs go on
    RotateCa(RotateArgs),
    /// Makes all servers refuse a user's certificates, and close their connections
    Revoke(RevokeArgs),
}

impl Command for CertsCommand {
    const EXAMPLES: &str = "
        kontiki certs list  # All certificates, and when they expire
        kontiki certs rotate-ca  # New CAs issue; the old ones stay trusted
        kontiki certs rotate-ca --retire  # Ends the trust in the old ones
        kontiki certs revoke developer --reason left  # All certificates of a user";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

/// Options of `certs rotate-ca`.
#[derive(Debug, clap::Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    access: ClusterAccess,
    /// Ends a rotation: certificates of the old CA are refused from then on
    #[arg(long)]
    retire: bool,
    /// Retires the old CA even if machines or clients still use it
    #[arg(long, requires = "retire")]
    force: bool,
    /// For a key that was stolen: retires the old CA at once, and replaces the cluster's other keys
    #[arg(long, conflicts_with = "retire")]
    stolen: bool,
    #[command(flatten)]
    confirmation: output::Confirmation,
}

/// Options of `certs revoke`.
#[derive(Debug, clap::Args)]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    access: ClusterAccess,
    /// The user, whose certificates up to now are revoked
    #[arg(required_unless_present = "fingerprint")]
    user: Option<String>,
    /// Revokes only the certificate with this SHA-256, or with this start of one in `certs list`
    #[arg(long, value_name = "HEX", conflicts_with = "user")]
    fingerprint: Option<String>,
    /// A note for `kubectl get revocations`
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Also revokes the certificate that this command uses, or that of a machine
    #[arg(long)]
    force: bool,
}

async fn run(command: &CertsCommand) -> Result<()> {
    let out = &mut output::stdout();
    match command {
        CertsCommand::List(args) => list(args, out).await,
        CertsCommand::RotateCa(args) => {
            if args.stolen || args.force {
                args.confirmation.ask("all machines and clients that still have a certificate of the old CA are locked out")?;
            }
            rotate(args, out).await
        }
        CertsCommand::Revoke(args) => revoke(args, out).await,
    }
}

/// What the machines report, and the revocations.
struct Inventory {
    machines: Vec<Machine>,
    revoked: RevocationList,
}

impl Inventory {
    async fn read(access: &ClusterAccess) -> Result<Inventory> {
        let (client, revoked) = (upgrade::client(access)?, RevocationList::default());
        let objects: Vec<RevocationObject> =
            client.list(revocations(), ListParams::default()).await?;
        revoked.replace(objects.iter().map(RevocationObject::revocation).collect());
        Ok(Inventory {
            machines: client.list(machines(), ListParams::default()).await?,
            revoked,
        })
    }

    /// Leaves out the reports of workers, which could name another certificate than theirs.
    fn of_masters(mut self) -> Inventory {
        self.machines.retain(|m| m.report_of_master().is_some());
        self
    }

    /// Each certificate, with the place where it is or was seen.
    fn certificates(&self) -> Vec<(String, CertificateSummary)> {
        let reports = self
            .machines
            .iter()
            .filter_map(|m| Some((&m.metadata.name, m.status.observed.as_ref()?)));
        let own = reports.flat_map(|(name, o)| {
            o.certificates
                .iter()
                .map(move |c| (format!("{name}:{}", c.name), c.certificate.clone()))
        });
        let clients = Machine::seen_clients(&self.machines);
        own.chain(clients.into_iter().map(|c| {
            (
                format!("client at {}, {}", c.address, c.last_seen.strftime("%F %R")),
                c.certificate,
            )
        }))
        .collect()
    }

    fn print_users_of_old_ca(&self, ca: &CaStatus, out: &mut dyn Write) -> Result<()> {
        let users = Machine::users_of_earlier_cas(&self.machines, &self.revoked, ca.generation);
        writeln!(
            out,
            "The old CA is still trusted, until `kontiki certs rotate-ca --retire`."
        )?;
        if users.is_empty() {
            writeln!(
                out,
                "No machine uses it, and no client has in the last 30 days."
            )?;
        }
        Ok(users
            .iter()
            .try_for_each(|user| writeln!(out, "It is used by {user}."))?)
    }
}

async fn list(ReportArgs { access, format }: &ReportArgs, out: &mut dyn Write) -> Result<()> {
    let ca = upgrade::config(access).await?.status.ca;
    let inventory = Inventory::read(access).await?;
    if !format.is_text() {
        let entry = |(place, c)| json!({"where": place, "revoked": inventory.revoked.contains(&c), "certificate": c});
        let certificates = Vec::from_iter(inventory.certificates().into_iter().map(entry));
        return format.print(
            &json!({"ca": ca, "certificates": certificates}),
            String::new,
            out,
        );
    }
    let rows = inventory.certificates().into_iter().map(|(place, c)| {
        let end = if inventory.revoked.contains(&c) {
            "revoked".to_owned()
        } else {
            c.not_after.strftime("%F").to_string()
        };
        [
            place,
            c.user,
            c.groups.join(","),
            c.ca_generation.to_string(),
            end,
            c.fingerprint.chars().take(16).collect(),
        ]
    });
    write!(
        out,
        "{}",
        crate::report::render_table(
            ["WHERE", "USER", "GROUPS", "CA", "EXPIRES", "FINGERPRINT"],
            rows
        )
    )?;
    writeln!(
        out,
        "\nCA {} issues, and expires on {}. Its pin is {}",
        ca.generation,
        ca.not_after.strftime("%F"),
        ca.pin
    )?;
    match (&ca.failure, ca.is_rotating, ca.phase) {
        (Some(why), ..) => writeln!(
            out,
            "The rotation has stopped: {why}. `kontiki certs rotate-ca` tries again."
        )?,
        (None, true, _) => writeln!(
            out,
            "A rotation is under way; `kontiki upgrade status` shows the machines."
        )?,
        (None, false, Some(RotationPhase::Issuing)) => inventory.print_users_of_old_ca(&ca, out)?,
        (None, false, _) => {}
    }
    Ok(())
}

/// Asks for a step of the rotation, and waits until the CAs are in this phase.
async fn step(
    access: &ClusterAccess,
    path: &str,
    phase: Option<RotationPhase>,
    out: &mut dyn Write,
) -> Result<CaStatus> {
    let mut earlier_failure = upgrade::config(access).await?.status.ca.failure;
    let (client, path) = (access.connect()?, format!("/kontiki/v1/ca/{path}"));
    let answer = client
        .request_raw(http::Method::POST, &path, "", Bytes::new())
        .await?;
    let generation = serde_json::from_slice::<Value>(&answer.body)?["generation"]
        .as_u64()
        .unwrap_or_default();
    let is_over = |config: &ClusterConfig| {
        let ca = &config.status.ca;
        earlier_failure.take_if(|_| ca.failure.is_none());
        ca.failure != earlier_failure
            || u64::from(ca.generation) >= generation
                && !ca.is_rotating
                && (ca.phase == phase || ca.phase.is_none())
    };
    let ca = upgrade::watch(access, is_over, out).await?.status.ca;
    if let Some(why) = &ca.failure {
        bail!(
            "{why}. The machines return to the phase before. The rotation stays requested: the cluster tries again every six hours, and this command does so at once"
        );
    }
    Ok(ca)
}

/// Lets a new CA issue, and moves the kubeconfig of this command to it.
async fn switch(access: &ClusterAccess, is_stolen: bool, out: &mut dyn Write) -> Result<CaStatus> {
    let path = if is_stolen { "rotate?stolen" } else { "rotate" };
    let ca = step(access, path, Some(RotationPhase::Issuing), out).await?;
    writeln!(
        out,
        "CA {} issues all certificates. Its pin is {}",
        ca.generation, ca.pin
    )?;
    // A master has renewed its own kubeconfigs.
    if kubeconfig::own_certificate(access)?.is_some_and(|own| own.ca_generation < ca.generation)
        && let Err(error) = kubeconfig::renew(access, None, out).await
    {
        writeln!(
            out,
            "This kubeconfig ends with the old CA, and was not renewed: {error:#}"
        )?;
        ensure!(
            !is_stolen,
            "the stolen CA is still trusted: run this again with another kubeconfig, such as /etc/kontiki/admin.kubeconfig on a master"
        );
    }
    Ok(ca)
}

async fn rotate(args: &RotateArgs, out: &mut dyn Write) -> Result<()> {
    let access = &args.access;
    if args.retire {
        step(
            access,
            if args.force { "retire?force" } else { "retire" },
            None,
            out,
        )
        .await?;
        return Ok(writeln!(out, "The old CA is retired.")?);
    }
    if !args.stolen {
        let before = upgrade::config(access).await?.status.ca;
        // Also without a new CA, it renews the kubeconfig that an interrupted command has left.
        let ca = switch(access, false, out).await?;
        Inventory::read(access)
            .await
            .context("the CAs were rotated, but the users of the old one cannot be listed")?
            .print_users_of_old_ca(&ca, out)?;
        ensure!(
            ca.generation > before.generation || before.is_rotating || before.failure.is_some(),
            "no CA was replaced, because the last rotation is not retired: run `kontiki certs rotate-ca --retire`, and then this command again"
        );
        return Ok(());
    }
    ensure!(
        kubeconfig::own_certificate(access)?
            .is_none_or(|own| own.groups.iter().all(|group| group != MASTERS)),
        "a certificate of {MASTERS} cannot be renewed, so this command would lose its access: use admin.kubeconfig, or one of `kontiki kubeconfig create`"
    );
    let before = upgrade::config(access).await?.status.ca;
    if before.phase.is_some() || before.is_rotating {
        writeln!(
            out,
            "A rotation has begun, and the masters have had its CA too. It is completed first."
        )?;
        switch(access, true, out).await?;
        step(access, "retire?force", None, out).await?;
    }
    switch(access, true, out).await?;
    step(access, "retire?stolen&force", None, out)
        .await
        .context(
            "a new CA issues, but the stolen one may still be trusted; see `kontiki certs list`",
        )?;
    Ok(writeln!(
        out,
        "The stolen CA is retired, and all bootstrap tokens are deleted.\n\
         Secrets, snapshots and tokens have new keys: save the output of `kontiki snapshot recovery-file`, and restart the pods that use the API.\n\
         Look for masters, bindings and pods that were made with the stolen key, and replace the content of Secrets."
    )?)
}

async fn revoke(args: &RevokeArgs, out: &mut dyn Write) -> Result<()> {
    let inventory = Inventory::read(&args.access).await?;
    let known = inventory.certificates();
    let known_to_masters = inventory.of_masters().certificates();
    let mut fingerprint = args
        .fingerprint
        .as_ref()
        .map(|text| text.to_lowercase().replace(':', ""));
    if let Some(start) = fingerprint.as_mut().filter(|start| start.len() < 64) {
        let mut matching = known_to_masters
            .iter()
            .map(|(_, c)| &c.fingerprint)
            .filter(|f| f.starts_with(&**start));
        let found = matching
            .next()
            .filter(|first| matching.all(|other| other == *first));
        *start = found
            .with_context(|| {
                format!("not exactly one fingerprint that a master reports in `kontiki certs list` begins with {start:?}; give all 64 digits")
            })?
            .clone();
    }
    let is_meant = |c: &CertificateSummary| {
        Some(&c.user) == args.user.as_ref() || Some(&c.fingerprint) == fingerprint.as_ref()
    };
    if !args.force {
        ensure!(
            !kubeconfig::own_certificate(&args.access)?.is_some_and(|own| is_meant(&own)),
            "this command uses that certificate. Masters replace their own kubeconfigs; elsewhere, run `kontiki kubeconfig create` for another user first. --force revokes it anyway"
        );
        if let Some((_, node)) = known
            .iter()
            .find(|(_, c)| is_meant(c) && c.user.starts_with(NODE_USER_PREFIX))
        {
            bail!(
                "{} is a machine: to drain, remove and revoke it, give its Machine the annotation kontiki.dev/remove=true and delete it. --force only revokes it",
                node.user
            );
        }
    }
    let object = json!({
        "apiVersion": API_VERSION, "kind": "Revocation", "metadata": {"generateName": "revocation-"},
        "spec": {"user": args.user, "fingerprint": fingerprint, "reason": args.reason},
    });
    let created = upgrade::client(&args.access)?
        .create(revocations(), "", &object)
        .await?;
    // It covers the whole second of its creation, and the next command may issue a certificate.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let name = kontiki_api::object::name(&created);
    writeln!(
        out,
        "revoked; `kubectl delete revocation {name}` takes that back"
    )?;
    if !known.iter().any(|(_, c)| is_meant(c)) {
        writeln!(
            out,
            "`kontiki certs list` has no such certificate; new clients appear there with a delay. The revocation applies anyway, so check the spelling."
        )?;
    }
    Ok(())
}

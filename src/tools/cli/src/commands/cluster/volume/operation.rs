//! Creates VolumeBackups, VolumeMoves and VolumeRestores, and follows them to their end.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use kontiki_api::{Resource, interned};
use kontiki_client::RestClient;
use kontiki_cluster::volume_operations::{
    BackupSpec, FAILED, MoveSpec, OperationStatus, RUNNING, RestoreSpec, volume_backups,
    volume_moves, volume_restores,
};
use kontiki_cluster::{API_VERSION, some_of};
use kontiki_json::{Value, json};
use kontiki_model::metadata;
use kontiki_reconcile::{CallError, Client, DeleteOptions, if_exists};
use kontiki_snapshot::transfer::format_size;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::report::{GOES_ON, OutputFormat, printable};
use crate::{endpoint, output, raw};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Without a terminal, the bytes of a step are printed this often.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The time without an answer after which the command gives up. An election takes seconds.
const SILENCE_MAX: Duration = Duration::from_mins(2);

/// What is done to the volume of a claim.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum OperationSpec {
    Backup(BackupSpec),
    Move(MoveSpec),
    Restore(RestoreSpec),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum OperationKind {
    #[serde(rename = "VolumeBackup")]
    Backup,
    #[serde(rename = "VolumeMove")]
    Move,
    #[serde(rename = "VolumeRestore")]
    Restore,
}

impl OperationKind {
    fn resource(self) -> &'static Resource {
        match self {
            OperationKind::Backup => volume_backups(),
            OperationKind::Move => volume_moves(),
            OperationKind::Restore => volume_restores(),
        }
    }
}

/// An object of one of the three kinds, with its last status.
#[derive(Debug, Serialize)]
pub(crate) struct Operation {
    kind: OperationKind,
    namespace: String,
    name: String,
    claim: String,
    #[serde(flatten)]
    status: OperationStatus,
}

/// The resource of a kind, if the cluster serves it.
///
/// # Errors
/// The API cannot be read.
pub(crate) async fn discover(
    client: &RestClient,
    api_version: &str,
    kind: &str,
) -> Result<Option<&'static Resource>> {
    #[derive(Deserialize)]
    struct Served {
        name: String,
        kind: String,
        namespaced: bool,
    }
    #[derive(Deserialize)]
    struct Discovery {
        resources: Vec<Served>,
    }
    let Some(answer) = if_exists(raw::get(client, &format!("/apis/{api_version}")).await)? else {
        return Ok(None);
    };
    let all = endpoint::parse_response::<Discovery>(&answer.body)?.resources;
    let served = all.iter().find(|r| r.kind == kind && !r.name.contains('/'));
    Ok(served.map(|r| interned::custom_resource(api_version, &r.name, kind, r.namespaced)))
}

/// Whether the cluster's release copies volumes.
///
/// # Errors
/// The API cannot be read.
pub(crate) async fn is_supported(client: &RestClient) -> Result<bool> {
    let served = discover(client, API_VERSION, volume_restores().kind).await?;
    Ok(served.is_some())
}

/// Fails if the cluster's release does not copy volumes.
pub(super) async fn ensure_supported(client: &RestClient) -> Result<()> {
    ensure!(
        is_supported(client).await?,
        "this cluster cannot back up, move or restore volumes: it does not serve the kind VolumeRestore. Upgrade all of its masters to this release; see `kontiki upgrade status`"
    );
    Ok(())
}

impl Operation {
    /// Creates the object.
    ///
    /// # Errors
    /// The API refuses it.
    pub(crate) async fn start(
        client: &Client,
        namespace: &str,
        spec: &OperationSpec,
    ) -> Result<Operation> {
        let (kind, claim) = match spec {
            OperationSpec::Backup(spec) => (OperationKind::Backup, &spec.claim),
            OperationSpec::Move(spec) => (OperationKind::Move, &spec.claim),
            OperationSpec::Restore(spec) => (OperationKind::Restore, &spec.claim),
        };
        let resource = kind.resource();
        let object = json!({
            "apiVersion": API_VERSION, "kind": resource.kind,
            "metadata": {"generateName": format!("{claim}-")}, "spec": spec,
        });
        let created = client.create(resource, namespace, &object).await;
        let created: Value = created.with_context(|| {
            format!("cannot create a {} for {namespace}/{claim}", resource.kind)
        })?;
        let name = metadata(&created).name().get();
        Ok(Operation::new(kind, namespace, name, claim))
    }

    /// A VolumeRestore that exists.
    pub(crate) fn of_restore(namespace: &str, name: &str, claim: &str) -> Operation {
        Operation::new(OperationKind::Restore, namespace, name, claim)
    }

    fn new(kind: OperationKind, namespace: &str, name: &str, claim: &str) -> Operation {
        Operation {
            kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            claim: claim.to_owned(),
            status: OperationStatus::default(),
        }
    }

    fn subject(&self) -> String {
        format!("{}/{}", self.namespace, self.claim)
    }

    fn delete_command(&self) -> String {
        let kind = self.kind.resource().kind.to_lowercase();
        format!("kubectl delete {kind} {} -n {}", self.name, self.namespace)
    }

    /// What it does or waits for.
    fn step(&self) -> String {
        let message = match &*self.status.message {
            "" => "waiting for the leader",
            message => message,
        };
        printable(&format!("{}: {message}", self.subject()))
    }

    /// The line of one that has succeeded.
    fn outcome(&self) -> String {
        let (subject, status) = (self.subject(), &self.status);
        let mut line = match (self.kind, &status.backup, &status.node) {
            (OperationKind::Backup, ..) => format!(
                "{subject}: {}. It is kept until `{}`",
                status.message,
                self.delete_command()
            ),
            (OperationKind::Move, _, Some(node)) => format!("{subject} is on {node}"),
            (OperationKind::Restore, Some(id), Some(node)) => {
                format!(
                    "{subject} has the data of the backup {} on {node}",
                    short_id(id)
                )
            }
            _ => format!("{subject}: {}", status.message),
        };
        if let Some(seconds) = status
            .stopped_seconds
            .filter(|_| self.kind == OperationKind::Move)
        {
            line += &format!("; its pods were without it for {seconds} s");
        }
        printable(&line)
    }

    async fn refresh(&mut self, client: &Client) -> Result<(), CallError> {
        #[derive(Deserialize)]
        struct Object {
            #[serde(default)]
            status: OperationStatus,
        }
        let read = client.get_opt::<Object>(self.kind.resource(), &self.namespace, &self.name);
        self.status = match read.await? {
            Some(object) => object.status,
            None => OperationStatus {
                phase: FAILED.to_owned(),
                message: format!(
                    "the {} {} was deleted",
                    self.kind.resource().kind,
                    self.name
                ),
                ..OperationStatus::default()
            },
        };
        Ok(())
    }

    /// Deletes a finished object, unless it keeps a backup.
    async fn clean_up(&self, client: &Client) {
        if self.kind == OperationKind::Backup && self.status.phase != FAILED {
            return;
        }
        let options = DeleteOptions::default();
        let deleted = client.delete(self.kind.resource(), &self.namespace, &self.name, &options);
        if let Err(e) = if_exists(deleted.await) {
            output::print_error(&format!(
                "warning: `{}` is left to do: {e}",
                self.delete_command()
            ));
        }
    }
}

/// The first digits of the ID of a backup, as restic prints them.
pub(crate) fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// A bar on a terminal, and otherwise a line for each step.
struct ProgressDisplay {
    bar: ProgressBar,
    /// The last step that was printed of each operation, and when.
    printed: BTreeMap<usize, (String, Instant)>,
}

impl ProgressDisplay {
    fn show(&mut self, operations: &[Operation]) {
        let all = operations.iter().enumerate();
        let open = Vec::from_iter(all.filter(|(_, o)| !o.status.is_finished()));
        if self.bar.is_hidden() {
            for (index, operation) in open {
                if let Some(line) = self.line_at(Instant::now(), index, operation) {
                    output::print_error(&line);
                }
            }
            return;
        }
        let running = open.iter().find(|(_, o)| o.status.phase == RUNNING);
        let Some((_, shown)) = running.or(open.first()) else {
            return;
        };
        let template = match shown.status.total_bytes {
            0 => "{spinner} {prefix}{elapsed} {wide_msg}",
            _ => "{spinner} {prefix}{elapsed} [{bar:20}] {bytes}/{total_bytes} {wide_msg}",
        };
        let style = ProgressStyle::with_template(template).expect("a template");
        self.bar.set_style(style.progress_chars("=> "));
        if operations.len() > 1 {
            let finished = operations.len() - open.len();
            self.bar
                .set_prefix(format!("{finished}/{} volumes ", operations.len()));
        }
        self.bar.set_length(shown.status.total_bytes);
        self.bar.set_position(shown.status.done_bytes);
        self.bar.set_message(shown.step());
    }

    fn line_at(&mut self, now: Instant, index: usize, operation: &Operation) -> Option<String> {
        let (step, status) = (operation.step(), &operation.status);
        let (last_step, last_at) = self.printed.entry(index).or_insert((String::new(), now));
        let is_late = now >= *last_at + LINE_INTERVAL;
        let is_due = match *last_step == step {
            true => is_late && status.total_bytes > 0,
            false => is_late || !status.message.is_empty(),
        };
        if !is_due {
            return None;
        }
        (*last_step, *last_at) = (step.clone(), now);
        Some(match status.total_bytes {
            0 => step,
            total => {
                let done = format_size(status.done_bytes);
                format!("{step} ({done} of {})", format_size(total))
            }
        })
    }
}

async fn poll(client: &Client, operations: &mut [Operation]) -> Result<()> {
    let mut display = ProgressDisplay {
        bar: output::progress("starting"),
        printed: BTreeMap::new(),
    };
    let mut answered_at = Instant::now();
    loop {
        for operation in operations.iter_mut().filter(|o| !o.status.is_finished()) {
            match operation.refresh(client).await {
                Ok(()) => answered_at = Instant::now(),
                Err(e) if e.api_error().is_some_and(|e| matches!(e.code(), 401 | 403)) => {
                    return Err(e).context(GOES_ON);
                }
                Err(e) if answered_at.elapsed() > SILENCE_MAX => return Err(e).context(GOES_ON),
                Err(_) => break,
            }
            if operation.status.is_finished() {
                operation.clean_up(client).await;
            }
        }
        if operations.iter().all(|o| o.status.is_finished()) {
            return Ok(());
        }
        display.show(operations);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all operations have finished.
///
/// # Errors
/// The user interrupts, or the cluster does not answer. The operations then go on.
pub(crate) async fn follow(client: &Client, operations: &mut [Operation]) -> Result<()> {
    tokio::select! {
        result = poll(client, operations) => return result,
        _ = tokio::signal::ctrl_c() => {}
    }
    let open = operations.iter().filter(|o| !o.status.is_finished());
    let commands = String::from_iter(open.map(|o| format!("\n  {}", o.delete_command())));
    bail!("interrupted; the cluster goes on without this command. To cancel:{commands}")
}

/// A line for each operation that has succeeded.
pub(crate) fn outcomes(operations: &[Operation]) -> String {
    let finished = operations.iter().filter(|o| o.status.is_finished());
    let succeeded = finished.filter(|o| o.status.phase != FAILED);
    succeeded.map(|o| o.outcome() + "\n").collect()
}

/// Fails with the messages of the operations that have failed.
///
/// # Errors
/// One has.
pub(crate) fn check(operations: &[Operation]) -> Result<()> {
    let failed = operations.iter().filter(|o| o.status.phase == FAILED);
    let messages = Vec::from_iter(failed.map(Operation::step));
    ensure!(messages.is_empty(), "{}", messages.join("\n"));
    Ok(())
}

/// Starts operations in their namespaces, follows them, and prints their outcomes.
pub(super) async fn run_all(
    client: &Client,
    specs: &[(String, OperationSpec)],
    format: OutputFormat,
) -> Result<()> {
    let mut operations = Vec::new();
    for (namespace, spec) in specs {
        match Operation::start(client, namespace, spec).await {
            Ok(operation) => operations.push(operation),
            Err(e) if operations.is_empty() => return Err(e),
            Err(e) => {
                let started = some_of(operations.iter().map(Operation::subject), ", ");
                return Err(e.context(anyhow!("the cluster goes on only with {started}")));
            }
        }
    }
    let followed = follow(client, &mut operations).await;
    format.print(&operations, || outcomes(&operations), &mut output::stdout())?;
    followed?;
    check(&operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(kind: OperationKind, status: Value) -> Operation {
        Operation {
            status: kontiki_json::from_value(status).expect("a status"),
            ..Operation::new(kind, "shop", "data-x", "data")
        }
    }

    #[test]
    fn successes_are_printed_and_failures_are_the_error() {
        let all = [
            (
                OperationKind::Backup,
                json!({"phase": "Succeeded", "message": "the backup 01234567 is in s3://b"}),
            ),
            (
                OperationKind::Move,
                json!({"phase": "Succeeded", "node": "b", "stoppedSeconds": 3}),
            ),
            (OperationKind::Move, json!({"phase": "Running"})),
            (
                OperationKind::Restore,
                json!({"phase": "Failed", "message": "no backup"}),
            ),
        ];
        let all = all.map(|(kind, status)| operation(kind, status));
        assert_eq!(
            outcomes(&all),
            "shop/data: the backup 01234567 is in s3://b. It is kept until `kubectl delete volumebackup data-x -n shop`\n\
             shop/data is on b; its pods were without it for 3 s\n"
        );
        assert_eq!(
            check(&all).expect_err("failed").to_string(),
            "shop/data: no backup"
        );
        assert!(check(&all[..3]).is_ok());
    }

    #[test]
    fn a_log_gets_each_step_once_and_the_bytes_rarely() {
        let mut display = ProgressDisplay {
            bar: ProgressBar::hidden(),
            printed: BTreeMap::new(),
        };
        let start = Instant::now();
        let seconds = (0..40).filter(|&second| {
            let status = match second {
                0 => json!({}),
                1..15 => json!({"message": "copying", "doneBytes": second, "totalBytes": 15}),
                _ => json!({"message": "stopping the pods"}),
            };
            let now = start + Duration::from_secs(second);
            display
                .line_at(now, 0, &operation(OperationKind::Move, status))
                .is_some()
        });
        assert_eq!(Vec::from_iter(seconds), [1, 11, 15]);
    }
}

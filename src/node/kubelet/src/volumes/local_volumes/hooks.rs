//! The commands that a pod names for before and after the moment of a backup, in
//! [Velero's annotations](https://velero.io/docs/main/backup-hooks/) or in the same ones with
//! `kontiki.dev` in place of `velero.io`.

use std::collections::HashMap;
use std::time::Duration;

use kontiki_api::{ObjectMeta, go_duration};
use kontiki_base::error_chain;
use kontiki_volumejobs::HookPhase;

use crate::pod::view::Pod;
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::{CONTAINER_NAME_LABEL, POD_UID_LABEL};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const LOGGED_BYTES_MAX: usize = 1024;
/// A hook delays the backups of other volumes.
const TIMEOUT_MAX: Duration = Duration::from_hours(1);

/// A hook has failed. The message has nothing of its output, which more users can read than exec.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{annotation} of the pod {pod} {problem}")]
pub(super) struct HookError {
    annotation: String,
    pod: String,
    problem: String,
}

#[derive(Debug, PartialEq, Eq)]
struct Hook {
    annotation: String,
    /// `None` for the first.
    container: Option<String>,
    command: Vec<String>,
    timeout: Duration,
    may_fail: bool,
}

fn parse(pod: &ObjectMeta, phase: HookPhase) -> Result<Option<Hook>, HookError> {
    let prefixes: &[&str] = match phase {
        HookPhase::Pre => &[
            "pre.hook.backup.kontiki.dev",
            "pre.hook.backup.velero.io",
            "hook.backup.velero.io",
        ],
        HookPhase::Post => &["post.hook.backup.kontiki.dev", "post.hook.backup.velero.io"],
    };
    let read = |prefix: &str, name: &str| {
        let value = pod.annotations.get(&format!("{prefix}/{name}"));
        value.map(|value| value.trim()).filter(|v| !v.is_empty())
    };
    let mut commands = prefixes.iter();
    let Some((prefix, command)) = commands.find_map(|p| Some((p, read(p, "command")?))) else {
        return Ok(None);
    };
    let invalid = |name: &str, problem: &str| HookError {
        annotation: format!("{prefix}/{name}"),
        pod: pod.name.clone(),
        problem: problem.to_owned(),
    };
    let command: Vec<String> = match command.starts_with('[') {
        true => serde_json::from_str(command)
            .map_err(|_| invalid("command", "is not a JSON list of strings"))?,
        false => vec![command.to_owned()],
    };
    // It would freeze the node's whole disk, and the copy with it. The pods are frozen instead.
    if command.is_empty() || command.iter().any(|word| word.contains("fsfreeze")) {
        return Ok(None);
    }
    let timeout = read(prefix, "timeout").map_or(Some(TIMEOUT_DEFAULT), |text| {
        go_duration::parse(text, go_duration::GO_UNITS).filter(|time| *time <= TIMEOUT_MAX)
    });
    Ok(Some(Hook {
        annotation: format!("{prefix}/command"),
        container: read(prefix, "container").map(str::to_owned),
        command,
        timeout: timeout.ok_or_else(|| invalid("timeout", "is not a time of up to 1h"))?,
        may_fail: match read(prefix, "on-error") {
            None | Some("Fail") => false,
            Some("Continue") => true,
            Some(_) => return Err(invalid("on-error", "is neither Fail nor Continue")),
        },
    }))
}

/// Runs the hook of a pod, and returns whether it has one. A pod that does not run needs none.
pub(super) async fn run(runtime: &Runtime, pod: &Pod, phase: HookPhase) -> Result<bool, HookError> {
    let Some(hook) = parse(&pod.metadata, phase)? else {
        return Ok(false);
    };
    let Err(problem) = execute(runtime, pod, &hook).await else {
        return Ok(true);
    };
    let error = HookError {
        annotation: hook.annotation,
        pod: pod.metadata.name.clone(),
        problem,
    };
    if hook.may_fail {
        tracing::warn!(namespace = pod.metadata.namespace, %error, "a backup goes on without its hook");
        return Ok(true);
    }
    Err(error)
}

async fn execute(runtime: &Runtime, pod: &Pod, hook: &Hook) -> Result<(), String> {
    let failed = |e| format!("has failed: {}", error_chain(&e));
    let first = pod.spec.containers.first().map(|c| &c.name);
    let name = hook.container.as_ref().or(first);
    let name = name.filter(|name| pod.all_containers().any(|c| c.name == **name));
    let name = name.ok_or("names a container that the pod does not have")?;
    let labels = HashMap::from([(POD_UID_LABEL.to_owned(), pod.metadata.uid.clone())]);
    let mut running = runtime
        .containers_with_labels(labels)
        .await
        .map_err(failed)?;
    running.retain(|c| c.state() == cri::ContainerState::ContainerRunning);
    let mut named = running.iter();
    let Some(container) = named.find(|c| c.labels.get(CONTAINER_NAME_LABEL) == Some(name)) else {
        return (running.is_empty()).ok_or_else(|| format!("needs {name}, which does not run"));
    };
    let ended = runtime.exec_sync(&container.id, &hook.command, hook.timeout);
    let ended = ended.await.map_err(failed)?;
    if ended.exit_code == 0 {
        return Ok(());
    }
    let tail = &ended.stderr[ended.stderr.len().saturating_sub(LOGGED_BYTES_MAX)..];
    let (pod, stderr) = (pod.metadata.key(), String::from_utf8_lossy(tail));
    tracing::warn!(pod, ?stderr, "a hook of a backup has failed");
    Err(format!(
        "has exited with {}; the node's log has its errors",
        ended.exit_code
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pre_hook(annotations: &[(&str, &str)]) -> Result<Option<Hook>, HookError> {
        let annotations = annotations.iter();
        let annotations =
            annotations.map(|(k, v)| (format!("pre.hook.backup.{k}"), (*v).to_owned()));
        let pod = ObjectMeta {
            annotations: annotations.collect(),
            ..ObjectMeta::default()
        };
        parse(&pod, HookPhase::Pre)
    }

    #[test]
    fn hooks_are_read_as_velero_reads_them() {
        let command = |annotations| pre_hook(annotations).expect("valid").map(|h| h.command);
        assert_eq!(
            command(&[("velero.io/command", "/sync")]),
            Some(vec!["/sync".into()])
        );
        let both = [
            ("velero.io/command", "a"),
            ("kontiki.dev/command", r#"["b", "c"]"#),
        ];
        assert_eq!(command(&both), Some(vec!["b".into(), "c".into()]));
        let freeze = [(
            "velero.io/command",
            r#"["/sbin/fsfreeze", "--freeze", "/data"]"#,
        )];
        assert_eq!(command(&freeze), None);
        for (name, value) in [
            ("command", "['a']"),
            ("timeout", "soon"),
            ("on-error", "no"),
        ] {
            let key = format!("velero.io/{name}");
            let error =
                pre_hook(&[("velero.io/command", "a"), (&key, value)]).expect_err("invalid");
            assert!(error.annotation.ends_with(name), "{error}");
        }
    }
}

//! The table that `kubectl get pods` shows: its columns, and the row of a pod with readiness,
//! status and restarts.

use jiff::Timestamp;
use kontiki_api::pod::InitContainer;
use kontiki_json::Value;
use kontiki_model::core_v1::{
    ConditionStatus, ContainerStateTerminated, ContainerStatus, Pod, PodConditionType,
};
use kontiki_model::{Enum, Field};

use crate::printers::{human_duration, text_or_none_cell};
use crate::validation::seen::Seen;

/// A summary of the containers of a pod.
struct Summary {
    reason: String,
    ready: usize,
    restarts: Restarts,
}

/// The number of restarts and the time of the last one.
#[derive(Clone, Copy, Default)]
struct Restarts {
    count: i64,
    last: Option<Timestamp>,
}

impl Restarts {
    fn add(&mut self, status: Field<'_, ContainerStatus>) {
        self.count = self.count.saturating_add(status.restart_count().get());
        self.last = self
            .last
            .max(status.last_state().terminated().finished_at().timestamp());
    }
}

pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let pod = Pod::of(object);
    let conditions = pod
        .status()
        .conditions()
        .iter()
        .filter(|c| c.status().is(ConditionStatus::True));
    let true_conditions = Seen::from_iter(conditions.map(|c| c.type_().get()));
    let total = pod.spec().containers().len() + sidecar_names(pod).count();
    let Summary {
        reason,
        ready,
        restarts,
    } = summary(pod, &true_conditions);
    let restarts = match restarts.last.filter(|_| restarts.count != 0) {
        Some(time) => {
            let ago = human_duration(now.as_second() - time.as_second());
            format!("{} ({ago} ago)", restarts.count)
        }
        None => restarts.count.to_string(),
    };
    let cells = [format!("{ready}/{total}"), reason, restarts];
    let mut row = Vec::from(cells.map(Value::from));
    let texts = [
        pod.status().pod_ip(),
        pod.spec().node_name(),
        pod.status().nominated_node_name(),
    ];
    row.extend(texts.map(|text| text_or_none_cell(text.get())));
    let gates = pod.spec().readiness_gates();
    let met = gates
        .iter()
        .filter(|gate| true_conditions.contains(gate.condition_type().get()));
    row.push(match gates.len() {
        0 => "<none>".into(),
        all => format!("{}/{all}", met.count()).into(),
    });
    row
}

fn sidecar_names(pod: Field<'_, Pod>) -> impl Iterator<Item = &str> {
    let containers = pod.spec().init_containers().iter();
    let sidecars = containers.filter(Field::is_sidecar);
    sidecars.map(|c| c.name().get())
}

fn summary(pod: Field<'_, Pod>, true_conditions: &Seen<&str>) -> Summary {
    let status = pod.status();
    let scheduled = pod.condition(PodConditionType::PodScheduled);
    let mut reason = match (scheduled.reason().get(), status.reason().get()) {
        (gated @ "SchedulingGated", _) => gated.to_owned(),
        (_, "") => status.phase().get().to_owned(),
        (_, reason) => reason.to_owned(),
    };
    let mut restarts = Restarts::default();
    let mut sidecar_restarts = Restarts::default();
    let mut ready = 0;
    let mut is_initializing = false;
    let sidecars = Seen::from_iter(sidecar_names(pod));
    for (index, container) in status.init_container_statuses().iter().enumerate() {
        restarts.add(container);
        let is_sidecar = sidecars.contains(container.name().get());
        if is_sidecar {
            sidecar_restarts.add(container);
        }
        let ended = container.state().terminated().present();
        if ended.is_some_and(|ended| ended.exit_code().get() == 0) {
            continue;
        }
        if is_sidecar && container.started().get() {
            ready += usize::from(container.ready().get());
            continue;
        }
        reason = match (ended, container.state().waiting().reason().get()) {
            (Some(ended), _) => format!("Init:{}", exit_reason(ended)),
            (None, "" | "PodInitializing") => {
                format!("Init:{index}/{}", pod.spec().init_containers().len())
            }
            (None, waiting) => format!("Init:{waiting}"),
        };
        is_initializing = true;
        break;
    }
    if !is_initializing || true_conditions.contains(PodConditionType::Initialized.as_str()) {
        restarts = sidecar_restarts;
        let (mut is_running, mut failure) = (false, None);
        for container in status.container_statuses().iter().rev() {
            restarts.add(container);
            let state = container.state();
            if !state.waiting().reason().is_empty() {
                reason = state.waiting().reason().get().into();
            } else if state.terminated().is_set() {
                reason = exit_reason(state.terminated());
                if state.terminated().exit_code().get() != 0 {
                    failure = Some(reason.clone());
                }
            } else if container.ready().get() && state.running().is_set() {
                is_running = true;
                ready += 1;
            }
        }
        if reason == "Completed" {
            // Another container may still run, or have failed.
            let is_ready = true_conditions.contains(PodConditionType::Ready.as_str());
            reason = match failure {
                _ if is_running && is_ready => "Running".into(),
                Some(failure) => failure,
                None if is_running => "NotReady".into(),
                None => reason,
            };
        }
    }
    if pod.metadata().deletion_timestamp().is_set() {
        if status.reason().get() == "NodeLost" {
            reason = "Unknown".into();
        } else if !pod.has_finished() {
            reason = "Terminating".into();
        }
    }
    Summary {
        reason,
        ready,
        restarts,
    }
}

fn exit_reason(ended: Field<'_, ContainerStateTerminated>) -> String {
    match (ended.reason().get(), ended.signal().get()) {
        ("", 0) => format!("ExitCode:{}", ended.exit_code().get()),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn cells(status: Value, deleted: bool) -> (String, String, String) {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}, {"name": "b"}],
            "initContainers": [{"name": "i"}, {"name": "s", "restartPolicy": "Always"}]}, "status": status});
        if deleted {
            pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let row = super::cells(&pod, "2026-01-01T00:10:00Z".parse().expect("a time"));
        let text = |i: usize| row[i].as_str().expect("text").to_owned();
        (text(0), text(1), text(2))
    }

    fn assert_cells(status: Value, want: (&str, &str, &str)) {
        let got = cells(status, false);
        assert_eq!((got.0.as_str(), got.1.as_str(), got.2.as_str()), want);
    }

    #[test]
    fn the_status_is_the_most_specific_reason() {
        let running = json!({"ready": true, "restartCount": 1, "state": {"running": {}}});
        assert_cells(json!({"phase": "Pending"}), ("0/3", "Pending", "0"));
        assert_cells(
            json!({"phase": "Running", "containerStatuses": [running, running]}),
            ("2/3", "Running", "2"),
        );
        assert_cells(
            json!({"phase": "Running", "containerStatuses": [running, {"restartCount": 3, "state": {"waiting":
                {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": {"finishedAt": "2026-01-01T00:09:00Z"}}}]}),
            ("1/3", "CrashLoopBackOff", "4 (60s ago)"),
        );
        assert_cells(
            json!({"phase": "Running", "containerStatuses": [{"state": {"terminated": {"reason": "Completed"}}}, running]}),
            ("1/3", "NotReady", "1"),
        );
        assert_cells(
            json!({"phase": "Failed", "containerStatuses": [{"state": {"terminated": {"exitCode": 1}}}]}),
            ("0/3", "ExitCode:1", "0"),
        );
        assert_cells(
            json!({"phase": "Failed", "reason": "Evicted"}),
            ("0/3", "Evicted", "0"),
        );
    }

    #[test]
    fn the_status_shows_init_containers_first() {
        let done = json!({"name": "i", "state": {"terminated": {"exitCode": 0}}});
        assert_cells(
            json!({"phase": "Pending", "initContainerStatuses": [{"name": "i", "state": {"running": {}}}]}),
            ("0/3", "Init:0/2", "0"),
        );
        assert_cells(
            json!({"phase": "Pending", "initContainerStatuses": [{"name": "i", "state": {"terminated": {"exitCode": 2, "signal": 9}}}]}),
            ("0/3", "Init:Signal:9", "0"),
        );
        let sidecar = json!({"name": "s", "started": true, "ready": true, "restartCount": 1, "state": {"running": {}}});
        assert_cells(
            json!({"phase": "Running", "initContainerStatuses": [done, sidecar]}),
            ("1/3", "Running", "1"),
        );
    }

    #[test]
    fn deleted_pods_are_terminating() {
        assert_eq!(cells(json!({"phase": "Running"}), true).1, "Terminating");
        assert_eq!(cells(json!({"phase": "Failed"}), true).1, "Failed");
        assert_eq!(
            cells(json!({"phase": "Running", "reason": "NodeLost"}), true).1,
            "Unknown"
        );
    }
}

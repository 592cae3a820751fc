//! Executes the probes of one container periodically, as long as it runs.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_base::CancellationToken;
use rand::RngExt;
use tokio::time::Instant;

use super::{FailedProbe, ProbeResults, Prober};
use crate::pod::events;
use crate::pod::probe::{ActionError, ProbeAction, ProbeTarget, run_action};
use crate::pod::view::{Container, ExecAction, Pod, Probe};
use crate::runtime::env::VariableExpander;

const PERIOD_SECONDS_DEFAULT: u32 = 10;
const TIMEOUT_SECONDS_DEFAULT: u32 = 1;
const FAILURE_THRESHOLD_DEFAULT: u32 = 3;

/// Counts consecutive results of a probe up to its thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ThresholdCounter {
    success: bool,
    count: u32,
    success_threshold: u32,
    failure_threshold: u32,
}

impl ThresholdCounter {
    fn new(probe: &Probe) -> ThresholdCounter {
        let failure_threshold = probe.failure_threshold.unwrap_or(FAILURE_THRESHOLD_DEFAULT);
        ThresholdCounter {
            success: false,
            count: 0,
            success_threshold: probe.success_threshold.unwrap_or(1).max(1),
            failure_threshold: failure_threshold.max(1),
        }
    }

    /// Adds a result. Returns it once its threshold is reached.
    fn add(&mut self, success: bool) -> Option<bool> {
        if self.success != success {
            self.count = 0;
        }
        self.success = success;
        self.count += 1;
        let threshold = if success {
            self.success_threshold
        } else {
            self.failure_threshold
        };
        (self.count >= threshold).then_some(success)
    }
}

/// Returns the command of an exec probe with `$(VAR)` expanded from the container's `env`. As
/// upstream, only literal values count: a variable with `valueFrom` is empty, and one from
/// `envFrom` is unknown.
fn expanded_exec(probe: &Probe, container: &Container) -> Option<ExecAction> {
    let variables = container
        .env
        .iter()
        .map(|e| (&e.name, e.value.as_deref().unwrap_or_default()));
    // A command that is too large becomes an empty one, which fails.
    let command = VariableExpander::default()
        .expand_words(&probe.exec.as_ref()?.command, variables)
        .unwrap_or_default();
    Some(ExecAction { command })
}

pub(super) struct ProbeWorker {
    pub(super) prober: Arc<Prober>,
    pub(super) pod: Arc<Pod>,
    pub(super) container: Container,
    pub(super) id: String,
    /// The pod's address.
    pub(super) ip: String,
    pub(super) started_at: Timestamp,
    /// Cancelled when the pod terminates, which stops the startup and liveness probes.
    pub(super) terminating: CancellationToken,
}

impl ProbeWorker {
    /// Runs the startup probe until it succeeds, then the readiness and liveness probes.
    pub(super) async fn run(&self) {
        let container = &self.container;
        let results = self.prober.container_results(&self.id);
        if let Some(p) = container
            .startup_probe
            .as_ref()
            .filter(|_| !results.started)
        {
            let startup = self.probe_periodically("Startup", p, |r, success| {
                r.started |= success;
                if !success {
                    r.failed_probe = Some(FailedProbe {
                        kind: "startup",
                        grace_seconds: p.termination_grace_period_seconds,
                    });
                }
            });
            if self
                .terminating
                .run_until_cancelled(startup)
                .await
                .is_none()
            {
                return;
            }
        }
        let readiness = async {
            if let Some(p) = &container.readiness_probe {
                self.probe_periodically("Readiness", p, |r, success| r.ready = success)
                    .await;
            }
        };
        let liveness = async {
            if let Some(p) = &container.liveness_probe {
                let liveness = self.probe_periodically("Liveness", p, |r, success| {
                    if !success {
                        r.failed_probe = Some(FailedProbe {
                            kind: "liveness",
                            grace_seconds: p.termination_grace_period_seconds,
                        });
                    }
                });
                self.terminating.run_until_cancelled(liveness).await;
            }
        };
        tokio::join!(readiness, liveness);
    }

    fn record_warning(&self, reason: &str, message: String) {
        let object_ref = events::container_ref(&self.pod, &self.container.name);
        self.prober.recorder.warning(object_ref, reason, message);
    }

    /// Runs a probe periodically. A startup probe runs only until it succeeds.
    async fn probe_periodically(
        &self,
        kind: &'static str,
        probe: &Probe,
        update: impl Fn(&mut ProbeResults, bool),
    ) {
        let seconds = |n: u32| Duration::from_secs(n.into());
        let positive = |n: Option<u32>, default: u32| seconds(n.unwrap_or(default).max(1));
        let period = positive(probe.period_seconds, PERIOD_SECONDS_DEFAULT);
        let timeout = positive(probe.timeout_seconds, TIMEOUT_SECONDS_DEFAULT);
        let initial_delay = seconds(probe.initial_delay_seconds.unwrap_or(0));
        let is_startup = kind == "Startup";
        let exec = expanded_exec(probe, &self.container);
        let action = match (&exec, &probe.http_get, &probe.tcp_socket, &probe.grpc) {
            (Some(e), ..) => ProbeAction::Exec(e),
            (_, Some(h), ..) => ProbeAction::HttpGet(h),
            (_, _, Some(t), _) => ProbeAction::TcpSocket(t),
            (_, _, _, Some(g)) => ProbeAction::Grpc(g),
            _ => return,
        };
        let age = Timestamp::now()
            .duration_since(self.started_at)
            .unsigned_abs();
        // A container that has just passed its startup probe is old, but waits to become ready.
        let awaits_readiness =
            kind == "Readiness" && !self.prober.container_results(&self.id).ready;
        if age > period + initial_delay && !is_startup && !awaits_readiness {
            // After a restart of the kubelet, the probes of all containers are spread over their
            // period.
            let jitter = rand::rng().random_range(0.0..1.0);
            tokio::time::sleep(period.mul_f64(jitter)).await;
        } else {
            tokio::time::sleep(initial_delay.saturating_sub(age)).await;
        }
        let mut counter = ThresholdCounter::new(probe);
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let target = ProbeTarget {
                runtime: &self.prober.runtime,
                container: &self.container,
                id: &self.id,
                ip: &self.ip,
            };
            let started = Instant::now();
            let result = run_action(&target, action, timeout).await;
            // As upstream, the result is discarded: an outage of the runtime must not restart
            // healthy containers.
            if let Err(ActionError::NotExecuted(e)) = &result {
                let message = format!("{kind} probe errored and resulted in unknown state: {e}");
                self.record_warning("Unhealthy", message);
                continue;
            }
            self.prober.metrics.record(
                &self.pod,
                &self.container.name,
                kind,
                result.is_ok(),
                started.elapsed(),
            );
            if let Ok(Some(warning)) = &result {
                let message = format!("{kind} probe warning: {warning}");
                self.record_warning("ProbeWarning", message);
            }
            if let Err(e) = &result {
                let message = format!("{kind} probe failed: {e}");
                self.record_warning("Unhealthy", message);
            }
            if let Some(success) = counter.add(result.is_ok()) {
                self.prober.update(&self.id, |r| update(r, success));
                if is_startup && success {
                    return;
                }
                if kind != "Readiness" && !success {
                    // The container is being stopped. Further exec probes could disturb that
                    // (kubernetes/kubernetes#117153).
                    std::future::pending::<()>().await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::pod::prober::ProbedContainer;
    use crate::testing::kubelet::TestKubelet;

    #[test]
    fn thresholds_count_consecutive_results() {
        let probe = Probe {
            failure_threshold: Some(3),
            success_threshold: Some(2),
            ..Probe::default()
        };
        let mut counter = ThresholdCounter::new(&probe);
        let results = [false, false, true, false, false, false, true, true];
        let reached: Vec<Option<bool>> = results.into_iter().map(|r| counter.add(r)).collect();
        let (none, good, bad) = (None, Some(true), Some(false));
        assert_eq!(reached, [none, none, none, none, none, bad, none, good]);
    }

    #[test]
    fn exec_probes_expand_the_literal_variables_of_the_container() {
        let container: Container = kontiki_json::from_value(json!({
            "env": [
                {"name": "PORT", "value": "1"},
                {"name": "PORT", "value": "80"},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            ],
            "livenessProbe": {"exec": {"command": ["check", "$(IP):$(PORT)", "$$(PORT)", "$(date)"]}},
        }))
        .expect("a container");
        let probe = container.liveness_probe.as_ref().expect("a probe");
        let exec = expanded_exec(probe, &container).expect("an exec probe");
        assert_eq!(exec.command, ["check", ":80", "$(PORT)", "$(date)"]);
    }

    async fn redirect_to_another_host(listener: TcpListener) {
        let response =
            b"HTTP/1.1 302 Found\r\nLocation: http://example.test/\r\nContent-Length: 0\r\n\r\n";
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            assert_ne!(stream.read(&mut [0; 4096]).await.expect("a request"), 0);
            stream.write_all(response).await.expect("sent");
        }
    }

    #[tokio::test]
    async fn readiness_is_probed_right_after_a_long_startup_and_warnings_are_events() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        // The period is years, and the container is older: no test outlasts a share of it.
        let probe =
            json!({"httpGet": {"port": port}, "periodSeconds": 100_000_000, "timeoutSeconds": 60});
        let container = json!({"name": "c", "startupProbe": probe, "readinessProbe": probe});
        let pod = json!({"metadata": {"namespace": "default", "name": "p", "uid": "u"}});
        let kubelet = TestKubelet::start();
        let prober = &kubelet.workers.prober;
        let probed = ProbedContainer {
            pod_uid: "u".into(),
            results: ProbeResults::default(),
            token: CancellationToken::new(),
        };
        prober.containers.lock().insert("id".into(), probed);
        let worker = ProbeWorker {
            prober: prober.clone(),
            pod: Arc::new(kontiki_json::from_value(pod).expect("a pod")),
            container: kontiki_json::from_value(container).expect("a container"),
            id: "id".into(),
            ip: "127.0.0.1".into(),
            started_at: Timestamp::UNIX_EPOCH,
            terminating: CancellationToken::new(),
        };
        let is_warning = |event: &Value| {
            let message = event["message"].as_str().unwrap_or_default();
            event["reason"] == "ProbeWarning" && message.starts_with("Readiness probe warning")
        };
        let has_warning = |events: &[Value]| events.iter().any(is_warning);
        tokio::select! {
            () = Box::pin(worker.run()) => panic!("the worker has ended"),
            () = Box::pin(redirect_to_another_host(listener)) => {}
            () = kubelet.api.wait_for(known::events(), "had the warning", has_warning) => {}
        }
        assert!(prober.container_results("id").ready);
    }
}

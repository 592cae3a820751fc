//! Validation of probes and lifecycle handlers.

use kontiki_api::names;
use kontiki_model::core_v1::{
    Container, HTTPGetAction, LifecycleHandler, Probe, ProbeHandler, URIScheme,
};
use kontiki_model::{Enum, Field, Report};

use crate::validation::Errors;
use crate::validation::checks::{Checks, OneOf};
use crate::validation::network::{validate_port, validate_port_or_name};
use crate::validation::values::validate_non_negative;

/// `grace_seconds` is the pod's grace period, which limits a handler that sleeps.
pub(super) fn validate_probes_and_lifecycle(
    errors: &mut Errors,
    container: Field<'_, Container>,
    grace_seconds: Option<i64>,
) {
    let lifecycle = container.lifecycle();
    for handler in [lifecycle.post_start(), lifecycle.pre_stop()] {
        if handler.is_set() {
            validate_lifecycle_handler(errors, handler, grace_seconds);
        }
    }
    validate_liveness_probe(errors, container.liveness_probe());
    if let Some(probe) = container.readiness_probe().present() {
        validate_probe(errors, probe);
        if let Some(seconds) = probe.termination_grace_period_seconds().present() {
            errors.invalid(seconds, "must not be set for readinessProbes");
        }
    }
    validate_liveness_probe(errors, container.startup_probe());
}

/// Startup probes have the same rules.
fn validate_liveness_probe(errors: &mut Errors, probe: Field<'_, Probe>) {
    if probe.is_set() {
        validate_probe(errors, probe);
    }
    if probe.success_threshold().opt().is_some_and(|n| n != 1) {
        errors.invalid(probe.success_threshold(), "must be 1");
    }
}

fn validate_probe(errors: &mut Errors, probe: Field<'_, Probe>) {
    let mut handlers = common_handlers(errors, probe.probe_handler());
    handlers.check(probe.grpc(), |errors, grpc| {
        validate_port(errors, grpc.port());
    });
    handlers.finish(probe);
    for number in [
        probe.initial_delay_seconds(),
        probe.timeout_seconds(),
        probe.period_seconds(),
        probe.success_threshold(),
        probe.failure_threshold(),
    ] {
        validate_non_negative(errors, number);
    }
    let grace_seconds = probe.termination_grace_period_seconds();
    errors.check_minimum(grace_seconds, 1, "must be greater than 0");
}

fn validate_lifecycle_handler(
    errors: &mut Errors,
    handler: Field<'_, LifecycleHandler>,
    grace_seconds: Option<i64>,
) {
    let mut handlers = common_handlers(errors, handler.cast());
    handlers.check(handler.sleep(), |errors, sleep| {
        let seconds = sleep.seconds().get();
        if let Some(max) = grace_seconds.filter(|max| !(0..=*max).contains(&seconds)) {
            let why =
                format!("must be non-negative and less than terminationGracePeriodSeconds ({max})");
            errors.invalid_showing(sleep, seconds, why);
        }
    });
    handlers.finish(handler);
}

/// Checks the types of handlers that both probes and lifecycles have.
fn common_handlers<'e>(errors: &'e mut Errors, handler: Field<'_, ProbeHandler>) -> OneOf<'e> {
    let mut handlers = OneOf::new(errors, "handler");
    handlers.check(handler.exec(), |errors, exec| {
        errors.check_has_items(exec.command(), "");
    });
    handlers.check(handler.http_get(), validate_http_get);
    handlers.check(handler.tcp_socket(), |errors, tcp| {
        validate_port_or_name(errors, tcp.port());
    });
    handlers
}

fn validate_http_get(errors: &mut Errors, get: Field<'_, HTTPGetAction>) {
    errors.check_not_empty(get.path());
    validate_port_or_name(errors, get.port());
    errors.check_one_of(get.scheme(), URIScheme::ALL);
    for name in get.http_headers().iter().map(|header| header.name().get()) {
        if name.is_empty() || !name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-') {
            let why = "a valid HTTP header must consist of alphanumeric characters or '-'";
            let why = names::regex_error(why, "[-A-Za-z0-9]+", &["X-Header-Name"]);
            errors.invalid_showing(get.http_headers(), name, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;
    use kontiki_json::Value;

    fn error_fields(p: Value) -> Vec<String> {
        error_paths(&errors_at("p", &p, validate_liveness_probe))
    }

    #[test]
    fn probes_need_exactly_one_handler() {
        assert_eq!(error_fields(json!({})), ["p"]);
        let get = json!({"path": "/", "port": "http", "scheme": "HTTP"});
        assert!(error_fields(json!({"httpGet": get})).is_empty());
        assert_eq!(
            error_fields(json!({"httpGet": get, "tcpSocket": {"port": 1}})),
            ["p.tcpSocket"]
        );
        assert_eq!(
            error_fields(json!({"tcpSocket": {"port": 0}})),
            ["p.tcpSocket.port"]
        );
        assert_eq!(error_fields(json!({"exec": {}})), ["p.exec.command"]);
    }

    #[test]
    fn liveness_probes_have_a_success_threshold_of_one() {
        assert_eq!(
            error_fields(json!({"tcpSocket": {"port": 1}, "successThreshold": 2})),
            ["p.successThreshold"]
        );
    }
}

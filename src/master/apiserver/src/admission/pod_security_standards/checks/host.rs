//! The Pod Security Standards checks for access to the node: host namespaces, host ports, the
//! `host` of probes and lifecycle handlers, and Windows host processes. No I/O.

use kontiki_model::Field;
use kontiki_model::core_v1::Container;

use super::{PodSecurityViolation, violation};
use crate::admission::pod_security_standards::pod::{
    PodMetadataAndSpec, SortedValues, noun_with_names, singular_or_plural, subject_with_use,
};

pub(super) fn namespaces(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let shared = [
        pod.spec.host_network(),
        pod.spec.host_pid(),
        pod.spec.host_ipc(),
    ];
    let shared = ["hostNetwork=true", "hostPID=true", "hostIPC=true"]
        .into_iter()
        .zip(shared);
    let shared = Vec::from_iter(shared.filter_map(|(text, field)| field.get().then_some(text)));
    (!shared.is_empty()).then(|| PodSecurityViolation {
        reason: "host namespaces",
        detail: shared.join(", "),
    })
}

pub(super) fn ports(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let mut used = std::collections::BTreeSet::<String>::new();
    let names = pod.container_names_where(|c| {
        let ports = c.ports().iter().map(|p| p.host_port().get());
        let ports: Vec<String> = ports.filter(|p| *p != 0).map(|p| p.to_string()).collect();
        let uses_some = !ports.is_empty();
        used.extend(ports);
        uses_some
    });
    let subject = subject_with_use("container", names)?;
    let noun = singular_or_plural("hostPort", used.len());
    let ports = Vec::from_iter(used).join(", ");
    violation("hostPort", format!("{subject} {noun} {ports}"))
}

/// Probes and lifecycle handlers run on the node, and could reach whatever it reaches.
pub(super) fn probes_and_lifecycle(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    fn hosts(c: Field<'_, Container>) -> impl Iterator<Item = &str> {
        let probes = [c.liveness_probe(), c.readiness_probe(), c.startup_probe()];
        let hooks = [c.lifecycle().post_start(), c.lifecycle().pre_stop()];
        let handlers = probes.into_iter().map(|probe| probe.cast()).chain(hooks);
        let hosts = handlers.flat_map(|h| [h.http_get().host().get(), h.tcp_socket().host().get()]);
        hosts.filter(|host| !host.is_empty())
    }
    let mut used = SortedValues::new();
    let mut names = pod.container_names_where(|c| {
        used.extend(hosts(c));
        hosts(c).next().is_some()
    });
    // Only this message sorts the container names.
    names.sort_unstable();
    names.dedup();
    let subject = subject_with_use("container", names)?;
    let used = noun_with_names("probe or lifecycle host", Vec::from_iter(used))?;
    violation("probe or lifecycle host", format!("{subject} {used}"))
}

pub(super) fn windows_process(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let violators = pod.violators(|context| context.windows_options().host_process().get())?;
    let detail =
        format!("{violators} must not set securityContext.windowsOptions.hostProcess=true");
    violation("hostProcess", detail)
}

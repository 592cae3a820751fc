//! Warnings for container ports of a pod that collide in number or name.

use std::collections::HashMap;

use kontiki_model::Field;
use kontiki_model::core_v1::{ContainerPort, PodSpec};

use crate::validation::warnings::Warn;

/// How many earlier definitions of the same port a port is compared with.
const COMPARED_MAX: usize = 16;

/// Describes the collision of two definitions of a container port, if there is one.
fn collision(
    port: Field<'_, ContainerPort>,
    other: Field<'_, ContainerPort>,
) -> Option<&'static str> {
    let numbers = [port, other].map(|port| port.host_port().get());
    let ips = [port, other].map(|port| port.host_ip().get());
    if numbers[0] == numbers[1] && ips[0] == ips[1] {
        Some("duplicate")
    } else if numbers.contains(&0) {
        Some("overlapping")
    } else {
        (numbers[0] == numbers[1] && ips.contains(&"")).then_some("dangerously ambiguous")
    }
}

pub(super) fn add_warnings(out: &mut Vec<String>, spec: Field<'_, PodSpec>) {
    let ports = || {
        spec.all_containers()
            .flat_map(|container| container.ports().iter())
    };
    let mut earlier_ports = HashMap::<_, Vec<_>>::new();
    for port in ports() {
        let number = port.container_port().get();
        let protocol = port.protocol().get();
        if !port.host_ip().is_empty() && port.host_port().get() == 0 {
            let shown = format!(
                "Name:{} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{}",
                port.name().get(),
                port.host_ip().get()
            );
            out.warn(port, format!("hostIP set without hostPort: {{{shown}}}"));
        }
        let others = earlier_ports.entry((number, protocol)).or_default();
        for other in others.iter() {
            if let Some(collision) = collision(port, *other) {
                out.warn(
                    port,
                    format!(
                        "{collision} port definition with {}",
                        other.error_path().as_str()
                    ),
                );
            }
        }
        if others.len() < COMPARED_MAX {
            others.push(port);
        }
    }
    let mut names = HashMap::<_, Field<'_, ContainerPort>>::new();
    for port in ports().filter(|port| !port.name().is_empty()) {
        let name = port.name().get();
        let Some(first) = names.get(name).map(Field::error_path) else {
            names.insert(name, port);
            continue;
        };
        let first = first.as_str();
        let effect = format!("services and probes that select ports by name will use {first}");
        out.warn(
            port,
            format!("duplicate port name {name:?} with {first}, {effect}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use kontiki_json::Value;
    use kontiki_model::core_v1::Pod;

    #[test]
    fn ports_collide_across_containers() {
        let port = |host: i64, ip: &str| json!({"containerPort": 80, "protocol": "TCP", "hostPort": host, "hostIP": ip});
        let warnings_of = |a: Value, b: Value| {
            let mut out = Vec::new();
            let spec = json!({"containers": [{"ports": [a]}, {"ports": [b]}]});
            add_warnings(&mut out, Pod::of(&json!({"spec": spec})).spec());
            out
        };
        let start = "spec.containers[1].ports[0]: ";
        let end = "port definition with spec.containers[0].ports[0]";
        assert_eq!(
            warnings_of(port(0, ""), port(0, "")),
            [format!("{start}duplicate {end}")]
        );
        assert_eq!(
            warnings_of(port(0, ""), port(8, "")),
            [format!("{start}overlapping {end}")]
        );
        assert_eq!(
            warnings_of(port(8, ""), port(8, "::1")),
            [format!("{start}dangerously ambiguous {end}")]
        );
        assert!(warnings_of(port(8, ""), port(9, "")).is_empty());
    }
}

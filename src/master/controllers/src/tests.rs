//! Tests of running controllers against `FakeApi`.

mod certificates;
mod cluster;
mod devices;
mod fixture;
mod jobs;
mod migrations;
mod policies;
mod service_lb;
mod services;
mod volumes;
mod workloads;

use super::*;

#[test]
fn controllers_are_enabled_as_upstream_does_it() {
    let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(enabled_controllers(&list("*")), Ok(controller_names()));
    assert_eq!(enabled_controllers(&list("")), Ok(vec![]));
    assert_eq!(
        enabled_controllers(&list("replicaset-controller")),
        Ok(vec!["replicaset-controller"])
    );
    assert!(
        !enabled_controllers(&list("*,-replicaset-controller"))
            .expect("valid")
            .contains(&"replicaset-controller")
    );
    assert!(
        enabled_controllers(&list("*,-nothing"))
            .expect_err("unknown")
            .to_string()
            .contains("unknown controller \"nothing\"")
    );
}

//! The modules take over the resources that those of earlier versions have created.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use kontiki_json::Value;
use xtask::process::{Run, command};

use super::{Modules, Providers};

/// The last commits with the modules of these versions.
const VERSION_0_1: &str = "de2cc55b";
const VERSION_0_2: &str = "34124078";

/// Applies the earlier module to a mock, and returns the resources that a plan of the present one
/// would delete. A mock replaces nothing, so these are the ones without a new address.
fn deleted_resources(commit: &str, name: &str, providers: Providers) -> Result<BTreeSet<String>> {
    let (modules, module) = (Modules::copy()?, format!("modules/{name}"));
    let archive = modules.path("earlier.tar");
    let mut git = command("git", &format!("archive {commit} terraform/modules -o"));
    (git.arg(&archive).current_dir(xtask::repository()).run())
        .context("the earlier modules are not in this clone: run `git fetch --unshallow`")?;
    (command("tar", "xf")
        .arg(&archive)
        .current_dir(modules.path(".")))
    .run()?;

    let file = modules.path(&module).join("tests/cluster.tftest.hcl");
    let tests = std::fs::read_to_string(&file)?;
    let (mocks_and_variables, _) = tests.split_once("\nrun ").context("a run")?;
    // The defaults of these have changed.
    let as_earlier = match commit {
        VERSION_0_1 => "public_addresses = true\npublic_api = true",
        _ => "public_api = true",
    };
    let runs = format!(
        r#"
run "earlier" {{
  state_key = "cluster"
  module {{ source = "../../terraform/{module}" }}
  variables {{
    image   = "first"
    release = null
  }}
}}
run "present" {{
  command   = plan
  state_key = "cluster"
  variables {{
    image   = "first"
    release = null
    {as_earlier}
  }}
}}
"#
    );
    std::fs::write(file, mocks_and_variables.to_owned() + &runs)?;
    modules.init(&module, providers)?;
    let lan = kontiki_vm::node_vm::Lan::new();
    let test = |arguments| (modules.terraform(&lan.namespace().path(), &module, arguments)).read();
    // The error of a failed test would have all states and schemas.
    let events = test("test -json -verbose").or_else(|_| test("test"))?;
    let plan = events
        .lines()
        .find(|line| line.contains(r#""type":"test_plan""#));
    let plan: Value = plan.context("a plan")?.parse()?;
    let changes = plan["test_plan"]["resource_changes"].as_array();
    let deleted = (changes.context("changes")?.iter())
        .filter(|change| change["change"]["actions"][0] == "delete")
        .filter_map(|change| Some(change["address"].as_str()?.split('[').next()?.to_owned()));
    Ok(deleted.collect())
}

fn assert_deletes_only(name: &str, providers: Providers, expected: &[&str]) -> Result<()> {
    assert_eq!(
        Vec::from_iter(deleted_resources(VERSION_0_1, name, providers)?),
        expected,
        "{name}"
    );
    Ok(())
}

#[test]
fn the_resources_of_0_1_are_moved_on_aws_and_google_cloud() -> Result<()> {
    // Clients of the API now pass the firewall of the load balancer.
    let replaced = [
        "aws_route_table.cluster",
        "aws_vpc_security_group_ingress_rule.clients",
    ];
    assert_deletes_only("aws", Providers::Conda, &replaced)?;
    assert_deletes_only("google", Providers::Conda, &[])
}

#[test]
fn the_resources_of_0_1_are_moved_on_hetzner_cloud_and_openstack() -> Result<()> {
    let replaced = ["hcloud_load_balancer_target.api"];
    assert_deletes_only("hetzner", Providers::Registry, &replaced)?;
    let replaced = [
        "openstack_lb_member_v2.api",
        "openstack_networking_secgroup_rule_v2.clients",
    ];
    assert_deletes_only("openstack", Providers::Registry, &replaced)
}

#[test]
fn a_state_of_0_2_is_planned_without_a_refusal_or_a_deletion() -> Result<()> {
    for (name, providers) in [
        ("aws", Providers::Conda),
        ("google", Providers::Conda),
        ("hetzner", Providers::Registry),
        ("libvirt", Providers::Registry),
        ("openstack", Providers::Registry),
        ("proxmox", Providers::Registry),
    ] {
        let deleted = deleted_resources(VERSION_0_2, name, providers)?;
        assert_eq!(deleted, BTreeSet::new(), "{name}");
    }
    Ok(())
}

//! The refusals of plans with terraform's commands that `terraform test` lacks.

use anyhow::Result;
use xtask::process::Run;

use super::{Modules, Providers};

const ROOT: &str = "cluster";
const GUARD: &str = r#"
module "fixed" {
  source  = "../modules/fixed"
  masters = var.masters
  workers = var.workers
  values  = {}
  ids     = { masters = terraform_data.master[*].id, workers = terraform_data.worker[*].id }
  now     = var.now
}
variable "now" {}
output "endpoint" {
  value = "api"
  precondition {
    condition     = length(module.fixed.refusals) == 0
    error_message = join(" ", module.fixed.refusals)
  }
}
"#;

#[test]
fn a_state_without_the_guard_gains_it_and_destroy_is_never_refused() -> Result<()> {
    let modules = Modules::copy()?;
    let dir = modules.path(ROOT);
    std::fs::create_dir(&dir)?;
    std::fs::write(dir.join("main.tf"), include_str!("refusals.tf"))?;
    let plans = std::cell::Cell::new(0);
    let run = |arguments: &str| {
        plans.set(plans.get() + 1);
        let mut terraform = modules.terraform("/proc/self/ns/net", ROOT, arguments);
        terraform.env("TF_VAR_now", plans.get().to_string()).read()
    };
    let refusal = |arguments| format!("{:#}", run(arguments).expect_err("a refusal"));
    run("apply -auto-approve")?;
    let earlier_state = std::fs::read(dir.join("terraform.tfstate"))?;
    std::fs::write(dir.join("guard.tf"), GUARD)?;
    modules.init(ROOT, Providers::Conda)?;
    run("apply -refresh-only -auto-approve")?;
    run("apply -auto-approve")?;
    run("plan -detailed-exitcode")?;

    let two_masters = "plan -replace=terraform_data.master[0] -replace=terraform_data.master[2]";
    assert!(refusal(two_masters).contains("keeps 1 of 3 masters"));
    assert!(refusal("plan -var workers=1").contains("deletes 1 of the nodes"));
    run("apply -auto-approve -replace=terraform_data.master[1]")?;
    run("plan -refresh-only -var workers=4")?;
    run("plan -destroy -var masters=5 -var workers=4")?;
    run("destroy -auto-approve -var masters=1 -var workers=1")?;
    assert_eq!(run("state list")?.trim(), "");
    run("destroy -auto-approve")?;

    std::fs::write(dir.join("terraform.tfstate"), earlier_state)?;
    run("destroy -auto-approve")?;
    assert_eq!(run("state list")?.trim(), "");
    Ok(())
}

//! Checks of a real cluster against programs and files that are not part of this repository.

#![allow(clippy::print_stdout, reason = "a scenario reports its progress")]

pub mod apicheck;
pub mod crdcheck;
pub mod csi_sidecars;
pub mod go_operator;
pub mod helm_addon;
pub mod volumes;

use std::time::Duration;

use anyhow::{Result, ensure};
use xtask::process::Run;

use crate::lab::TestLab;
use crate::wait;

/// The result of a JSONPath template for what `kubectl get` finds.
fn get(lab: &TestLab, objects: &str, template: &str) -> Result<String> {
    let mut get = lab.kubectl_command(&format!("get {objects} -o"));
    get.arg(format!("jsonpath={template}")).read()
}

/// Waits until `observe` returns exactly this text.
#[track_caller]
fn expect(deadline: Duration, expected: &str, observe: impl Fn() -> Result<String>) -> Result<()> {
    let at = std::panic::Location::caller();
    wait::until(&format!("{expected:?} at {at}"), deadline, || {
        let text = observe()?;
        ensure!(text == expected, "it is {text:?}");
        Ok(())
    })
}

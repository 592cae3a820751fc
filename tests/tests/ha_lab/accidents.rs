//! Routine edits and mistakes destroy nothing.

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;

use super::declared::refused;

#[test]
fn a_machine_is_not_removed_without_intent() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    let uid = |object: &str| admin.kubectl(&format!("get {object} -o jsonpath={{.metadata.uid}}"));
    admin.wait_for("get machine worker-1 -o yaml", "kontiki.dev/remove-machine")?;
    let (node, machine) = (uid("node/worker-1")?, uid("machine/worker-1")?);
    refused(
        admin.kubectl("delete machines --all --wait=false"),
        "kontiki.dev/remove=true",
    )?;

    // The garbage collector deletes an object whose owner is missing.
    let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": "gone", "uid": "1"});
    let patch = json!({"metadata": {"ownerReferences": [owner]}});
    admin.kubectl(&format!("patch machine worker-1 --type=merge -p {patch}"))?;
    admin.until("the machine registers again", || {
        ensure!(uid("machine/worker-1")? != machine);
        Ok(())
    })?;
    ensure!(uid("node/worker-1")? == node);
    ensure!(!admin.kubectl("get nodes")?.contains("SchedulingDisabled"));
    ensure!(!admin.kubectl("get revocations")?.contains("worker-1"));
    Ok(())
}

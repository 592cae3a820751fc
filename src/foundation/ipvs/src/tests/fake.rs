//! Runs the shared tests in `rules.rs` on the in-memory kernel; `in_vm.rs` runs
//! them on Linux.
//!
//! `Create`, `Update` and `Delete` commands are *strict*: they fail if the entry exists or is
//! missing. `Set` and `Remove` are idempotent.

use super::rules;

async fn fake_ipvs() -> crate::Ipvs {
    let kernel = crate::fake::Kernel::default();
    kernel.connect().await.expect("a kernel with IPVS")
}

#[tokio::test]
async fn strict_commands_fail_where_idempotent_ones_do_not() {
    rules::strict_commands_fail_where_idempotent_ones_do_not(&fake_ipvs().await).await;
}

#[tokio::test]
async fn entries_read_back_are_equal_to_those_written() {
    rules::entries_read_back_are_equal_to_those_written(&fake_ipvs().await).await;
}

#[tokio::test]
async fn an_update_changes_only_the_flags_in_its_mask() {
    rules::an_update_changes_only_the_flags_in_its_mask(&fake_ipvs().await).await;
}

#[tokio::test]
async fn an_error_names_operation_object_and_reason() {
    rules::an_error_names_operation_object_and_reason(&fake_ipvs().await).await;
}

#[tokio::test]
async fn a_batch_reports_failed_commands_and_executes_the_others() {
    rules::a_batch_reports_failed_commands_and_executes_the_others(&fake_ipvs().await).await;
}

#[tokio::test]
async fn zero_timeouts_are_unchanged() {
    rules::a_timeout_of_zero_keeps_the_current_value(&fake_ipvs().await).await;
}

//! Runs CPU-heavy work from async code without stalling the other tasks of the tokio runtime.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs a slow computation. On a multi-threaded runtime, another thread takes over this thread's other tasks in the meantime.
pub fn compute<T>(f: impl FnOnce() -> T) -> T {
    let runtime = Handle::try_current().map(|r| r.runtime_flavor());
    if matches!(runtime, Ok(RuntimeFlavor::MultiThread)) {
        tokio::task::block_in_place(f)
    } else {
        f()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_during_a_computation() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let other = tokio::spawn(async move { sender.send(()) });
        let received = tokio::spawn(async move {
            compute(|| receiver.recv_timeout(Duration::from_secs(30))).is_ok()
        });
        assert!(received.await.expect("no panic"));
        other.await.expect("no panic").expect("it is received");
    }

    #[tokio::test]
    async fn a_runtime_of_one_thread_computes_itself() {
        assert_eq!(compute(|| 1), 1);
    }
}

//! Runs file operations on tokio's blocking threads.

/// Starts `work` at once. The future returns its result, and passes its panic on to the caller.
///
/// Tokio cancels blocking tasks only while its runtime shuts down. The future then never
/// completes, and is dropped with its caller.
pub(crate) fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + Send {
    let task = tokio::task::spawn_blocking(work);
    async move {
        match task.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_task_that_a_shutdown_cancels_causes_no_panic() {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let handle = runtime.expect("a runtime").handle().clone();
        let _entered = handle.enter();
        assert_eq!(run(|| ()).now_or_never(), None);
    }
}

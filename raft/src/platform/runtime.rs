//! openraft's async runtime. It wraps tokio: time-outs are left to the store, and on a simulated
//! machine, tasks are aborted when the machine crashes and randomness comes from the seed.

use std::future::Future;
use std::time::Duration;

use futures::FutureExt;
use openraft::OptionalSend;
use openraft::impls::TokioRuntime;
use openraft::rt::AsyncRuntime;
use openraft::rt::deterministic_rng::DeterministicRng;

#[cfg(simulation)]
use super::ordered_watch::OrderedWatch;
use super::{simulated_host, spawn_on_host};
use crate::limits::ELECTION_TIMEOUT_LIMIT;

type Seeded = DeterministicRng<TokioRuntime>;

/// tokio on real machines, and a deterministic variant of it on simulated ones. Time-outs are
/// longer by `GRACE_SECONDS`.
#[derive(Debug)]
pub(crate) struct Runtime<const GRACE_SECONDS: u64 = { ELECTION_TIMEOUT_LIMIT.as_secs() }>(
    TokioRuntime,
);

impl<const GRACE_SECONDS: u64> AsyncRuntime for Runtime<GRACE_SECONDS> {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    // Wakes waiters in FIFO order; tokio's watch channel wakes them in random order.
    #[cfg(simulation)]
    type Watch = OrderedWatch;
    #[cfg(not(simulation))]
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match simulated_host() {
            Some(host) => spawn_on_host(&host, future),
            None => tokio::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        // openraft gives a heartbeat one interval and a vote less than two, however slow the
        // machines are. Each of these calls has its own time-out, which adapts.
        TokioRuntime::timeout(duration + Duration::from_secs(GRACE_SECONDS), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = simulated_host().map_or_else(rand::random, |host| host.random(0..=u64::MAX));
        // openraft uses another version of the `rand` crate, so openraft has to create the
        // generator.
        Seeded::scope(seed, async { Seeded::thread_rng() })
            .now_or_never()
            .expect("the future is ready at once")
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    async fn spawn_blocking<F, T>(work: F) -> Result<T, std::io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        super::spawn_blocking(work)
            .await
            .map_err(std::io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use openraft::rt::testing::Suite;

    use super::*;

    #[test]
    fn the_runtime_passes_openrafts_test_suite() {
        Suite::<Runtime<0>>::test_all();
    }
}

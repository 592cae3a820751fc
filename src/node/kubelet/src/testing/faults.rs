//! [`SeededFaults`]: makes the calls to a fake fail, hang, arrive late or lose their responses.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

/// The longest delay of a late call.
const DELAY_MS_MAX: u64 = 300;

/// What happens to a call.
enum CallFault {
    /// The call fails without an effect.
    Error,
    /// The call has its effect, and the caller gets an error.
    LostResponse,
    /// The call has its effect after a delay, even if the caller is gone by then.
    Delay(Duration),
    /// The caller gets a timeout at once, and the call has its effect after a delay.
    Timeout(Duration),
    /// The call has no effect, and does not return until the faults are switched off.
    Hang,
}

/// A source of faults. Clones share it. It is switched off at first.
#[derive(Clone)]
pub(crate) struct SeededFaults {
    random: Arc<Mutex<StdRng>>,
    /// The share of calls with a fault, from 0 to 1.
    rate: watch::Sender<f64>,
    delayed_calls: Arc<AtomicUsize>,
}

impl SeededFaults {
    pub(crate) fn new(seed: u64) -> SeededFaults {
        SeededFaults {
            random: Arc::new(Mutex::new(StdRng::seed_from_u64(seed))),
            rate: watch::Sender::new(0.0),
            delayed_calls: Arc::default(),
        }
    }

    /// Sets the share of calls with a fault. 0 also ends the calls that hang.
    pub(crate) fn set_rate(&self, rate: f64) {
        self.rate.send_replace(rate);
    }

    /// Whether the next call has a fault.
    pub(crate) fn should_inject_fault(&self) -> bool {
        let rate = *self.rate.borrow();
        self.random.lock().random_bool(rate)
    }

    /// Whether a delayed call has not yet run.
    pub(crate) fn has_delayed_calls(&self) -> bool {
        self.delayed_calls.load(Ordering::SeqCst) > 0
    }

    fn random_fault(&self) -> CallFault {
        let mut random = self.random.lock();
        let delay = Duration::from_millis(random.random_range(1..DELAY_MS_MAX));
        // Hangs are rare, because they stop the progress of a pod until the next restart of the
        // kubelet.
        match random.random_range(0..25) {
            0..6 => CallFault::Error,
            6..14 => CallFault::LostResponse,
            14..20 => CallFault::Delay(delay),
            20..24 => CallFault::Timeout(delay),
            _ => CallFault::Hang,
        }
    }

    /// Runs a call, with a fault or without.
    pub(crate) async fn apply<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        if !self.should_inject_fault() {
            return call.await;
        }
        let timeout = Status::deadline_exceeded("injected timeout");
        match self.random_fault() {
            CallFault::Error => Err(Status::internal("injected error")),
            CallFault::LostResponse => {
                drop(call.await);
                Err(Status::unavailable("injected loss of the response"))
            }
            CallFault::Delay(delay) => self
                .spawn_delayed(delay, call)
                .await
                .unwrap_or(Err(timeout)),
            CallFault::Timeout(delay) => {
                self.spawn_delayed(delay, call);
                Err(timeout)
            }
            CallFault::Hang => {
                let mut rate = self.rate.subscribe();
                let switched_off = rate.wait_for(|rate| *rate <= 0.0).await.map(drop);
                switched_off.expect("self has the sender");
                Err(timeout)
            }
        }
    }

    fn spawn_delayed<T: Send + 'static>(
        &self,
        delay: Duration,
        call: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        let late_calls = self.delayed_calls.clone();
        late_calls.fetch_add(1, Ordering::SeqCst);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let result = call.await;
            late_calls.fetch_sub(1, Ordering::SeqCst);
            result
        })
    }
}

/// A gRPC service whose calls all pass through [`SeededFaults`].
#[derive(Clone)]
pub(crate) struct FaultyService<S> {
    pub(crate) service: S,
    pub(crate) faults: SeededFaults,
}

impl<S> Service<http::Request<Body>> for FaultyService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let FaultyService {
            mut service,
            faults,
        } = self.clone();
        let respond = async move {
            // A late call needs its request after the connection has ended.
            let (parts, body) = request.into_parts();
            let body = Body::new(Full::new(body.collect().await?.to_bytes()));
            let request = http::Request::from_parts(parts, body);
            let call = async move {
                let Ok(response) = service.call(request).await;
                Ok(response)
            };
            faults.apply(call).await
        };
        Box::pin(async move { Ok(respond.await.unwrap_or_else(Status::into_http)) })
    }
}

//! Exports the spans of `tracing` to an OpenTelemetry collector, by OTLP over gRPC.
//!
//! Entry points: [`TraceExporter`] for the process, and [`request_span`] for its HTTP servers.
//!
//! Invariants: only Kontiki's own spans leave the process, and no log line. No work waits for the
//! collector: spans beyond the SDK's queue of 2,048 are dropped, and the log says so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderMap, Request, StatusCode};
use kontiki_base::logging::{self, BoxedLayer, clipped};
use opentelemetry::KeyValue;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Status, TracerProvider};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tokio::runtime::Runtime;
use tracing::{Level, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;

/// How long the end of the process waits for a collector to take the last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Spares requests the work that only an exporter needs.
static IS_EXPORTING: AtomicBool = AtomicBool::new(false);

/// The exporter cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// Its thread cannot be created.
    #[error("cannot start the thread that exports traces")]
    Thread(#[from] std::io::Error),
    /// The endpoint or a variable `OTEL_EXPORTER_OTLP_*` is not valid.
    #[error("cannot export traces")]
    Configuration(#[from] ExporterBuildError),
}

/// Sends spans in batches until it is dropped.
pub struct TraceExporter {
    provider: SdkTracerProvider,
    /// The connection has its own thread, because logging starts before the node's runtime.
    _runtime: Runtime,
}

impl TraceExporter {
    /// `endpoint` is the collector's `HOST:PORT`. A trace that a client has not decided on is
    /// exported at the rate per million.
    ///
    /// # Errors
    /// [`ExportError`]. A collector that does not answer is none.
    pub fn start(
        endpoint: &str,
        rate_per_million: u32,
        node_name: &str,
    ) -> Result<TraceExporter, ExportError> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("traces");
        let runtime = runtime.enable_all().build()?;
        let exporter = {
            let _context = runtime.enter();
            let exporter = SpanExporter::builder().with_tonic();
            exporter
                .with_endpoint(format!("http://{endpoint}"))
                .build()?
        };
        let resource = Resource::builder()
            .with_service_name("kontiki")
            .with_attribute(KeyValue::new("k8s.node.name", node_name.to_owned()));
        let rate = Sampler::TraceIdRatioBased(f64::from(rate_per_million) / 1e6);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(Sampler::ParentBased(Box::new(rate)))
            .with_resource(resource.build());
        Ok(TraceExporter {
            provider: provider.build(),
            _runtime: runtime,
        })
    }

    /// The layer for `logging::init_with`.
    pub fn layer(&self) -> BoxedLayer {
        layer(&self.provider)
    }
}

impl Drop for TraceExporter {
    fn drop(&mut self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "the last spans were not exported");
        }
    }
}

/// It also takes the spans of the level `debug`, which are the parts of a request.
fn layer(provider: &SdkTracerProvider) -> BoxedLayer {
    IS_EXPORTING.store(true, Ordering::Relaxed);
    tracing_opentelemetry::layer()
        .with_tracer(provider.tracer("kontiki"))
        .with_context_activation(false)
        .with_location(false)
        .with_threads(false)
        .with_filter(logging::own_spans(Level::DEBUG))
        .boxed()
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// The span of a request to a server. It continues the trace of a valid `traceparent`.
/// `path` is the part of the path that may be shown.
pub fn request_span<B>(request: &Request<B>, path: &str) -> Span {
    let method = clipped(request.method().as_str());
    let span = tracing::info_span!(parent: None, "request", method, path = clipped(path));
    if IS_EXPORTING.load(Ordering::Relaxed) {
        let parent = TraceContextPropagator::new().extract(&Headers(request.headers()));
        // It fails only for a span that has been entered, or without the layer.
        let _ = span.set_parent(parent);
    }
    span
}

/// Adds the status of the response to the exported span of a request.
pub fn record_status(span: &Span, status: StatusCode) {
    if IS_EXPORTING.load(Ordering::Relaxed) {
        span.set_attribute("http.response.status_code", i64::from(status.as_u16()));
        if status.is_server_error() {
            span.set_status(Status::error(""));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use opentelemetry_sdk::error::OTelSdkResult;
    use opentelemetry_sdk::trace::SpanData;
    use tracing_subscriber::prelude::*;

    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    const PARENT: &str = "00f067aa0ba902b7";

    #[derive(Debug)]
    struct Collector(Sender<SpanData>);

    impl opentelemetry_sdk::trace::SpanExporter for Collector {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            for span in batch {
                self.0.send(span).expect("the test receives");
            }
            Ok(())
        }
    }

    /// The spans of a request with this header, the innermost first.
    fn exported(traceparent: &str) -> Vec<SpanData> {
        let (sender, spans) = channel();
        let provider = SdkTracerProvider::builder().with_simple_exporter(Collector(sender));
        let provider = provider.build();
        let subscriber = tracing_subscriber::registry().with(layer(&provider));
        let request = Request::get("/healthz?token=secret").header("traceparent", traceparent);
        let request = request.body(()).expect("valid");
        tracing::subscriber::with_default(subscriber, || {
            let span = request_span(&request, request.uri().path());
            span.in_scope(|| {
                tracing::debug_span!("store").in_scope(|| tracing::error!("a secret"));
                drop(tracing::info_span!(target: "h2", "foreign"));
            });
            record_status(&span, StatusCode::BAD_GATEWAY);
        });
        spans.try_iter().collect()
    }

    #[test]
    fn a_request_continues_the_trace_of_its_client_and_exports_no_log_line() {
        let spans = exported(&format!("00-{TRACE}-{PARENT}-01"));
        let [store, request] = &spans[..] else {
            panic!("{spans:?}");
        };
        assert_eq!(request.span_context.trace_id().to_string(), TRACE);
        assert_eq!(request.parent_span_id.to_string(), PARENT);
        assert_eq!(store.parent_span_id, request.span_context.span_id());
        assert_eq!(request.status, Status::error(""));
        assert!(
            request
                .attributes
                .contains(&KeyValue::new("path", "/healthz"))
        );
        assert!(!format!("{spans:?}").contains("secret"));
    }

    #[test]
    fn a_client_can_decline_and_an_invalid_header_begins_a_trace() {
        assert!(exported(&format!("00-{TRACE}-{PARENT}-00")).is_empty());
        let spans = exported(&format!("00-{TRACE}-x-01"));
        assert_ne!(spans[1].span_context.trace_id().to_string(), TRACE);
    }
}

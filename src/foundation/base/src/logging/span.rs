//! [`LogSpan`]: names the object of some work in every line that this work logs.
//!
//! The spans of `tracing` format their fields when they begin, and a filter can turn them off.
//! These cost one allocation, and their fields are computed for the lines that are written.

use std::fmt::{self, Write};
use std::sync::Arc;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;

/// A longer value is cut, because clients choose some of them.
const VALUE_BYTES_MAX: usize = 512;

tokio::task_local! {
    static CURRENT: LogSpan;
}

type Fields = Vec<(&'static str, String)>;

/// A request, a reconciliation or another unit of work. Clones refer to the same span.
#[derive(Clone)]
pub struct LogSpan(Arc<SpanData<dyn Fn() -> Fields + Send + Sync>>);

struct SpanData<F: ?Sized> {
    name: &'static str,
    parent: Option<LogSpan>,
    fields: F,
}

impl LogSpan {
    /// A span within the current one. `fields` is called for each line, and must not log. It
    /// returns no secrets, queries or bodies. Fields with an empty value are left out.
    pub fn new(
        name: &'static str,
        fields: impl Fn() -> Vec<(&'static str, String)> + Send + Sync + 'static,
    ) -> LogSpan {
        LogSpan(Arc::new(SpanData {
            name,
            parent: LogSpan::current(),
            fields,
        }))
    }

    fn current() -> Option<LogSpan> {
        CURRENT.try_with(LogSpan::clone).ok()
    }

    /// Runs a future in this span. The tasks that it spawns are outside of it.
    pub fn instrument<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// Lets the future of a new task stay in the current span, if there is one.
    pub fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
        LogSpan::new("", Vec::new).instrument(future)
    }

    /// Runs a function in this span.
    pub fn in_scope<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, work)
    }

    /// The names and fields of the spans that have any, from the outermost to this one.
    fn with_parents(&self) -> Vec<(&'static str, Fields)> {
        let parent = self.0.parent.as_ref();
        let mut spans = parent.map(LogSpan::with_parents).unwrap_or_default();
        let mut fields = (self.0.fields)();
        fields.retain(|(_, value)| !value.is_empty());
        for (_, value) in &mut fields {
            value.truncate(value.floor_char_boundary(VALUE_BYTES_MAX));
        }
        if !fields.is_empty() {
            spans.push((self.0.name, fields));
        }
        spans
    }
}

/// Adds the current spans to the lines of a formatter: as further fields in text, and as the list
/// `spans` in JSON.
pub(super) struct WithSpans<E>(pub(super) E, pub(super) LogFormat);

impl<S, N, E> FormatEvent<S, N> for WithSpans<E>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    E: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let WithSpans(formatter, format) = self;
        let Some(span) = LogSpan::current() else {
            return formatter.format_event(context, out, event);
        };
        let mut line = String::new();
        formatter.format_event(context, Writer::new(&mut line), event)?;
        line.truncate(line.trim_end().len());
        let spans = span.with_parents();
        match format {
            LogFormat::Text => {
                for (name, value) in spans.into_iter().flat_map(|(_, fields)| fields) {
                    write!(line, " {name}={value:?}")?;
                }
            }
            LogFormat::Json => {
                let objects = spans.into_iter().map(|(name, fields)| {
                    let fields = fields.into_iter().chain([("name", name.to_owned())]);
                    serde_json::Value::from_iter(fields)
                });
                let list = serde_json::Value::from_iter(objects);
                let _closing_brace = line.pop();
                write!(line, ",\"spans\":{list}}}")?;
            }
        }
        writeln!(out, "{line}")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::logging;

    /// What a subscriber with the level `warn` writes while the work runs.
    fn logged(format: LogFormat, work: impl Future<Output = ()>) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let builder = tracing_subscriber::fmt()
            .with_env_filter(logging::parse_filter("warn").expect("valid"))
            .with_writer(file.reopen().expect("it exists"))
            .with_ansi(false);
        let subscriber: tracing::Dispatch = match format {
            LogFormat::Text => builder.map_event_format(|e| WithSpans(e, format)).into(),
            LogFormat::Json => builder
                .json()
                .map_event_format(|e| WithSpans(e, format))
                .into(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.expect("a runtime");
        tracing::dispatcher::with_default(&subscriber, || runtime.block_on(work));
        let text = std::fs::read_to_string(file.path()).expect("it exists");
        text.lines().map(str::to_owned).collect()
    }

    fn pod(name: &'static str) -> LogSpan {
        LogSpan::new("sync", move || {
            vec![("pod", name.into()), ("uid", String::new())]
        })
    }

    #[test]
    fn interleaved_work_keeps_its_own_span() {
        let work = |name| {
            pod(name).instrument(async {
                tokio::task::yield_now().await;
                tracing::warn!(attempt = 1, "failed");
            })
        };
        let lines = logged(LogFormat::Text, async {
            tokio::join!(biased; work("a"), work("b\n"));
            tracing::warn!("outside");
        });
        let ends = [r#"attempt=1 pod="a""#, r#"attempt=1 pod="b\n""#, "outside"];
        assert_eq!(lines.len(), ends.len(), "{lines:?}");
        for (line, end) in lines.iter().zip(ends) {
            assert!(line.ends_with(end), "{line}");
        }
    }

    #[test]
    fn json_lists_nested_spans_also_in_a_task_that_inherits_them() {
        let lines = logged(
            LogFormat::Json,
            pod("a\"").instrument(async {
                let task = tokio::spawn(LogSpan::inherit(async {
                    let request = LogSpan::new("request", || vec![("method", "GET".into())]);
                    request.in_scope(|| tracing::warn!("failed"));
                }));
                task.await.expect("no panic");
            }),
        );
        let line: serde_json::Value = serde_json::from_str(&lines[0]).expect("JSON");
        assert_eq!(line["fields"]["message"], "failed");
        let spans = json!([{"name": "sync", "pod": "a\""}, {"name": "request", "method": "GET"}]);
        assert_eq!(line["spans"], spans);
    }

    #[test]
    fn fields_are_not_computed_for_a_line_that_is_filtered_out() {
        let span = LogSpan::new("request", || unreachable!("nothing is logged"));
        let work = span.instrument(async { tracing::info!("served") });
        assert!(logged(LogFormat::Text, work).is_empty());
    }
}

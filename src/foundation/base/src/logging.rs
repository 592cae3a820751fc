//! Structured logging to standard error. The last lines also stay in memory.
//!
//! A line ends with the fields of the `info` spans of Kontiki that it is logged in, whatever the
//! filter says about these. A span has no secret, query or body, and its text is [`clipped`].

use std::collections::VecDeque;
use std::io::Write;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::{FilterExt, filter_fn};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::Filter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

/// A longer value of a span is cut, because clients choose some of them.
const VALUE_BYTES_MAX: usize = 512;
const RECENT_BYTES_MAX: usize = 256 << 10;

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// A consumer of events or spans.
pub type BoxedLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Text as the value of a span's field. Empty text is left out.
pub fn clipped(text: &str) -> Option<&str> {
    (!text.is_empty()).then(|| &text[..text.floor_char_boundary(VALUE_BYTES_MAX)])
}

/// Lets the spans of Kontiki through, down to a level, and no event.
pub fn own_spans(level: Level) -> impl Filter<Registry> + Send + Sync {
    let is_own = move |site: &Metadata<'_>| {
        site.is_span() && *site.level() <= level && site.target().starts_with("kontiki")
    };
    filter_fn(is_own).with_max_level_hint(level)
}

/// The end of what this process has logged.
pub fn recent() -> String {
    String::from_utf8_lossy(RECENT.lock().make_contiguous()).into_owned()
}

struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        {
            let (mut recent, kept) = (RECENT.lock(), &line[..line.len().min(RECENT_BYTES_MAX)]);
            let excess = (recent.len() + kept.len()).saturating_sub(RECENT_BYTES_MAX);
            recent.drain(..excess);
            recent.extend(kept);
        }
        std::io::stderr().write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One readable line.
    Text,
    /// One JSON object on each line.
    Json,
}

/// The log filter is invalid.
#[derive(Debug, thiserror::Error)]
#[error(
    "log level {filter:?} is not valid; use error, warn, info, debug, trace, or per target as in info,kontiki_raft=debug"
)]
pub struct FilterError {
    filter: String,
    #[source]
    source: Option<tracing_subscriber::filter::ParseError>,
}

/// Checks a filter for [`init`].
///
/// # Errors
/// It cannot be parsed.
pub fn check_level(filter: &str) -> Result<(), FilterError> {
    parse_filter(filter).map(drop)
}

fn parse_filter(filter: &str) -> Result<EnvFilter, FilterError> {
    let refuse = |source| FilterError {
        filter: filter.to_owned(),
        source,
    };
    // EnvFilter would read an unknown level as a target, and log nothing else.
    let is_level = |word: &str| {
        !word.is_empty() && word.parse::<tracing::level_filters::LevelFilter>().is_ok()
    };
    if filter
        .split(',')
        .any(|part| !part.contains('=') && !is_level(part.trim()))
    {
        return Err(refuse(None));
    }
    // Users copy the value of a span from a line, where it has quotes.
    EnvFilter::builder()
        .parse(filter.replace('"', ""))
        .map_err(|e| refuse(Some(e)))
}

/// Starts logging. A second call in the same process has no effect.
///
/// # Errors
/// The filter cannot be parsed.
pub fn init(filter: &str, format: LogFormat) -> Result<(), FilterError> {
    init_with(filter, format, None)
}

/// Like [`init`], with a further layer that has its own filter.
///
/// # Errors
/// The filter cannot be parsed.
pub fn init_with(
    filter: &str,
    format: LogFormat,
    other: Option<BoxedLayer>,
) -> Result<(), FilterError> {
    let (filter, handle) = reload::Layer::new(parse_filter(filter)?);
    let mut layer = lines(filter, format, BoxMakeWriter::new(|| LogWriter));
    if let Some(other) = other {
        layer = layer.and_then(other).boxed();
    }
    let installed = tracing_subscriber::registry().with(layer).try_init();
    // A process can install only one subscriber. Tests start several nodes in one process.
    if installed.is_ok() {
        FILTER.get_or_init(|| handle);
    }
    Ok(())
}

fn lines(
    filter: impl Filter<Registry> + Send + Sync + 'static,
    format: LogFormat,
    writer: BoxMakeWriter,
) -> BoxedLayer {
    let filter = filter.or(own_spans(Level::INFO));
    let lines = tracing_subscriber::fmt::layer().with_writer(writer);
    match format {
        LogFormat::Text => lines.with_ansi(false).compact().with_filter(filter).boxed(),
        LogFormat::Json => {
            let lines = lines.json().with_current_span(false);
            lines.with_filter(filter).boxed()
        }
    }
}

/// Replaces the filter of [`init`] while the process runs.
///
/// # Errors
/// The filter cannot be parsed.
pub fn set_level(filter: &str) -> Result<(), FilterError> {
    let parsed = parse_filter(filter)?;
    if let Some(handle) = FILTER.get() {
        handle
            .reload(parsed)
            .expect("the subscriber lives as long as the process");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tracing::{Instrument, Span, debug_span, info_span};

    use super::*;

    /// What is written while the work runs.
    fn logged(filter: &str, format: LogFormat, work: impl Future<Output = ()>) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let writer = BoxMakeWriter::new(file.reopen().expect("it exists"));
        let layer = lines(parse_filter(filter).expect("valid"), format, writer);
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.expect("a runtime");
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, || runtime.block_on(work));
        let text = std::fs::read_to_string(file.path()).expect("it exists");
        text.lines().map(str::to_owned).collect()
    }

    fn pod(name: &str) -> Span {
        info_span!("sync", pod = clipped(name), uid = clipped(""))
    }

    #[test]
    fn interleaved_work_keeps_its_own_span() {
        let work = |name| {
            let fail = async {
                tokio::task::yield_now().await;
                tracing::warn!(attempt = 1, "failed");
            };
            fail.instrument(pod(name))
        };
        let lines = logged("warn", LogFormat::Text, async {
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
        let lines = logged("warn", LogFormat::Json, async {
            let task = async {
                info_span!("request", method = "GET").in_scope(|| tracing::warn!("failed"));
            };
            let task = pod("a\"").in_scope(|| tokio::spawn(task.in_current_span()));
            task.await.expect("no panic");
        });
        let line: serde_json::Value = serde_json::from_str(&lines[0]).expect("JSON");
        assert_eq!(line["fields"]["message"], "failed");
        let spans = json!([{"name": "sync", "pod": "a\""}, {"name": "request", "method": "GET"}]);
        assert_eq!(line["spans"], spans);
    }

    #[test]
    fn fields_are_not_computed_for_what_is_filtered_out() {
        let unused = || -> &str { unreachable!("nothing listens") };
        let lines = logged("warn", LogFormat::Text, async {
            let span = debug_span!("admission", plugin = unused());
            span.in_scope(|| tracing::info!(path = unused(), "served"));
        });
        assert!(lines.is_empty());
    }

    #[test]
    fn a_filter_can_select_a_span() {
        let lines = logged(r#"warn,[sync{pod="a"}]=debug"#, LogFormat::Text, async {
            pod("a").in_scope(|| tracing::debug!("planned"));
            pod("b").in_scope(|| tracing::debug!("planned"));
        });
        assert!(matches!(&lines[..], [line] if line.ends_with(r#"pod="a""#)));
    }

    #[test]
    fn a_long_value_is_cut_between_characters() {
        let text = "€".repeat(VALUE_BYTES_MAX);
        assert_eq!(clipped(&text).map(str::len), Some(510));
    }

    #[test]
    fn an_invalid_filter_is_refused_with_the_valid_levels() {
        for filter in ["kontiki=loud", "loud", "info,loud", ""] {
            let e = init(filter, LogFormat::Text).expect_err("not a level");
            assert!(e.to_string().contains("use error, warn, info"), "{e}");
        }
    }
}

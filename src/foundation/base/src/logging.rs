//! Structured logging to standard error. The last lines also stay in memory.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, reload};

pub use span::LogSpan;
use span::WithSpans;

mod span;

const RECENT_BYTES_MAX: usize = 256 << 10;

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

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
    EnvFilter::builder()
        .parse(filter)
        .map_err(|e| refuse(Some(e)))
}

/// Starts logging. A second call in the same process has no effect.
///
/// # Errors
/// The filter cannot be parsed.
pub fn init(filter: &str, format: LogFormat) -> Result<(), FilterError> {
    let (filter, handle) = reload::Layer::new(parse_filter(filter)?);
    let registry = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer().with_writer(BoxMakeWriter::new(|| LogWriter));
    let installed = match format {
        LogFormat::Text => registry
            .with(
                lines
                    .with_ansi(false)
                    .map_event_format(|e| WithSpans(e, format)),
            )
            .try_init(),
        LogFormat::Json => registry
            .with(lines.json().map_event_format(|e| WithSpans(e, format)))
            .try_init(),
    };
    // A process can install only one subscriber. Tests start several nodes in one process.
    if installed.is_ok() {
        FILTER.get_or_init(|| handle);
    }
    Ok(())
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
    use super::*;

    #[test]
    fn an_invalid_filter_is_refused_with_the_valid_levels() {
        for filter in ["kontiki=loud", "loud", "info,loud", ""] {
            let e = init(filter, LogFormat::Text).expect_err("not a level");
            assert!(e.to_string().contains("use error, warn, info"), "{e}");
        }
    }
}

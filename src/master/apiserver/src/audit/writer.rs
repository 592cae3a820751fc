//! The task that writes audit events to the log file. Requests only push events into a bounded
//! queue, so a slow or full disk drops events but never blocks or fails requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use kontiki_base::CancellationToken;
use kontiki_cost::Mutex;
use tokio::sync::mpsc;

use super::AuditMetrics;
use super::event::AuditEvent;
use super::log_file::LogFile;

/// The maximum number of queued events (upstream's `--audit-log-batch-buffer-size`).
const QUEUE_EVENTS_MAX: usize = 10_000;
/// The maximum size of the queued events, including their objects.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The maximum number of events in one write.
const BATCH_EVENTS_MAX: usize = 256;
/// During shutdown, the log is closed after this time without an event.
const SHUTDOWN_IDLE_TIME_MAX: Duration = Duration::from_millis(100);
/// The maximum time spent writing events during shutdown.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// The events that wait to be written.
pub(super) struct EventQueue {
    events: mpsc::Sender<AuditEvent>,
    log: Arc<Log>,
}

/// Writes the events of a queue.
pub(super) struct EventWriter {
    events: mpsc::Receiver<AuditEvent>,
    log: Arc<Log>,
}

struct Log {
    file: Mutex<LogFile>,
    metrics: AuditMetrics,
    /// The size of the queued events.
    queued_bytes: AtomicUsize,
    /// Whether events are being dropped, so that this is logged once only.
    is_dropping: AtomicBool,
}

/// A queue with its writer.
pub(super) fn queue(file: LogFile, metrics: AuditMetrics) -> (EventQueue, EventWriter) {
    let (sender, events) = mpsc::channel(QUEUE_EVENTS_MAX);
    let log = Arc::new(Log {
        file: Mutex::new(file),
        metrics,
        queued_bytes: AtomicUsize::new(0),
        is_dropping: AtomicBool::new(false),
    });
    let queue = EventQueue {
        events: sender,
        log: log.clone(),
    };
    (queue, EventWriter { events, log })
}

impl EventQueue {
    /// Adds an event. It is dropped and counted if the queue is full.
    pub(super) fn push(&self, mut event: AuditEvent) {
        // An event with a large list would never fit into the queue, and its request would leave no
        // trace.
        event.omit_large_objects();
        let log = &self.log;
        log.metrics.events.inc();
        let event_bytes = event.estimated_bytes();
        let queued_bytes = log.queued_bytes.fetch_add(event_bytes, Ordering::Relaxed);
        if queued_bytes + event_bytes > QUEUE_BYTES_MAX || self.events.try_send(event).is_err() {
            log.queued_bytes.fetch_sub(event_bytes, Ordering::Relaxed);
            log.record_dropped_events("buffered", 1, "the queue of the audit log is full");
        }
    }
}

impl Log {
    /// `plugin` is the metric's label, with upstream's names of audit backends: `buffered` for the
    /// queue, `log` for the file.
    fn record_dropped_events(&self, plugin: &'static str, count: u64, error: &str) {
        self.metrics.count_dropped_events(plugin, count);
        if !self.is_dropping.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                error,
                "events of the audit log are dropped; apiserver_audit_error_total counts them"
            );
        }
    }

    fn write(&self, batch: Vec<AuditEvent>) {
        let count = batch.len() as u64;
        let mut lines = Vec::new();
        for event in batch {
            event.encode(&mut lines);
        }
        match self.file.lock().append(&lines, Timestamp::now()) {
            Ok(()) => {
                if self.is_dropping.swap(false, Ordering::Relaxed) {
                    tracing::info!("events are written to the audit log again");
                }
            }
            Err(e) => self.record_dropped_events("log", count, &e.to_string()),
        }
    }
}

impl EventWriter {
    /// Writes events until the server has stopped.
    pub(super) async fn run(mut self, token: CancellationToken) {
        let mut batch = Vec::new();
        loop {
            let received = tokio::select! {
                count = self.events.recv_many(&mut batch, BATCH_EVENTS_MAX) => count,
                () = token.cancelled() => 0,
            };
            if received == 0 {
                // Either the server is stopping, or all senders have been dropped.
                token.cancelled().await;
                break;
            }
            self.write(std::mem::take(&mut batch)).await;
        }
        // Requests that the shutdown terminates still produce events.
        let drain = async {
            loop {
                let next = self.events.recv_many(&mut batch, BATCH_EVENTS_MAX);
                match tokio::time::timeout(SHUTDOWN_IDLE_TIME_MAX, next).await {
                    Ok(1..) => self.write(std::mem::take(&mut batch)).await,
                    Ok(0) | Err(_) => return,
                }
            }
        };
        drop(tokio::time::timeout(STOP_TIME_MAX, drain).await);
    }

    /// Encodes and writes events outside of the async runtime.
    async fn write(&self, batch: Vec<AuditEvent>) {
        if batch.is_empty() {
            return;
        }
        let (count, log) = (batch.len() as u64, self.log.clone());
        let batch_bytes: usize = batch.iter().map(AuditEvent::estimated_bytes).sum();
        let written = tokio::task::spawn_blocking(move || log.write(batch)).await;
        self.log
            .queued_bytes
            .fetch_sub(batch_bytes, Ordering::Relaxed);
        if let Err(e) = written {
            self.log.record_dropped_events("log", count, &e.to_string());
        }
    }
}

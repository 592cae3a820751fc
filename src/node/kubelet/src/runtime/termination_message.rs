//! Reads the termination messages of exited containers from their message files, or from the end of
//! their logs.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use crate::config::KubeletConfig;
use crate::pod::view::Pod;
use crate::runtime::logs;
use crate::runtime::runtime_status::{ContainerState, PodRuntimeStatus};

/// The directory of the message files in the pod's directory.
pub const DIR_NAME: &str = "containers";
/// The maximum number of bytes read from a message file.
const MESSAGE_BYTES_MAX: u64 = 4096;
/// The maximum bytes and lines of a log that are used instead of a message.
const LOG_BYTES_MAX: u64 = 2048;
const LOG_LINES_MAX: usize = 80;

/// Adds the messages of newly exited containers to `messages`, by container id.
pub fn read(
    pod: &Pod,
    observed: &PodRuntimeStatus,
    messages: &mut HashMap<String, String>,
    config: &KubeletConfig,
) {
    messages.retain(|id, _| observed.containers.iter().any(|c| c.id == *id));
    for container in &observed.containers {
        if container.state != ContainerState::Exited || messages.contains_key(&container.id) {
            continue;
        }
        let mut text = container
            .termination_message_file
            .as_deref()
            .map_or_default(|f| tail(open_message(Path::new(f)), MESSAGE_BYTES_MAX));
        if text.is_empty() && container.falls_back_to_logs_on_error && container.exit_code != 0 {
            let log = if container.log_path.is_empty() {
                logs::pod_log_dir(&config.settings.pod_logs_dir, &pod.metadata)
                    .join(logs::container_log_path(&container.name, container.attempt))
            } else {
                Path::new(&container.log_path).to_owned()
            };
            text = end_of_log(&tail(logs::LogFiles::open(&log), LOG_BYTES_MAX * 2));
        }
        messages.insert(
            container.id.clone(),
            String::from_utf8_lossy(&text).into_owned(),
        );
    }
}

/// A pod can mount a FIFO or a device of one of its volumes at the path of the message. Opening it
/// could block forever.
fn open_message(path: &Path) -> io::Result<File> {
    path.is_file().ok_or(io::ErrorKind::NotFound)?;
    File::open(path)
}

fn tail(file: io::Result<impl Read + Seek>, bytes_max: u64) -> Vec<u8> {
    let read = || -> io::Result<Vec<u8>> {
        let mut f = file?;
        let len = f.seek(SeekFrom::End(0))?;
        f.seek(SeekFrom::Start(len.saturating_sub(bytes_max)))?;
        let mut out = Vec::new();
        f.take(bytes_max).read_to_end(&mut out)?;
        Ok(out)
    };
    read().unwrap_or_default()
}

/// The last output of a container, within the limits, from the end of its log file.
fn end_of_log(file: &[u8]) -> Vec<u8> {
    let lines: Vec<_> = file
        .split(|b| *b == b'\n')
        .filter_map(logs::parse)
        .collect();
    let mut out = Vec::new();
    for l in &lines[lines.len().saturating_sub(LOG_LINES_MAX)..] {
        out.extend_from_slice(l.text);
        // The last line can lack its newline.
        out.extend(l.ends_line.then_some(b'\n'));
    }
    let bytes_max = usize::try_from(LOG_BYTES_MAX).unwrap_or(usize::MAX);
    out.split_off(out.len().saturating_sub(bytes_max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::runtime_status::ContainerStatus;

    #[test]
    fn the_message_is_the_file_or_after_a_failure_the_end_of_the_log() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, log) = (dir.path().join("m"), dir.path().join("l"));
        std::fs::write(&file, "bye").expect("written");
        std::fs::write(
            &log,
            "2026-01-01T00:00:00Z stdout F one\n2026-01-01T00:00:01Z stderr P two words\n",
        )
        .expect("written");
        let path = |p: &Path| p.to_string_lossy().into_owned();
        let container = |id: &str, file: Option<String>| ContainerStatus {
            id: id.into(),
            state: ContainerState::Exited,
            exit_code: 1,
            termination_message_file: file,
            falls_back_to_logs_on_error: true,
            log_path: path(&log),
            ..ContainerStatus::default()
        };
        let observed = PodRuntimeStatus {
            sandboxes: vec![],
            containers: vec![container("a", Some(path(&file))), container("b", None)],
        };
        let mut messages = HashMap::new();
        read(
            &Pod::default(),
            &observed,
            &mut messages,
            &crate::testing::config(),
        );
        assert_eq!(
            (messages["a"].as_str(), messages["b"].as_str()),
            ("bye", "one\ntwo words")
        );
    }

    #[test]
    fn a_device_is_not_read() {
        assert!(tail(open_message(Path::new("/dev/zero")), MESSAGE_BYTES_MAX).is_empty());
    }
}

//! Which files of a machine a support bundle has, and what it keeps of each.

use kontiki_json::Value;
use kontiki_schema::yaml;

use super::fields;
use super::texts::{BEFORE_OUTPUT, LEFT_OUT, MESSAGE_BYTES_MAX, Vocabulary, is_name};
use crate::report::printable;

const OPTIONS_BYTES_MAX: usize = 64 << 10;
/// The end of the time, and the level.
const RECORD_STARTS: [&str; 5] = ["Z ERROR ", "Z  WARN ", "Z  INFO ", "Z DEBUG ", "Z TRACE "];

/// `None` for a file that is not listed here or is malformed.
pub(super) fn filter(file: &str, text: &str, vocabulary: &Vocabulary) -> Option<String> {
    Some(match file {
        "kontiki.log" | "kontiki-file.log" | "journal.log" => log(text, vocabulary),
        "kernel.log" => text
            .lines()
            .map(|line| kernel_line(line, vocabulary) + "\n")
            .collect(),
        "metrics.txt" | "kubelet-metrics.txt" => text
            .lines()
            .map(|line| metric(line, vocabulary) + "\n")
            .collect(),
        "addresses.txt" | "routes.txt" | "disks.txt" => {
            text.lines().map(|line| printable(line) + "\n").collect()
        }
        "options.yaml" if text.len() <= OPTIONS_BYTES_MAX => {
            yaml::encode(&fields::filter(yaml::parse_1_2(text).ok()?, vocabulary))
        }
        _ => return None,
    })
}

/// Keeps the time since the boot, as in `[  12.345678]`.
fn kernel_line(line: &str, vocabulary: &Vocabulary) -> String {
    let is_time = |text: &str| {
        text.chars()
            .all(|c| c.is_ascii_digit() || "[<>. ".contains(c))
    };
    match line.split_once(']').filter(|(time, _)| is_time(time)) {
        Some((time, message)) => format!("{time}]{}", vocabulary.filter(message)),
        None => vocabulary.filter(line),
    }
}

fn metric(line: &str, vocabulary: &Vocabulary) -> String {
    let parts = line
        .split_once('{')
        .and_then(|(name, rest)| Some((name, rest.rsplit_once('}')?)));
    let Some((name, (labels, value))) = parts else {
        return printable(line);
    };
    let labels = labels
        .split("\",")
        .map(|label| match label.split_once('=') {
            Some(("le", _)) => label.to_owned(),
            // The names of labels are the program's, like those of metrics.
            Some((name, value)) if is_name(name) && vocabulary.filter(name) != name => {
                format!("{name}={}", vocabulary.filter(value))
            }
            _ => vocabulary.filter(label),
        });
    printable(&format!(
        "{name}{{{}}}{value}",
        Vec::from_iter(labels).join("\",")
    ))
}

fn log(text: &str, vocabulary: &Vocabulary) -> String {
    let mut kept = String::new();
    // The output of a container can have several lines, and a log can begin among them.
    let mut is_in_output = true;
    for line in text.lines() {
        let start = line
            .find("{\"timestamp\"")
            .filter(|_| line.len() <= MESSAGE_BYTES_MAX);
        let record = start.and_then(|start| serde_json::from_str::<Value>(&line[start..]).ok());
        let is_text_record = RECORD_STARTS.iter().any(|start| line.contains(start));
        if let Some(record) = record.filter(|_| !is_text_record) {
            is_in_output = false;
            kept.push_str(&fields::filter(record, vocabulary).to_string());
        } else if is_text_record || !is_in_output || line.contains("kontiki: ") {
            is_in_output = BEFORE_OUTPUT.is_match(line);
            kept.push_str(&vocabulary.filter(line));
        } else if !line.is_empty() {
            kept.push_str(LEFT_OUT);
        }
        kept.push('\n');
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_files_and_no_lines_of_a_hook_are_in_a_bundle() {
        let vocabulary = Vocabulary::default();
        assert_eq!(filter("../kontiki.log", "", &vocabulary), None);
        let start = "2027-01-03T04:19:02Z  WARN";
        let lines =
            |text: &str| format!("{start} PreStopHook failed: {text}\n{text}\n{start} no leader\n");
        assert_eq!(log(&lines("word"), &vocabulary), lines(LEFT_OUT));
    }

    #[test]
    fn a_metric_keeps_the_names_of_its_labels() {
        let line = |value| format!("m{{xq7zk=\"deviceclasses\",node_xq=\"{value}\"}} 1");
        assert_eq!(
            metric(&line("xq7zk"), &Vocabulary::default()),
            line(LEFT_OUT)
        );
    }

    #[test]
    fn a_line_of_the_kernel_keeps_its_time() {
        let kept = filter(
            "kernel.log",
            "[ 1234.567890] the xq7zk",
            &Vocabulary::default(),
        );
        assert_eq!(kept, Some(format!("[ 1234.567890] the {LEFT_OUT}\n")));
    }
}

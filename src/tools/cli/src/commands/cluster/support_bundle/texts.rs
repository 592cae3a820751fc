//! What a support bundle keeps of a message. Errors quote other programs in any place, so a word
//! stays only if it is public, or a name that the bundle has anyway.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use regex::Regex;

use crate::report::printable;

pub(super) const LEFT_OUT: &str = "(left out)";
/// The rest of a longer message is left out.
pub(super) const MESSAGE_BYTES_MAX: usize = 8 << 10;
const PUBLIC_WORDS: &str = include_str!("public_words.txt");
const ERRNO_MAX: i32 = 133;
/// Enough for ports, codes and counts.
const DIGITS_MAX: usize = 5;
/// The fields of log lines whose values are names or numbers.
const LOG_FIELDS: &str = "pod= namespace= node= machine= member= master= peer= container= \
    sandbox= volume= uid= digest= version= revision= term= pid= bytes= free_bytes= size= took=";

/// What follows comes from a container, and is left out even if its words are public. The match
/// includes the kubelet's own results of probes.
pub(super) static BEFORE_OUTPUT: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = concat!(
        r"(?:probe (?:failed|warning)|unknown state|Hook failed|(?:^|[^:_a-z])exec):",
        r"(?: HTTP probe failed with statuscode: [0-9]{3}$",
        r"| dial tcp [0-9a-f.:]+ [A-Za-z ]+\(os error [0-9]+\)$",
        r"| command timed out after [0-9]+ s$",
        r"| no response within [0-9]+ s \(context deadline exceeded\)$)?",
    );
    Regex::new(pattern).expect("the pattern is valid")
});

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
}

/// Whether the text has the form of a name, an image, a path or a quantity, and not of a URL.
pub(super) fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./:+*%~".contains(c);
    !text.contains("://")
        && text
            .split("@sha256:")
            .all(|part| part.chars().all(is_allowed))
}

/// The host and the port in what follows `://`; `None` if a password could be taken for them.
fn host_of(url: &str) -> Option<&str> {
    let (authority, rest) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
    let host = authority
        .rsplit('@')
        .next()?
        .trim_end_matches(['"', '\\', ')', ',', ';', ':']);
    let (name, port) = host.split_once(':').unwrap_or((host, "0"));
    let is_host =
        (is_name(name) && port.parse::<u16>().is_ok()) || host.parse::<SocketAddr>().is_ok();
    (is_host && !rest.contains('@')).then_some(host)
}

/// The words that messages may have, in lower case.
pub(super) struct Vocabulary(HashSet<String>);

impl Default for Vocabulary {
    /// The listed words, and those of the errors of Linux.
    fn default() -> Vocabulary {
        let mut vocabulary = Vocabulary(HashSet::new());
        for line in PUBLIC_WORDS.lines().filter(|line| !line.starts_with('#')) {
            vocabulary.add(line);
        }
        for code in 1..=ERRNO_MAX {
            vocabulary.add(&std::io::Error::from_raw_os_error(code).to_string());
        }
        vocabulary
    }
}

impl Vocabulary {
    pub(super) fn add(&mut self, name: &str) {
        self.0.extend(words(name).map(str::to_lowercase));
    }

    fn allows(&self, term: &str) -> bool {
        let is_known = |word: &str| {
            let unit = word.trim_start_matches(|c: char| c.is_ascii_digit());
            let is_number = word.len() - unit.len() <= DIGITS_MAX
                && ["", "s", "ms", "µs", "m", "h", "Ki", "Mi", "Gi"].contains(&unit);
            is_number || self.0.contains(&word.to_lowercase())
        };
        let bare = term.trim_end_matches(['.', ':']);
        // Groups of digits, as in the number of a card, add up to a long number.
        let is_long_number = |word: &&str| word.len() > 3 && word.parse::<u32>().is_ok();
        let groups = words(term).filter(|word| is_long_number(word) && !self.0.contains(*word));
        words(term).all(is_known) && groups.count() <= 2
            || bare.parse::<jiff::Timestamp>().is_ok()
            || bare.parse::<IpAddr>().is_ok()
            || bare.parse::<ipnet::IpNet>().is_ok()
    }

    /// A term such as `a-b/c` stays or goes as a whole, so that no part of a token remains.
    fn filter_terms(&self, text: &str) -> String {
        let is_delimiter = |c: char| "\"'`=,;()[]{}\\".contains(c);
        let mut kept = String::new();
        // In `password=secret`, the value says more than its words.
        let mut is_after_secret_key = false;
        for part in text.split_inclusive(is_delimiter) {
            let term = part.trim_end_matches(is_delimiter);
            let is_kept = term.is_empty() || self.allows(term) && !is_after_secret_key;
            is_after_secret_key |=
                (!is_kept || ["pass", "token"].contains(&term)) && part.ends_with('=');
            kept.push_str(if is_kept { term } else { LEFT_OUT });
            kept.push_str(&part[term.len()..]);
        }
        kept
    }

    /// `part` has no spaces.
    fn filter_part(&self, part: &str) -> String {
        if let Some((scheme, url)) = part.split_once("://") {
            // The version of a runtime has this form.
            if ["containerd", "cri-o"].contains(&scheme) && is_name(url) {
                return part.to_owned();
            }
            let scheme = self.filter_terms(scheme);
            return match host_of(url) {
                Some(host) if host == url => format!("{scheme}://{host}"),
                Some(host) => format!("{scheme}://{host}/{LEFT_OUT}"),
                None => format!("{scheme}://{LEFT_OUT}"),
            };
        }
        let mut values = LOG_FIELDS
            .split(' ')
            .filter_map(|field| part.strip_prefix(field));
        match part.contains('=') && values.any(|value| is_name(value.trim_matches('"'))) {
            true => part.to_owned(),
            false => self.filter_terms(part),
        }
    }

    /// The message in one line, with [`LEFT_OUT`] in place of all that is not known to be safe.
    pub(super) fn filter(&self, message: &str) -> String {
        let end = BEFORE_OUTPUT
            .find(message)
            .map_or(message.len(), |found| found.end());
        let kept = match end <= MESSAGE_BYTES_MAX {
            true => &message[..end],
            // In half of a URL, the user looks like the host.
            false => message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
                .trim_end_matches(|c: char| c != ' '),
        };
        let mut parts = Vec::from_iter(
            printable(kept)
                .split(' ')
                .map(|part| self.filter_part(part)),
        );
        if kept.len() < message.len() {
            parts.push(LEFT_OUT.to_owned());
        }
        parts.dedup_by(|a, b| a == b && a.as_str() == LEFT_OUT);
        parts.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_messages_stay_whole() {
        let mut vocabulary = Vocabulary::default();
        vocabulary.add("shop-x2k7q");
        for message in [
            "2027-01-03T04:19:02.123456Z  INFO kontiki::master: the API is ready revision=12345678",
            "secret \"shop-x2k7q\" not found",
            "Readiness probe failed: HTTP probe failed with statuscode: 503",
            "Liveness probe failed: dial tcp 10.0.0.1:81: Connection refused (os error 111)",
            "containerd://1.6.20~ds1",
            "no answer from https://[fd00::1]:6443",
        ] {
            assert_eq!(vocabulary.filter(message), message);
        }
    }

    #[test]
    fn common_passwords_and_users_are_left_out() {
        let vocabulary = Vocabulary::default();
        let common = "password Passw0rd admin root guest test changeme letmein welcome qwerty \
                      postgres mysql redis example dragon login ubuntu";
        for word in common.split(' ') {
            assert_eq!(vocabulary.filter(word), LEFT_OUT, "{word}");
        }
    }

    #[test]
    fn output_urls_and_unknown_words_are_left_out() {
        let vocabulary = Vocabulary::default();
        for (message, kept) in [
            (
                "Error: PostStartHook failed: the\nword",
                "Error: PostStartHook failed: ",
            ),
            ("Startup probe failed: word", "Startup probe failed: "),
            ("get https://a:b@host/word?word", "get https://host/"),
            ("https://a:1/b@host", "https://"),
            ("denied: the-xq7zk/word", "denied: "),
            ("pin=12345678", "pin="),
            ("token=secret", "token="),
            ("1234-5678-9012-3456", ""),
            ("password=secret", "(left out)="),
        ] {
            assert_eq!(vocabulary.filter(message), format!("{kept}{LEFT_OUT}"));
        }
    }
}

//! Decides whether a snippet of a controller's configuration leaves all requests to the backend.
//! Only what is known to do so is harmless, and a snippet that cannot be read is not.

use super::key::fits;

/// The directives of nginx that set headers, or tune buffers, timeouts, logs and compression.
const NGINX_DIRECTIVES: &str = "access_log add_header add_trailer brotli* charset* \
    chunked_transfer_encoding client_body_* client_header_* client_max_body_size default_type \
    error_log etag expires grpc_buffer_size grpc_connect_timeout grpc_hide_header \
    grpc_read_timeout grpc_send_timeout grpc_set_header grpc_socket_keepalive gzip* http2_* \
    ignore_invalid_headers keepalive_* large_client_header_buffers limit_conn* limit_rate* \
    limit_req* log_not_found more_clear_headers more_clear_input_headers more_set_headers \
    more_set_input_headers port_in_redirect proxy_buffer* proxy_busy_buffers_size proxy_cache* \
    proxy_connect_timeout proxy_cookie_* proxy_headers_hash_* proxy_hide_header \
    proxy_http_version proxy_ignore_* proxy_intercept_errors proxy_max_temp_file_size \
    proxy_next_upstream* proxy_no_cache proxy_pass_header proxy_read_timeout proxy_redirect \
    proxy_request_buffering proxy_send_timeout proxy_set_header proxy_socket_keepalive \
    real_ip_* send_timeout sendfile server_tokens set_real_ip_from sub_filter* tcp_* \
    underscores_in_headers";

/// The keywords of HAProxy that tune connections, checks and logs, or only name a condition.
const HAPROXY_KEYWORDS: &str = "acl balance capture compression cookie default-server fullconn \
    hash-type http-check http-reuse log option retries retry-on stick stick-table timeout";
/// The actions of HAProxy's rules that pass a request on.
const HAPROXY_ACTIONS: &str =
    "add-header capture del-header replace-header replace-value set-header set-var* track-sc*";

/// The filters of Skipper that set headers, or tune timeouts, rates, logs and compression.
const SKIPPER_FILTERS: &str = "appendRequestHeader appendResponseHeader copyRequestHeader \
    copyResponseHeader dropRequestHeader dropResponseHeader modRequestHeader modResponseHeader \
    setRequestHeader setResponseHeader responseCookie compress corsOrigin disableAccessLog \
    enableAccessLog flowId preserveHost tracing* xforward* *Breaker *Ratelimit ratelimit *Timeout \
    fifo lifo";

/// A statement of nginx, by what ends it.
enum Statement {
    Directive(Vec<String>),
    BlockStart(Vec<String>),
    BlockEnd,
}

/// Splits a snippet as nginx does; `None` if a statement does not end.
fn nginx_statements(snippet: &str) -> Option<Vec<Statement>> {
    let mut statements = Vec::new();
    let mut words: Vec<String> = Vec::new();
    let mut rest = snippet.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            ';' | '{' => {
                let words = std::mem::take(&mut words);
                statements.push(match first {
                    ';' => Statement::Directive(words),
                    _ => Statement::BlockStart(words),
                });
                1
            }
            '}' if words.is_empty() => {
                statements.push(Statement::BlockEnd);
                1
            }
            '}' => return None,
            '"' | '\'' => {
                let length = unescaped_position(&rest[1..], |_, c| c == first)?;
                words.push(rest[1..=length].to_owned());
                length + 2
            }
            _ => {
                let ends =
                    |before, c: char| c.is_whitespace() || c == ';' || (c == '{' && before != '$');
                let length = unescaped_position(rest, ends)?;
                words.push(rest[..length].to_owned());
                length
            }
        };
        rest = rest[length..].trim_start();
    }
    words.is_empty().then_some(statements)
}

/// The words of each directive of a snippet; `None` if it has a block, or cannot be read.
pub(crate) fn nginx_directives(snippet: &str) -> Option<Vec<Vec<String>>> {
    let directive = |statement| match statement {
        Statement::Directive(words) => Some(words),
        Statement::BlockStart(_) | Statement::BlockEnd => None,
    };
    nginx_statements(snippet)?
        .into_iter()
        .map(directive)
        .collect()
}

/// The position of the first character without a backslash that `ends` accepts, given the one
/// before it.
fn unescaped_position(text: &str, ends: impl Fn(char, char) -> bool) -> Option<usize> {
    let mut characters = text.char_indices();
    let mut before = ' ';
    while let Some((position, c)) = characters.next() {
        if c == '\\' {
            characters.next();
        } else if ends(before, c) {
            return Some(position);
        }
        before = c;
    }
    None
}

/// Whether a backend may take this header of a request for the client's identity. A client
/// could then send the value that the snippet would have replaced.
fn names_identity(header: &str) -> bool {
    let name = header
        .split(':')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    fits(
        &name,
        "*-user *-username *-user-id *-email *-groups *-role *-roles x-auth-* x-webauth-* *-client-cert *-client-dn *-client-verify",
    )
}

pub(super) fn is_harmless_nginx(snippet: &str) -> bool {
    let Some(statements) = nginx_statements(snippet) else {
        return false;
    };
    // nginx does not nest `if`, and a `location` takes its paths from the backend.
    let mut is_for_preflights = false;
    statements.iter().all(|statement| match statement {
        Statement::BlockStart(words) => {
            let condition = words.concat().replace(['(', ')'], "");
            is_for_preflights = condition == "if$request_method=OPTIONS";
            words.first().is_some_and(|name| fits(name, "if if(*"))
        }
        Statement::BlockEnd => {
            is_for_preflights = false;
            true
        }
        Statement::Directive(words) => match Vec::from_iter(words.iter().map(String::as_str))[..] {
            ["allow", "all"] | ["auth_basic" | "auth_request" | "modsecurity", "off"] => true,
            ["return", "200" | "204", ..] => is_for_preflights,
            // Adds the slash to the path of a directory.
            ["rewrite", _, "$1/", "redirect" | "permanent"] => true,
            // ingress-nginx selects the backend by these variables.
            ["set", variable, ..] => !variable.starts_with("$proxy_"),
            ["proxy_set_header" | "grpc_set_header", header, _] => !names_identity(header),
            [
                "more_clear_input_headers" | "more_set_input_headers",
                ref headers @ ..,
            ] => !headers.iter().any(|header| names_identity(header)),
            [name, ..] => fits(name, NGINX_DIRECTIVES),
            [] => true,
        },
    })
}

/// Whether ModSecurity only logs what its rules find.
pub(super) fn is_passive_modsecurity(snippet: &str) -> bool {
    let snippet = snippet.to_ascii_lowercase();
    let mut lines = snippet.lines().map(str::trim).rev();
    // A later `Include`, or a rule, may switch the engine on again.
    let last = lines.find(|line| fits(line, "secruleengine* include*"));
    let mode = last.and_then(|line| line.strip_prefix("secruleengine"));
    mode.is_some_and(|mode| fits(mode.trim(), "off detectiononly"))
        && !snippet.contains("ruleengine=on")
}

pub(super) fn is_harmless_haproxy(snippet: &str) -> bool {
    snippet.lines().all(|line| {
        let mut words = line.split_whitespace();
        match words.next() {
            None => true,
            Some("http-request" | "http-response" | "http-after-response") => {
                words.next().is_some_and(|a| fits(a, HAPROXY_ACTIONS))
                    && !(line.trim_start().starts_with("http-request")
                        && words.next().is_some_and(names_identity))
            }
            Some(keyword) => keyword.starts_with('#') || fits(keyword, HAPROXY_KEYWORDS),
        }
    })
}

/// Reads a chain such as `compress() -> setRequestHeader("a", "b")`.
pub(super) fn is_harmless_skipper(filters: &str) -> bool {
    let mut rest = filters;
    loop {
        let Some((name, arguments)) = rest.split_once('(') else {
            return false;
        };
        let name = name.trim();
        if !name.chars().all(char::is_alphanumeric) || !fits(name, SKIPPER_FILTERS) {
            return false;
        }
        match after_arguments(arguments).map(str::trim) {
            Some("") => return true,
            Some(after) if after.starts_with("->") => rest = &after[2..],
            _ => return false,
        }
    }
}

/// The text after the parenthesis that closes a list of arguments.
fn after_arguments(mut text: &str) -> Option<&str> {
    loop {
        let position = text.find([')', '"', '`', '/'])?;
        let (mark, after) = text[position..].split_at(1);
        if mark == ")" {
            return Some(after);
        }
        text = &after[unescaped_position(after, |_, c| mark.starts_with(c))? + 1..];
    }
}

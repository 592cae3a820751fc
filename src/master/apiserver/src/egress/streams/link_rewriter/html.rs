//! Rewrites the links of an HTML page chunk by chunk, for the `proxy` subresources. Tags without
//! such a link and all text stay the same.

use std::sync::Arc;

use kontiki_cost::Mutex;
use lol_html::send::{Element, Settings};
use lol_html::{AsciiCompatibleEncoding, MemorySettings, OutputSink, bail_out, element};

use crate::egress::streams::link_rewriter::LinkRewriter;

/// For an incomplete tag and the open elements. Beyond it, a new parser takes over.
const PARSER_BYTES_MAX: usize = 1 << 20;
/// So few bytes cannot open enough elements for a new parser to reach its limit.
const PIECE_BYTES: usize = 8 << 10;
/// The attributes that hold a URL, by their elements.
const URL_ATTRIBUTES: [(&str, &[&str]); 28] = [
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["formaction", "src", "usemap"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("menuitem", &["icon"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("track", &["src"]),
    ("use", &["href"]),
    ("video", &["poster", "src"]),
    ("image", &["href"]),
];

type Parser = lol_html::send::HtmlRewriter<'static, SharedOutput>;

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// Where the bytes begin that a parser at its limit has passed on unparsed.
    unparsed_from: usize,
}

#[derive(Clone, Default)]
struct SharedOutput(Arc<Mutex<Output>>);

impl OutputSink for SharedOutput {
    fn handle_chunk(&mut self, chunk: &[u8]) {
        self.0.lock().bytes.extend_from_slice(chunk);
    }
}

/// The state between two chunks of a page.
pub(in crate::egress::streams) struct HtmlRewriter {
    links: LinkRewriter,
    /// The mutex only makes the body `Sync`.
    parser: Mutex<Option<Parser>>,
    output: SharedOutput,
}

fn parser(links: LinkRewriter, output: &SharedOutput) -> Parser {
    let rewrite = element!("*", move |element: &mut Element<'_, '_>| {
        let tag = element.tag_name();
        let urls = URL_ATTRIBUTES.iter().find(|(name, _)| *name == tag);
        for name in urls.into_iter().flat_map(|(_, names)| *names) {
            let link = element.get_attribute(name);
            if let Some(proxied) = link.and_then(|link| links.rewrite_link(&link)) {
                element.set_attribute(name, &proxied)?;
            }
        }
        Ok(())
    });
    let marked = output.clone();
    let mark = bail_out!(move |_, _| {
        let mut output = marked.0.lock();
        output.unparsed_from = output.bytes.len();
    });
    let memory = MemorySettings::new()
        .with_max_allowed_memory_usage(PARSER_BYTES_MAX)
        .with_graceful_bail_out_on_memory_limit_exceeded(true);
    // It has a character for each byte, so a link keeps its bytes in any encoding of the page.
    let encoding = AsciiCompatibleEncoding::new(encoding_rs::WINDOWS_1252);
    let settings = Settings::new_send()
        .append_element_content_handler(rewrite)
        .with_encoding(encoding.expect("it extends ASCII"))
        .with_memory_settings(memory)
        .with_strict(false)
        .append_bail_out_handler(mark);
    Parser::new(settings, output.clone())
}

impl HtmlRewriter {
    pub(in crate::egress::streams) fn new(links: LinkRewriter) -> HtmlRewriter {
        HtmlRewriter {
            links,
            parser: Mutex::new(None),
            output: SharedOutput::default(),
        }
    }

    /// Adds a chunk, and writes the bytes that need no further input.
    pub(in crate::egress::streams) fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        for piece in chunk.chunks(PIECE_BYTES) {
            let mut unparsed = self.parse(piece);
            // The parser had too many open elements: pages may omit the end tags of list items and
            // cells. Otherwise a tag is too long, and stays as it is.
            if (1..PARSER_BYTES_MAX / 2).contains(&unparsed.len()) {
                unparsed = self.parse(&unparsed);
            }
            out.append(&mut self.output.0.lock().bytes);
            out.append(&mut unparsed);
        }
    }

    /// Returns the bytes that the parser has left at its limit.
    fn parse(&mut self, bytes: &[u8]) -> Vec<u8> {
        let current = self.parser.get_mut();
        let parser = current.get_or_insert_with(|| parser(self.links.clone(), &self.output));
        if parser.write(bytes).is_ok() {
            return Vec::new();
        }
        *current = None;
        let output = &mut *self.output.0.lock();
        output.bytes.split_off(output.unparsed_from)
    }

    /// Writes the remaining bytes.
    pub(in crate::egress::streams) fn finish(&mut self, out: &mut Vec<u8>) {
        if let Some(parser) = self.parser.get_mut().take() {
            // After an error it has written them too.
            let _ = parser.end();
        }
        out.append(&mut self.output.0.lock().bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = concat!(
        "<!DOCTYPE html><html><!-- <a href=\"/no\"> --><head><title><a href=/no></title>",
        "<LINK rel=x HREF='/css?a=1&amp;b=>' ><script src=\"/js\">if (a<b) '<a href=\"/no\">'</script>",
        "<style>a</style></head><body><a title = \"a>b\" href = /x>1 < 2</a><a href=y disabled>é</a>",
        "<p href=\"/no\"><img src=\"/i\" longdesc=\"/l\"/><br/><!--><a href=\"/z\">"
    );
    const REWRITTEN: &str = concat!(
        "<!DOCTYPE html><html><!-- <a href=\"/no\"> --><head><title><a href=/no></title>",
        "<LINK rel=x HREF=\"/p/css?a=1&amp;b=>\"><script src=\"/p/js\">if (a<b) '<a href=\"/no\">'</script>",
        "<style>a</style></head><body><a title = \"a>b\" href=\"/p/x\">1 < 2</a><a href=y disabled>é</a>",
        "<p href=\"/no\"><img src=\"/p/i\" longdesc=\"/p/l\" /><br/><!--><a href=\"/p/z\">"
    );

    fn rewrite_in_chunks(page: &[u8], chunk_bytes: usize) -> Vec<u8> {
        let (mut html, mut out) = (
            HtmlRewriter::new(LinkRewriter::with_prefix("/p")),
            Vec::new(),
        );
        page.chunks(chunk_bytes)
            .for_each(|c| html.push(c, &mut out));
        html.finish(&mut out);
        out
    }

    #[test]
    fn links_are_rewritten_with_any_chunk_size() {
        for piece in 1..=PAGE.len() {
            let out = rewrite_in_chunks(PAGE.as_bytes(), piece);
            assert_eq!(
                String::from_utf8_lossy(&out),
                REWRITTEN,
                "in chunks of {piece} bytes"
            );
        }
    }

    #[test]
    fn links_are_rewritten_after_many_open_elements_and_after_a_long_tag() {
        let long_tag = format!("<img alt=\"{}\">", "x".repeat(3 * PARSER_BYTES_MAX / 2));
        let page = "<li><a href=\"/x\">l</a>".repeat(20_000) + &long_tag + "<a href=\"/x\">";
        for chunk_bytes in [1000, page.len()] {
            let rewritten = rewrite_in_chunks(page.as_bytes(), chunk_bytes);
            assert!(rewritten == page.replace("/x", "/p/x").as_bytes());
        }
    }

    #[test]
    fn a_link_keeps_its_bytes_in_any_encoding() {
        let page = b"<a href=\"/\xe9\x81\xc3\xa9\">";
        let rewritten = b"<a href=\"/p/\xe9\x81\xc3\xa9\">";
        assert_eq!(rewrite_in_chunks(page, 3), rewritten);
    }

    #[test]
    fn malformed_html_is_passed_through_unchanged() {
        for malformed in [
            &b"<"[..],
            b"<a",
            b"<a href=",
            b"<a href=\"/x",
            b"<a =/x>",
            b"<a href=\xff>",
            b"<!-",
            b"<>",
        ] {
            assert_eq!(rewrite_in_chunks(malformed, 3), malformed, "{malformed:?}");
        }
        let endless = [b"<a x=\"", &vec![b'x'; 2 * PARSER_BYTES_MAX][..]].concat();
        assert_eq!(rewrite_in_chunks(&endless, 4096), endless);
    }
}

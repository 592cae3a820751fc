//! Rewrites the links of an HTML page chunk by chunk, for the `proxy` subresources. Tags without
//! such a link and all text stay the same.

use std::sync::Arc;

use kontiki_cost::Mutex;
use lol_html::send::{Element, Settings};
use lol_html::{AsciiCompatibleEncoding, MemorySettings, OutputSink, element};

use crate::egress::streams::link_rewriter::LinkRewriter;

/// For an incomplete tag and the open elements. Beyond it, the rest of a page is passed through.
const PARSER_BYTES_MAX: usize = 1 << 20;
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

#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl OutputSink for Output {
    fn handle_chunk(&mut self, chunk: &[u8]) {
        self.0.lock().extend_from_slice(chunk);
    }
}

/// The state between two chunks of a page.
pub(in crate::egress::streams) struct HtmlRewriter {
    /// `None` once it has reached its limit. The mutex only makes the body `Sync`.
    parser: Mutex<Option<lol_html::send::HtmlRewriter<'static, Output>>>,
    output: Output,
}

impl HtmlRewriter {
    pub(in crate::egress::streams) fn new(links: LinkRewriter) -> HtmlRewriter {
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
        let memory = MemorySettings::new()
            .with_max_allowed_memory_usage(PARSER_BYTES_MAX)
            .with_graceful_bail_out_on_memory_limit_exceeded(true);
        // It has a character for each byte, so a link keeps its bytes in any encoding of the page.
        let encoding = AsciiCompatibleEncoding::new(encoding_rs::WINDOWS_1252);
        let settings = Settings::new_send()
            .append_element_content_handler(rewrite)
            .with_encoding(encoding.expect("it extends ASCII"))
            .with_memory_settings(memory)
            .with_strict(false);
        let output = Output::default();
        let parser = lol_html::send::HtmlRewriter::new(settings, output.clone());
        HtmlRewriter {
            parser: Mutex::new(Some(parser)),
            output,
        }
    }

    /// Adds a chunk, and writes the bytes that need no further input.
    pub(in crate::egress::streams) fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        let parser = self.parser.get_mut();
        match parser.as_mut().map(|parser| parser.write(chunk)) {
            Some(Ok(())) => {}
            // It has written what it had not parsed.
            Some(Err(_)) => *parser = None,
            None => out.extend_from_slice(chunk),
        }
        out.append(&mut self.output.0.lock());
    }

    /// Writes the remaining bytes.
    pub(in crate::egress::streams) fn finish(&mut self, out: &mut Vec<u8>) {
        if let Some(parser) = self.parser.get_mut().take() {
            // After an error it has written them too.
            let _ = parser.end();
        }
        out.append(&mut self.output.0.lock());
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

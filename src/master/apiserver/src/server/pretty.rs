//! The parameter `pretty`: indents JSON while it is sent, as Go's `json.Indent` does.

use bytes::{Buf, Bytes};

use crate::engine::request::RequestQuery;
use crate::server::list_body::FRAME_BYTES;

const INDENT_BYTES: usize = 2;

/// Whether the parameter is true for Go's `strconv.ParseBool`.
pub(super) fn is_requested(query: &RequestQuery) -> bool {
    matches!(
        query.get("pretty"),
        "1" | "t" | "T" | "true" | "True" | "TRUE"
    )
}

/// Where in a document the last byte was.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Position {
    #[default]
    OutsideOfString,
    /// After `{` or `[`. An empty object or list stays on its line.
    AfterOpening,
    InString,
    AfterBackslash,
}

/// Indents a JSON document that arrives in arbitrary pieces.
#[derive(Default)]
pub(super) struct JsonIndenter {
    depth: usize,
    position: Position,
}

impl JsonIndenter {
    /// Consumes as much of `input` as fills a frame. The output of a deeply nested document is a
    /// multiple of its size.
    pub(super) fn next_frame(&mut self, input: &mut Bytes) -> Bytes {
        let mut out = Vec::new();
        while out.len() < FRAME_BYTES && input.has_remaining() {
            self.put(input.get_u8(), &mut out);
        }
        out.into()
    }

    fn put(&mut self, byte: u8, out: &mut Vec<u8>) {
        self.position = match (self.position, byte) {
            (Position::InString, b'"') => Position::OutsideOfString,
            (Position::InString, b'\\') => Position::AfterBackslash,
            (Position::InString | Position::AfterBackslash, _) => Position::InString,
            _ if byte.is_ascii_whitespace() => return,
            _ => return self.put_outside_of_string(byte, out),
        };
        out.push(byte);
    }

    fn put_outside_of_string(&mut self, byte: u8, out: &mut Vec<u8>) {
        let is_closing = matches!(byte, b'}' | b']');
        self.depth = self.depth.saturating_sub(usize::from(is_closing));
        if is_closing != (self.position == Position::AfterOpening) {
            self.begin_line(out);
        }
        out.push(byte);
        self.position = Position::OutsideOfString;
        match byte {
            b'{' | b'[' => {
                self.depth += 1;
                self.position = Position::AfterOpening;
            }
            b'"' => self.position = Position::InString,
            b',' => self.begin_line(out),
            b':' => out.push(b' '),
            _ => {}
        }
    }

    fn begin_line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.resize(out.len() + self.depth * INDENT_BYTES, b' ');
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_document_can_be_split_anywhere() {
        let value = json!({"a": [], "b": [{}, [1, null], "\\"], "c\"": {"d": " {,: ü"}});
        let text = Bytes::from(format!("{value}\n"));
        for at in 0..text.len() {
            let mut indenter = JsonIndenter::default();
            let pieces = [text.slice(..at), text.slice(at..)];
            let frames = pieces.map(|mut piece| indenter.next_frame(&mut piece));
            assert_eq!(frames.concat(), format!("{value:#}").as_bytes());
        }
    }

    #[test]
    fn deep_nesting_does_not_make_a_frame_large() {
        let mut input = Bytes::from("[".repeat(1000));
        let frame = JsonIndenter::default().next_frame(&mut input);
        assert!(frame.len() < 2 * FRAME_BYTES && !input.is_empty());
    }
}

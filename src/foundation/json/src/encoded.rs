//! [`EncodedObject`]: an object in a JSON text, and the [`Tokens`] of its own fields.
//!
//! One pass over the text finds where each object ends, so that nested objects are skipped without
//! being read again.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Number;

/// The most levels of objects and lists, as in `serde_json`. It bounds the recursion over a tree.
const DEPTH_MAX: usize = 127;

/// Why a text cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// It is not a single object whose strings and brackets are all closed.
    Unbalanced,
    /// It nests more than 127 objects and lists.
    TooDeep,
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Malformed::Unbalanced => "the text is not a complete JSON object",
            Malformed::TooDeep => "the text nests too deeply",
        })
    }
}

impl std::error::Error for Malformed {}

/// The place of an object in its text.
#[derive(Clone, Copy, Default)]
struct Span {
    /// The offsets of its opening brace, and after its closing one.
    start: u32,
    end: u32,
    /// The number of the first object that starts after its end.
    following: u32,
    /// Its levels of objects and lists, including itself.
    depth: u32,
}

struct Document {
    text: Bytes,
    /// The objects, in the order in which they start.
    objects: Vec<Span>,
}

/// An object in a text. It keeps the whole text in memory.
pub(crate) struct EncodedObject {
    document: Arc<Document>,
    number: usize,
}

impl EncodedObject {
    /// The object that a whole text is.
    pub(crate) fn root(text: Bytes) -> Result<EncodedObject, Malformed> {
        let objects = find_objects(&text)?;
        Ok(EncodedObject {
            document: Arc::new(Document { text, objects }),
            number: 0,
        })
    }

    fn span(&self) -> Span {
        self.document.objects[self.number]
    }

    pub(crate) fn text(&self) -> &[u8] {
        let span = self.span();
        &self.document.text[span.start as usize..span.end as usize]
    }

    pub(crate) fn depth(&self) -> usize {
        self.span().depth as usize
    }

    pub(crate) fn tokens(&self) -> Tokens<'_> {
        let span = self.span();
        Tokens {
            document: &self.document,
            text: &self.document.text[..span.end as usize - 1],
            position: span.start as usize + 1,
            next_object: self.number + 1,
        }
    }
}

/// The offset after the string whose content starts at `from`, and whether it has escapes.
#[inline]
fn string_end(text: &[u8], mut from: usize) -> Option<(usize, bool)> {
    let mut has_escapes = false;
    loop {
        from += memchr::memchr2(b'"', b'\\', text.get(from..)?)?;
        if text[from] == b'"' {
            return Some((from + 1, has_escapes));
        }
        has_escapes = true;
        from += 2;
    }
}

/// For a short name, `from_utf8` takes four times as long as the test for ASCII.
#[inline]
#[allow(unsafe_code, reason = "no safe function turns ASCII into a str")]
fn as_text(bytes: &[u8]) -> Option<&str> {
    if bytes.is_ascii() {
        // SAFETY: ASCII is valid UTF-8.
        return Some(unsafe { std::str::from_utf8_unchecked(bytes) });
    }
    std::str::from_utf8(bytes).ok()
}

fn find_objects(text: &[u8]) -> Result<Vec<Span>, Malformed> {
    /// An open object (with its number) or list, and the depth of its deepest child so far.
    type Open = (Option<usize>, u32);

    if text.trim_ascii_start().first() != Some(&b'{') || u32::try_from(text.len()).is_err() {
        return Err(Malformed::Unbalanced);
    }
    let mut objects = Vec::with_capacity(text.len().min(1 << 14) / 32);
    let mut open: Vec<Open> = Vec::with_capacity(16);
    let mut position = 0;
    while let Some(&byte) = text.get(position) {
        position += 1;
        match byte {
            b'"' => position = string_end(text, position).ok_or(Malformed::Unbalanced)?.0,
            b'{' | b'[' if open.len() == DEPTH_MAX => return Err(Malformed::TooDeep),
            b'{' => {
                open.push((Some(objects.len()), 0));
                objects.push(Span {
                    start: position as u32 - 1,
                    ..Span::default()
                });
            }
            b'[' => open.push((None, 0)),
            b'}' | b']' => {
                let closed = open
                    .pop()
                    .filter(|(object, _)| object.is_some() == (byte == b'}'));
                let (object, below) = closed.ok_or(Malformed::Unbalanced)?;
                if let Some(number) = object {
                    objects[number] = Span {
                        start: objects[number].start,
                        end: position as u32,
                        following: objects.len() as u32,
                        depth: below + 1,
                    };
                }
                match open.last_mut() {
                    Some((_, deepest)) => *deepest = (*deepest).max(below + 1),
                    None if text[position..].trim_ascii().is_empty() => return Ok(objects),
                    None => break,
                }
            }
            _ => {}
        }
    }
    Err(Malformed::Unbalanced)
}

/// A part of an object's text.
pub(crate) enum Token {
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    /// A whole nested object; `None` if it is empty.
    Object(Option<EncodedObject>),
    ListStart,
    ListEnd,
}

/// The tokens between the braces of an object. Commas and colons are skipped.
pub(crate) struct Tokens<'a> {
    document: &'a Arc<Document>,
    /// The document's text, up to the closing brace.
    text: &'a [u8],
    position: usize,
    next_object: usize,
}

impl Iterator for Tokens<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        let is_separator = |byte: &u8| matches!(byte, b',' | b':' | b' ' | b'\n' | b'\r' | b'\t');
        while is_separator(self.text.get(self.position)?) {
            self.position += 1;
        }
        let start = self.position;
        self.position += 1;
        Some(match self.text[start] {
            b'"' => {
                let (end, has_escapes) = string_end(self.text, self.position)?;
                self.position = end;
                Token::String(match as_text(&self.text[start + 1..end - 1]) {
                    Some(plain) if !has_escapes => plain.to_owned(),
                    _ => serde_json::from_slice(&self.text[start..end]).ok()?,
                })
            }
            b'{' => {
                let number = self.next_object;
                let span = self.document.objects.get(number)?;
                (self.position, self.next_object) = (span.end as usize, span.following as usize);
                Token::Object((span.end - span.start > 2).then(|| EncodedObject {
                    document: self.document.clone(),
                    number,
                }))
            }
            b'[' => Token::ListStart,
            b']' => Token::ListEnd,
            _ => {
                let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                while self.text.get(self.position).is_some_and(is_part) {
                    self.position += 1;
                }
                match &self.text[start..self.position] {
                    b"null" => Token::Null,
                    b"true" => Token::Bool(true),
                    b"false" => Token::Bool(false),
                    number => Token::Number(serde_json::from_slice(number).ok()?),
                }
            }
        })
    }
}

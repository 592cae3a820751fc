//! A JSON parser for request bodies. It reports duplicate fields, limits depth and memory, and has
//! the error messages of Go's decoder. No I/O.

use kontiki_api::field::{FieldPath, PathStep};
use kontiki_json::{Map, Number, Value};

use crate::budget::{DecodeBudget, LimitExceeded, check_key};

/// The limit for reported duplicate fields.
pub const DUPLICATES_MAX: usize = 100;

/// A parsed body.
#[derive(Clone, Debug, PartialEq)]
pub struct Parsed {
    /// The value. Of duplicate fields, the last one wins.
    pub value: Value,
    /// The paths of duplicate fields, as in `spec.replicas`.
    pub duplicates: Vec<String>,
}

/// The body is not JSON. `Display` is upstream's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// The body ends within a value, or is empty.
    #[error("unexpected end of JSON input")]
    UnexpectedEnd,
    /// An unexpected byte.
    #[error("invalid character {} {context}", quote(*.byte))]
    UnexpectedByte {
        /// The byte.
        byte: u8,
        /// The context, as in the message of Go.
        context: &'static str,
    },
    /// The document exceeds the limits of depth or memory.
    #[error(transparent)]
    Exceeded(#[from] LimitExceeded),
    /// A number that is too large for a 64-bit float.
    #[error("json: cannot unmarshal number {0} into Go value of type float64")]
    NumberOutOfRange(String),
}

/// Parses a whole body.
///
/// # Errors
/// [`SyntaxError`] unless the body is exactly one JSON value, with optional white space around it.
pub fn parse(body: &[u8]) -> Result<Parsed, SyntaxError> {
    parse_with_budget(body, &mut DecodeBudget::default())
}

/// [`parse`] for a part of a larger document.
pub(crate) fn parse_with_budget(
    body: &[u8],
    budget: &mut DecodeBudget,
) -> Result<Parsed, SyntaxError> {
    let mut p = JsonParser {
        body,
        position: 0,
        budget,
        duplicates: Vec::new(),
    };
    let value = p.value(&FieldPath::root())?;
    p.skip_whitespace();
    match p.peek() {
        None => Ok(Parsed {
            value,
            duplicates: p.duplicates,
        }),
        Some(byte) => Err(SyntaxError::UnexpectedByte {
            byte,
            context: "after top-level value",
        }),
    }
}

struct JsonParser<'a> {
    body: &'a [u8],
    position: usize,
    budget: &'a mut DecodeBudget,
    duplicates: Vec<String>,
}

impl JsonParser<'_> {
    fn peek(&self) -> Option<u8> {
        self.body.get(self.position).copied()
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.position += 1;
        }
    }

    /// The next byte that is not white space, without consuming it.
    fn peek_token(&mut self) -> Result<u8, SyntaxError> {
        self.skip_whitespace();
        self.peek().ok_or(SyntaxError::UnexpectedEnd)
    }

    fn value(&mut self, path: &FieldPath<'_>) -> Result<Value, SyntaxError> {
        self.budget.charge_value()?;
        match self.peek_token()? {
            b'{' => self.nested(path, |p| p.object(path)),
            b'[' => self.nested(path, |p| p.array(path)),
            b'"' => Ok(Value::String(self.string()?)),
            b't' => self.literal("true", TRUE_CONTEXTS, Value::Bool(true)),
            b'f' => self.literal("false", FALSE_CONTEXTS, Value::Bool(false)),
            b'n' => self.literal("null", NULL_CONTEXTS, Value::Null),
            b'-' | b'0'..=b'9' => self.number(),
            byte => Err(SyntaxError::UnexpectedByte {
                byte,
                context: "looking for beginning of value",
            }),
        }
    }

    fn nested(
        &mut self,
        path: &FieldPath<'_>,
        f: impl FnOnce(&mut Self) -> Result<Value, SyntaxError>,
    ) -> Result<Value, SyntaxError> {
        let name_bytes = match path.steps_upwards().next() {
            Some(PathStep::Child(name)) => name.len(),
            _ => 0,
        };
        // The budget limits the depth, and charges each nested value for the length of its path.
        self.budget.enter(name_bytes)?;
        self.position += 1;
        let v = f(self);
        self.budget.leave(name_bytes);
        v
    }

    fn object(&mut self, path: &FieldPath<'_>) -> Result<Value, SyntaxError> {
        let mut map = Map::new();
        if self.peek_token()? == b'}' {
            self.position += 1;
            return Ok(Value::Object(map));
        }
        self.budget.charge_object()?;
        loop {
            let byte = self.peek_token()?;
            if byte != b'"' {
                return Err(SyntaxError::UnexpectedByte {
                    byte,
                    context: "looking for beginning of object key string",
                });
            }
            let key = self.string()?;
            check_key(&key)?;
            let byte = self.peek_token()?;
            if byte != b':' {
                return Err(SyntaxError::UnexpectedByte {
                    byte,
                    context: "after object key",
                });
            }
            self.position += 1;
            let value = self.value(&path.child(&key))?;
            if map.contains_key(&key) {
                self.record_duplicate(path, &key);
            }
            map.insert(key, value);
            let byte = self.peek_token()?;
            self.position += 1;
            match byte {
                b',' => {}
                b'}' => return Ok(Value::Object(map)),
                byte => {
                    return Err(SyntaxError::UnexpectedByte {
                        byte,
                        context: "after object key:value pair",
                    });
                }
            }
        }
    }

    fn record_duplicate(&mut self, path: &FieldPath<'_>, key: &str) {
        if self.duplicates.len() < DUPLICATES_MAX {
            let path_text = path.child(key).text();
            if !self.duplicates.contains(&path_text) {
                self.duplicates.push(path_text);
            }
        }
    }

    fn array(&mut self, path: &FieldPath<'_>) -> Result<Value, SyntaxError> {
        let mut items = Vec::new();
        if self.peek_token()? == b']' {
            self.position += 1;
            return Ok(Value::Array(items));
        }
        loop {
            items.push(self.value(&path.index(items.len()))?);
            let byte = self.peek_token()?;
            self.position += 1;
            match byte {
                b',' => {}
                b']' => return Ok(Value::Array(items)),
                byte => {
                    return Err(SyntaxError::UnexpectedByte {
                        byte,
                        context: "after array element",
                    });
                }
            }
        }
    }

    fn literal(
        &mut self,
        word: &str,
        expecting: &'static [&'static str],
        value: Value,
    ) -> Result<Value, SyntaxError> {
        for (i, expected) in word.bytes().enumerate() {
            match self.peek() {
                None => return Err(SyntaxError::UnexpectedEnd),
                Some(byte) if byte != expected => {
                    return Err(SyntaxError::UnexpectedByte {
                        byte,
                        context: expecting[i],
                    });
                }
                Some(_) => self.position += 1,
            }
        }
        Ok(value)
    }

    fn digits(&mut self) -> usize {
        let from = self.position;
        while let Some(b'0'..=b'9') = self.peek() {
            self.position += 1;
        }
        self.position - from
    }

    /// Requires at least one digit.
    fn required_digits(&mut self, context: &'static str) -> Result<(), SyntaxError> {
        if self.digits() > 0 {
            return Ok(());
        }
        Err(self.peek().map_or(SyntaxError::UnexpectedEnd, |byte| {
            SyntaxError::UnexpectedByte { byte, context }
        }))
    }

    fn number(&mut self) -> Result<Value, SyntaxError> {
        let from = self.position;
        let negative = self.peek() == Some(b'-');
        if negative {
            self.position += 1;
        }
        if self.peek() == Some(b'0') {
            self.position += 1;
        } else {
            self.required_digits("in numeric literal")?;
        }
        let mut is_integer = true;
        if self.peek() == Some(b'.') {
            is_integer = false;
            self.position += 1;
            self.required_digits("after decimal point in numeric literal")?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            is_integer = false;
            self.position += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.position += 1;
            }
            self.required_digits("in exponent of numeric literal")?;
        }
        let text = std::str::from_utf8(&self.body[from..self.position])
            .expect("digits, signs and dots are ASCII");
        if is_integer {
            if let Ok(n) = text.parse::<i64>() {
                return Ok(Value::Number(n.into()));
            }
            if let Ok(n) = text.parse::<u64>() {
                return Ok(Value::Number(n.into()));
            }
        }
        let float = text.parse::<f64>().ok().and_then(Number::from_f64);
        float
            .map(Value::Number)
            .ok_or_else(|| SyntaxError::NumberOutOfRange(text.to_owned()))
    }

    fn string(&mut self) -> Result<String, SyntaxError> {
        self.position += 1;
        let from = self.position;
        self.position += plain_bytes(&self.body[from..]);
        match self.peek().ok_or(SyntaxError::UnexpectedEnd)? {
            b'"' => {
                let raw = &self.body[from..self.position];
                self.position += 1;
                Ok(text(raw))
            }
            b'\\' => self.string_with_escapes(from),
            byte => Err(SyntaxError::UnexpectedByte {
                byte,
                context: "in string literal",
            }),
        }
    }

    /// The rest of a string after a backslash.
    fn string_with_escapes(&mut self, from: usize) -> Result<String, SyntaxError> {
        let mut out = text(&self.body[from..self.position]);
        loop {
            let byte = self.peek().ok_or(SyntaxError::UnexpectedEnd)?;
            match byte {
                b'"' => {
                    self.position += 1;
                    return Ok(out);
                }
                b'\\' => {
                    self.position += 1;
                    self.escape(&mut out)?;
                }
                0..0x20 => {
                    return Err(SyntaxError::UnexpectedByte {
                        byte,
                        context: "in string literal",
                    });
                }
                _ => {
                    let start = self.position;
                    self.position += plain_bytes(&self.body[start..]);
                    out.push_str(&text(&self.body[start..self.position]));
                }
            }
        }
    }

    fn escape(&mut self, out: &mut String) -> Result<(), SyntaxError> {
        let byte = self.peek().ok_or(SyntaxError::UnexpectedEnd)?;
        self.position += 1;
        out.push(match byte {
            b'"' | b'\\' | b'/' => char::from(byte),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => self.unicode()?,
            byte => {
                return Err(SyntaxError::UnexpectedByte {
                    byte,
                    context: "in string escape code",
                });
            }
        });
        Ok(())
    }

    fn hex(&mut self) -> Result<u32, SyntaxError> {
        let mut n = 0;
        for _ in 0..4 {
            let byte = self.peek().ok_or(SyntaxError::UnexpectedEnd)?;
            let digit = char::from(byte).to_digit(16);
            n = n * 16
                + digit.ok_or(SyntaxError::UnexpectedByte {
                    byte,
                    context: "in \\u hexadecimal character escape",
                })?;
            self.position += 1;
        }
        Ok(n)
    }

    /// Parses the four digits after `\u`, and a following low surrogate. Unpaired surrogates become
    /// U+FFFD.
    fn unicode(&mut self) -> Result<char, SyntaxError> {
        let first = self.hex()?;
        if (0xD800..0xDC00).contains(&first) && self.body[self.position..].starts_with(b"\\u") {
            let after_first = self.position;
            self.position += 2;
            let second = self.hex()?;
            if (0xDC00..0xE000).contains(&second) {
                let code = 0x10000 + ((first - 0xD800) << 10) + (second - 0xDC00);
                return Ok(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            self.position = after_first;
        }
        Ok(char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER))
    }
}

/// Removes the null fields of all objects in a value. Null items of lists stay.
pub(crate) fn remove_null_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_null_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_null_fields),
        _ => {}
    }
}

/// The type of a value as Go's JSON decoder calls it.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The number of bytes before the next control character, quote or backslash.
fn plain_bytes(bytes: &[u8]) -> usize {
    let special = |b: &u8| SPECIAL[usize::from(*b)];
    bytes.iter().position(special).unwrap_or(bytes.len())
}

/// Control characters, the quote and the backslash.
const SPECIAL: [bool; 256] = {
    let mut table = [false; 256];
    let mut i = 0;
    while i < 0x20 {
        table[i] = true;
        i += 1;
    }
    table[b'"' as usize] = true;
    table[b'\\' as usize] = true;
    table
};

/// Bytes that are not UTF-8 become U+FFFD.
fn text(raw: &[u8]) -> String {
    match std::str::from_utf8(raw) {
        Ok(s) => s.to_owned(),
        Err(_) => String::from_utf8_lossy(raw).into_owned(),
    }
}

/// The context of Go's error for a wrong byte at each position of `true`; likewise `FALSE_CONTEXTS`
/// and `NULL_CONTEXTS`.
const TRUE_CONTEXTS: &[&str] = &[
    "looking for beginning of value",
    "in literal true (expecting 'r')",
    "in literal true (expecting 'u')",
    "in literal true (expecting 'e')",
];
const FALSE_CONTEXTS: &[&str] = &[
    "looking for beginning of value",
    "in literal false (expecting 'a')",
    "in literal false (expecting 'l')",
    "in literal false (expecting 's')",
    "in literal false (expecting 'e')",
];
const NULL_CONTEXTS: &[&str] = &[
    "looking for beginning of value",
    "in literal null (expecting 'u')",
    "in literal null (expecting 'l')",
    "in literal null (expecting 'l')",
];

/// A byte as Go's scanner quotes it.
fn quote(byte: u8) -> String {
    match byte {
        b'\'' => "'\\''".into(),
        b'"' => "'\"'".into(),
        b'\\' => "'\\\\'".into(),
        b'\n' => "'\\n'".into(),
        b'\r' => "'\\r'".into(),
        b'\t' => "'\\t'".into(),
        7 => "'\\a'".into(),
        8 => "'\\b'".into(),
        11 => "'\\v'".into(),
        12 => "'\\f'".into(),
        0..0x20 | 0x7f => format!("'\\x{byte:02x}'"),
        0x80..=0xa0 | 0xad => format!("'\\u{:04x}'", u32::from(byte)),
        _ => format!("'{}'", char::from(byte)),
    }
}

#[cfg(test)]
mod tests;

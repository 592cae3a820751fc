//! Translates regular expressions in Go's syntax (RE2), which OpenAPI schemas use, to the syntax of
//! the `regex` crate, which [`Matcher`] compiles. No I/O.
//!
//! The syntaxes differ in their escapes, in nested character classes, and in `\d`, `\w`, `\s`, `\b`
//! and `\B`, which match only ASCII in Go.
//!
//! A `token_start` is the remaining input from the start of the current token on; errors quote from
//! it.

mod matcher;

pub use matcher::Matcher;

/// The highest count of a repetition, and of repetitions within repetitions.
const REPEAT_MAX: usize = 1000;
/// The maximum size of an expression with its repetitions expanded.
const SIZE_MAX: usize = 100_000;
/// The maximum nesting depth of groups.
const DEPTH_MAX: usize = 200;

const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// The work of folding the case of one character. The `regex` crate visits each one of a range.
const FOLD_WORK: usize = 12;
/// The most ranges of a class such as `\pL`.
const UNICODE_CLASS_RANGES: usize = 800;
/// The memory and the work of parsing one byte of an expression, and one range of a class.
const PARSED_BYTE_COST: usize = 200;
const RANGE_COST: usize = 16;

/// An expression in the syntax of the `regex` crate. That crate cannot be interrupted, so its cost
/// is estimated before it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TranslatedPattern {
    text: String,
    /// The size with its repetitions written out.
    units: usize,
    parse_bytes: usize,
    /// The work of parsing it, in the units of `kontiki_cost`.
    pub parse_work: usize,
}

/// Translates an expression.
///
/// # Errors
/// Go's message for an expression that is not valid.
pub fn translate_go_regex(expression: &str) -> Result<TranslatedPattern, PatternError> {
    let mut translation = PatternTranslation {
        expression,
        rest: expression,
        out: String::with_capacity(expression.len() + 8),
        groups: vec![Group::default()],
        last_repeat: None,
        folds_case: false,
        ranges: 0,
        class_work: 0,
    };
    while !translation.rest.is_empty() {
        translation.translate_token()?;
    }
    if translation.groups.len() > 1 {
        return Err(error("missing closing )", expression));
    }
    translation.current_group().finish_operand();
    let parse_bytes = translation.out.len() * PARSED_BYTE_COST + translation.ranges * RANGE_COST;
    Ok(TranslatedPattern {
        units: translation.current_group().total.units,
        parse_bytes,
        parse_work: parse_bytes + translation.class_work,
        text: translation.out,
    })
}

/// Why Go refuses a regular expression, in its words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {code}: `{part}`")]
pub struct PatternError {
    code: &'static str,
    part: String,
}

fn error(code: &'static str, part: &str) -> PatternError {
    let part = part.to_owned();
    PatternError { code, part }
}

/// The size of a part with its repetitions written out, and the highest product of nested
/// repetitions in it.
#[derive(Clone, Copy, Default)]
struct Size {
    units: usize,
    repeats: usize,
}

#[derive(Default)]
struct Group {
    total: Size,
    /// The size of the last operand, to which a repetition operator would apply.
    last_operand: Option<Size>,
}

impl Group {
    fn finish_operand(&mut self) {
        if let Some(last) = self.last_operand.take() {
            self.total.units = self.total.units.saturating_add(last.units);
            self.total.repeats = self.total.repeats.max(last.repeats);
        }
    }
}

struct PatternTranslation<'a> {
    expression: &'a str,
    rest: &'a str,
    out: String,
    /// The open groups; the first is the expression itself.
    groups: Vec<Group>,
    /// The input from the start of the last repetition operator, if that operator was the last
    /// token.
    last_repeat: Option<&'a str>,
    /// Whether the flag `i` has occurred.
    folds_case: bool,
    /// The ranges of all classes.
    ranges: usize,
    /// The work of sorting the classes and of folding their case.
    class_work: usize,
}

impl<'a> PatternTranslation<'a> {
    fn translate_token(&mut self) -> Result<(), PatternError> {
        let token_start = self.rest;
        let repeat = self.last_repeat.take();
        let Some(c) = self.next_char() else {
            return Ok(());
        };
        match c {
            '(' => return self.open_group(token_start),
            ')' => return self.close_group(),
            '|' => {
                self.current_group().finish_operand();
                self.out.push('|');
                return Ok(());
            }
            '*' | '+' | '?' => {
                self.out.push(c);
                return self.repeat(token_start, repeat, usize::from(c != '?'));
            }
            '{' => {
                if let Some((min, max)) = self.parse_repeat_counts() {
                    let count_max = max.unwrap_or(min);
                    if min > REPEAT_MAX || count_max > REPEAT_MAX || min > count_max {
                        return Err(error(
                            "invalid repeat count",
                            self.consumed_since(token_start),
                        ));
                    }
                    self.out.push_str(self.consumed_since(token_start));
                    return self.repeat(token_start, repeat, count_max);
                }
                self.push_literal('{');
            }
            '^' | '$' | '.' => self.out.push(c),
            '[' => self.class(token_start)?,
            '\\' => self.escape(token_start)?,
            c => self.push_literal(c),
        }
        self.push_size(1)
    }

    fn current_group(&mut self) -> &mut Group {
        let last = self.groups.last_mut();
        last.expect("the group of the expression itself is never closed")
    }

    fn next_char(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn consume_prefix(&mut self, start: &str) -> bool {
        let rest = self.rest.strip_prefix(start);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Returns the input consumed since the remaining input was `token_start`.
    fn consumed_since(&self, token_start: &'a str) -> &'a str {
        &token_start[..token_start.len() - self.rest.len()]
    }

    fn push_literal(&mut self, c: char) {
        // `\<` and `\>` are boundaries of words.
        if c.is_ascii_punctuation() && !matches!(c, '<' | '>') {
            self.out.push('\\');
        }
        self.out.push(c);
    }

    fn add_ranges(&mut self, ranges: usize, characters: usize) {
        self.ranges += ranges;
        if self.folds_case {
            self.class_work += characters * FOLD_WORK;
        }
    }

    fn push_size(&mut self, units: usize) -> Result<(), PatternError> {
        self.check_size(units)?;
        let group = self.current_group();
        group.finish_operand();
        group.last_operand = Some(Size { units, repeats: 1 });
        Ok(())
    }

    fn check_size(&mut self, more: usize) -> Result<(), PatternError> {
        if self.current_group().total.units.saturating_add(more) > SIZE_MAX {
            return Err(error("expression too large", self.expression));
        }
        Ok(())
    }

    fn open_group(&mut self, token_start: &'a str) -> Result<(), PatternError> {
        if self.groups.len() > DEPTH_MAX {
            return Err(error("expression nests too deeply", self.expression));
        }
        if !self.consume_prefix("?") {
            self.out.push('(');
        } else if self.consume_prefix("P<") || self.consume_prefix("<") {
            let Some((name, rest)) = self.rest.split_once('>') else {
                return Err(error("invalid named capture", token_start));
            };
            self.rest = rest;
            let valid = |c: char| c.is_ascii_alphanumeric() || c == '_';
            if name.is_empty() || !name.chars().all(valid) {
                return Err(error(
                    "invalid named capture",
                    self.consumed_since(token_start),
                ));
            }
            self.out.push('(');
        } else {
            let mut flags = String::new();
            loop {
                match self.next_char() {
                    Some(c @ ('i' | 'm' | 's' | 'U')) => flags.push(c),
                    Some('-') if !flags.contains('-') => flags.push('-'),
                    Some(c @ (':' | ')')) if !flags.ends_with('-') => {
                        if c == ')' && flags.is_empty() {
                            return Ok(());
                        }
                        self.folds_case |= flags.contains('i');
                        self.out.push_str(&format!("(?{flags}{c}"));
                        if c == ')' {
                            return Ok(());
                        }
                        break;
                    }
                    None => return Err(error("missing closing )", self.expression)),
                    Some(_) => {
                        let why = "invalid or unsupported Perl syntax";
                        return Err(error(why, self.consumed_since(token_start)));
                    }
                }
            }
        }
        self.current_group().finish_operand();
        self.groups.push(Group::default());
        Ok(())
    }

    fn close_group(&mut self) -> Result<(), PatternError> {
        self.out.push(')');
        if self.groups.len() == 1 {
            return Err(error("unexpected )", self.expression));
        }
        let mut closed = self.groups.pop().unwrap_or_default();
        closed.finish_operand();
        let size = closed.total;
        self.check_size(size.units)?;
        self.current_group().last_operand = Some(size);
        Ok(())
    }

    /// Repeats the last operand up to `count_max` times. `previous` is set if that operand is
    /// itself a repetition.
    fn repeat(
        &mut self,
        token_start: &'a str,
        previous: Option<&'a str>,
        count_max: usize,
    ) -> Result<(), PatternError> {
        if self.consume_prefix("?") {
            self.out.push('?');
        }
        let operator = self.consumed_since(token_start);
        if let Some(previous) = previous {
            let both = self.consumed_since(previous);
            return Err(error("invalid nested repetition operator", both));
        }
        let Some(last) = self.current_group().last_operand else {
            return Err(error("missing argument to repetition operator", operator));
        };
        let size = Size {
            units: last.units.saturating_mul(count_max.max(1)),
            repeats: last.repeats.max(1).saturating_mul(count_max.max(1)),
        };
        if size.repeats > REPEAT_MAX {
            return Err(error("invalid repeat count", operator));
        }
        self.check_size(size.units)?;
        self.current_group().last_operand = Some(size);
        self.last_repeat = Some(token_start);
        Ok(())
    }

    /// Parses `n}`, `n,}` or `n,m}` after a brace. For other input it consumes nothing, and the
    /// brace is a literal.
    fn parse_repeat_counts(&mut self) -> Option<(usize, Option<usize>)> {
        let end = self.rest.find(|c: char| !c.is_ascii_digit() && c != ',')?;
        let (inside, rest) = (&self.rest[..end], self.rest[end..].strip_prefix('}')?);
        let number = |s: &str| {
            let digits = !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
            let valid = digits && (s.len() == 1 || !s.starts_with('0'));
            // Larger numbers are refused, however large they are.
            valid.then(|| s.parse().unwrap_or(usize::MAX))
        };
        let counts = match inside.split_once(',') {
            None => (number(inside)?, None),
            Some((min, "")) => (number(min)?, None),
            Some((min, max)) => (number(min)?, Some(number(max)?)),
        };
        self.rest = rest;
        Some(counts)
    }

    fn escape(&mut self, token_start: &'a str) -> Result<(), PatternError> {
        match self.rest.chars().next() {
            Some(c @ ('A' | 'z')) => {
                self.next_char();
                self.out.push_str(&format!("\\{c}"));
            }
            Some(c @ ('b' | 'B')) => {
                self.next_char();
                self.out.push_str(&format!("(?-u:\\{c})"));
            }
            Some('Q') => {
                self.next_char();
                let literal = match self.rest.split_once("\\E") {
                    Some((literal, rest)) => {
                        self.rest = rest;
                        literal
                    }
                    None => std::mem::take(&mut self.rest),
                };
                // A repetition after it repeats only its last character.
                literal.chars().for_each(|c| self.push_literal(c));
                self.push_size(literal.len())?;
            }
            _ if self.class_escape(token_start)? => {}
            _ => {
                let c = self.escaped_char(token_start)?;
                self.push_literal(c);
            }
        }
        Ok(())
    }

    /// Translates `\d`, `\p{Greek}` and the like after a backslash. Returns false, and consumes
    /// nothing, for other escapes.
    fn class_escape(&mut self, token_start: &'a str) -> Result<bool, PatternError> {
        let class = match self.rest.chars().next() {
            Some('d') => "[0-9]",
            Some('D') => "[^0-9]",
            Some('s') => "[\\t\\n\\f\\r ]",
            Some('S') => "[^\\t\\n\\f\\r ]",
            Some('w') => "[0-9A-Za-z_]",
            Some('W') => "[^0-9A-Za-z_]",
            Some(c @ ('p' | 'P')) => {
                self.next_char();
                let mut negated = c == 'P';
                let name = if self.consume_prefix("{") {
                    negated ^= self.consume_prefix("^");
                    let split = self.rest.split_once('}');
                    let (name, rest) =
                        split.ok_or_else(|| error("invalid character class range", token_start))?;
                    self.rest = rest;
                    name.to_owned()
                } else {
                    self.next_char().map_or_default(String::from)
                };
                let valid = |c: char| c.is_ascii_alphanumeric() || c == '_';
                if name.is_empty() || !name.chars().all(valid) {
                    return Err(error(
                        "invalid character class range",
                        self.consumed_since(token_start),
                    ));
                }
                self.add_ranges(UNICODE_CLASS_RANGES, char::MAX as usize);
                let p = if negated { 'P' } else { 'p' };
                self.out.push_str(&format!("\\{p}{{{name}}}"));
                return Ok(true);
            }
            _ => return Ok(false),
        };
        self.next_char();
        self.out.push_str(class);
        Ok(true)
    }

    /// Reads a character after a backslash.
    fn escaped_char(&mut self, token_start: &'a str) -> Result<char, PatternError> {
        let Some(c) = self.next_char() else {
            return Err(error("trailing backslash at end of expression", ""));
        };
        let octal = |c: char| c.is_digit(8);
        let decoded = match c {
            'a' => Some('\x07'),
            'f' => Some('\x0c'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\x0b'),
            // A single digit would be a backreference.
            '0'..='7' if c == '0' || self.rest.starts_with(octal) => {
                let mut code = c.to_digit(8).unwrap_or(0);
                for _ in 0..2 {
                    if let Some(digit) = self.rest.chars().next().and_then(|c| c.to_digit(8)) {
                        self.next_char();
                        code = code * 8 + digit;
                    }
                }
                char::from_u32(code)
            }
            'x' => {
                let digits = if self.consume_prefix("{") {
                    let split = self.rest.split_once('}');
                    split.map(|(digits, rest)| {
                        self.rest = rest;
                        digits
                    })
                } else {
                    let digits = self.rest.get(..2);
                    self.rest = self.rest.get(2..).unwrap_or(self.rest);
                    digits
                };
                let digits =
                    digits.filter(|d| !d.is_empty() && d.chars().all(|c| c.is_ascii_hexdigit()));
                let code = digits.and_then(|d| u32::from_str_radix(d, 16).ok());
                code.and_then(char::from_u32)
            }
            c if c.is_ascii() && !c.is_ascii_alphanumeric() => Some(c),
            _ => None,
        };
        decoded.ok_or_else(|| error("invalid escape sequence", self.consumed_since(token_start)))
    }

    /// Translates a class after its opening bracket.
    fn class(&mut self, opening: &'a str) -> Result<(), PatternError> {
        self.out.push('[');
        if self.consume_prefix("^") {
            self.out.push('^');
        }
        let (mut first, ranges_before) = (true, self.ranges);
        loop {
            // The class is sorted again after each item.
            self.class_work += (self.ranges - ranges_before) * RANGE_COST;
            let is_negated = ["\\D", "\\S", "\\W", "[:^"]
                .iter()
                .any(|item| self.rest.starts_with(item));
            self.add_ranges(1, if is_negated { char::MAX as usize } else { 1 });
            let token_start = self.rest;
            if self.rest.is_empty() {
                return Err(error("missing closing ]", opening));
            }
            if !first && self.consume_prefix("]") {
                self.out.push(']');
                return Ok(());
            }
            first = false;
            if let Some((name, rest)) = self
                .rest
                .strip_prefix("[:")
                .inspect(|r| kontiki_cost::charge(r.len()))
                .and_then(|r| r.split_once(":]"))
            {
                self.rest = rest;
                let class_name = name.strip_prefix('^').unwrap_or(name);
                if !POSIX_CLASSES.contains(&class_name) {
                    return Err(error(
                        "invalid character class range",
                        self.consumed_since(token_start),
                    ));
                }
                self.out.push_str(&format!("[:{name}:]"));
                continue;
            }
            if self.consume_prefix("\\") && self.class_escape(token_start)? {
                continue;
            }
            self.rest = token_start;
            let low = self.class_char(opening)?;
            self.push_literal(low);
            if self.rest.starts_with('-') && !self.rest.starts_with("-]") && self.rest.len() > 1 {
                self.next_char();
                let high = self.class_char(opening)?;
                if high < low {
                    return Err(error(
                        "invalid character class range",
                        self.consumed_since(token_start),
                    ));
                }
                self.add_ranges(0, high as usize - low as usize);
                self.out.push('-');
                self.push_literal(high);
            }
        }
    }

    fn class_char(&mut self, opening: &'a str) -> Result<char, PatternError> {
        let token_start = self.rest;
        match self.next_char() {
            Some('\\') => self.escaped_char(token_start),
            Some(c) => Ok(c),
            None => Err(error("missing closing ]", opening)),
        }
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn expressions_match_as_in_go() {
        for (expression, matching, other) in [
            (r"^a+$", "aa", "b"),
            (r"^[^[]+$", "ab", "a["),
            (r"^[a&&b]+$", "&ab", "c"),
            (r"^[]a-]+$", "]a-", "b"),
            (r"^\d{2,3}$", "123", "١٢"),
            (r"^[\w.-]+$", "a_1.-", "ä"),
            (r"^\W$", "ä", "a"),
            (r"^a\b", "aä", "ab"),
            (r"^a\B", "ab", "aä"),
            (r"^a{,2}$", "a{,2}", "aa"),
            (r"^\x41\x{42}\103$", "ABC", "abc"),
            (r"^(?P<n>a)(?i:B)$", "ab", "Ab"),
            (r"^\Qa.b\E$", "a.b", "axb"),
            (r"^[[:alpha:]_]+$", "a_", "1"),
            (r"^\p{Greek}\PL$", "α1", "αb"),
            (r"^(a|b)*?\/\#\@$", "ab/#@", "ab"),
            (r"^<\<$", "<<", "<"),
        ] {
            let translated =
                translate_go_regex(expression).unwrap_or_else(|e| panic!("{expression}: {e}"));
            let regex =
                Regex::new(&translated.text).unwrap_or_else(|e| panic!("{expression}: {e}"));
            assert!(regex.is_match(matching), "{expression} matches {matching}");
            assert!(!regex.is_match(other), "{expression} matches {other}");
        }
    }

    #[test]
    fn errors_are_those_of_go() {
        for (expression, why) in [
            ("(", "missing closing ): `(`"),
            ("a)", "unexpected ): `a)`"),
            ("x[a", "missing closing ]: `[a`"),
            ("[b-a]", "invalid character class range: `b-a`"),
            ("[[:x:]]", "invalid character class range: `[:x:]`"),
            ("*a", "missing argument to repetition operator: `*`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("(a{100}){100}", "invalid repeat count: `{100}`"),
            ("^(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
            (r"(a)\1", r"invalid escape sequence: `\1`"),
            ("a\\", "trailing backslash at end of expression: ``"),
        ] {
            let expected = format!("error parsing regexp: {why}");
            assert_eq!(
                translate_go_regex(expression).map_err(|e| e.to_string()),
                Err(expected),
                "{expression}"
            );
        }
        let deep = "(".repeat(100_000);
        assert!(translate_go_regex(&deep).is_err());
        let large = "(abcdefghij){1000}".repeat(20);
        assert!(translate_go_regex(&large).is_err());
    }
}

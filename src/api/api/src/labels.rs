//! Parses and matches label selectors, both in the text form of query strings and as the
//! `LabelSelector` of objects. No I/O.

use std::collections::BTreeMap;
use std::fmt;

use crate::enums::meta_v1::LabelSelectorOperator;
use kontiki_json::Value;
use serde::Serialize;

use crate::names;
use crate::{OpenEnum, view};

/// The limit for the requirements of a selector, as each is compared with every object of a list or
/// watch.
pub const REQUIREMENTS_MAX: usize = 256;

/// How a requirement compares a label with its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the operators are upstream's")]
pub enum LabelOperator {
    Equals,
    NotEquals,
    In,
    NotIn,
    Exists,
    DoesNotExist,
    GreaterThan,
    LessThan,
}

/// One requirement of a selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The label's key.
    pub key: String,
    /// How it is compared.
    pub operator: LabelOperator,
    /// The values, sorted.
    pub values: Vec<String>,
}

/// A label selector. Labels match if they satisfy all requirements; the default selector matches
/// everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    requirements: Vec<Requirement>,
    /// Whether it matches no labels at all, regardless of the requirements.
    nothing: bool,
}

/// The labels of an object, for selectors.
pub trait Labels {
    /// The value of the label, if the object has it.
    fn label(&self, key: &str) -> Option<&str>;
}

impl Labels for BTreeMap<String, String> {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key).map(String::as_str)
    }
}

impl Labels for [(String, String)] {
    fn label(&self, key: &str) -> Option<&str> {
        self.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }
}

/// The `metadata.labels` of an object, or any map of strings.
impl Labels for Value {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key).and_then(Value::as_str)
    }
}

impl Requirement {
    fn matches<L: Labels + ?Sized>(&self, labels: &L) -> bool {
        let value = labels.label(&self.key);
        let listed = |v: &str| self.values.binary_search_by(|x| x.as_str().cmp(v)).is_ok();
        let number = |v: &str| v.parse::<i64>().ok();
        let bound = || self.values.first().and_then(|b| number(b));
        match self.operator {
            LabelOperator::Equals | LabelOperator::In => value.is_some_and(listed),
            LabelOperator::NotEquals | LabelOperator::NotIn => !value.is_some_and(listed),
            LabelOperator::Exists => value.is_some(),
            LabelOperator::DoesNotExist => value.is_none(),
            LabelOperator::GreaterThan => value
                .and_then(number)
                .zip(bound())
                .is_some_and(|(v, b)| v > b),
            LabelOperator::LessThan => value
                .and_then(number)
                .zip(bound())
                .is_some_and(|(v, b)| v < b),
        }
    }
}

impl Selector {
    /// Matches everything.
    pub fn everything() -> Selector {
        Selector::default()
    }

    /// Matches nothing.
    pub fn nothing() -> Selector {
        Selector {
            requirements: Vec::new(),
            nothing: true,
        }
    }

    /// A selector of these requirements.
    pub fn new(requirements: Vec<Requirement>) -> Selector {
        Selector {
            requirements,
            nothing: false,
        }
    }

    /// Whether it matches everything.
    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty() && !self.nothing
    }

    /// The requirements.
    pub fn requirements(&self) -> &[Requirement] {
        &self.requirements
    }

    /// A selector for exactly these labels, as in Services and ReplicationControllers.
    pub fn from_map(m: &BTreeMap<String, String>) -> Selector {
        Selector::new(
            m.iter()
                .map(|(k, v)| Requirement {
                    key: k.clone(),
                    operator: LabelOperator::Equals,
                    values: vec![v.clone()],
                })
                .collect(),
        )
    }

    /// Whether these labels match.
    pub fn matches<L: Labels + ?Sized>(&self, labels: &L) -> bool {
        !self.nothing && self.requirements.iter().all(|r| r.matches(labels))
    }

    /// Parses the text form: `a=b,c!=d,e in (f,g),h notin (i),j,!k,l>1,m<2`.
    ///
    /// # Errors
    /// [`SelectorError`].
    pub fn parse(text: &str) -> Result<Selector, SelectorError> {
        let tokens = lex(text);
        let mut parser = SelectorParser {
            tokens: &tokens,
            position: 0,
        };
        let mut requirements = Vec::new();
        loop {
            match parser.peek() {
                SelectorToken::End if requirements.is_empty() => break,
                SelectorToken::Word(_) | SelectorToken::Not => {
                    requirements.push(parser.requirement()?);
                    check_count(requirements.len())?;
                    match parser.next() {
                        SelectorToken::End => break,
                        SelectorToken::Comma => {
                            if !matches!(parser.peek(), SelectorToken::Word(_) | SelectorToken::Not)
                            {
                                return Err(parser.peek().unexpected("identifier after ','"));
                            }
                        }
                        t => return Err(t.unexpected("',' or 'end of string'")),
                    }
                }
                t => {
                    return Err(t.unexpected("!, identifier, or 'end of string'"));
                }
            }
        }
        requirements.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(Selector::new(requirements))
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, r) in self.requirements.iter().enumerate() {
            if i > 0 {
                f.write_str(",")?;
            }
            let list = r.values.join(",");
            match r.operator {
                LabelOperator::Equals => write!(f, "{}={list}", r.key)?,
                LabelOperator::NotEquals => write!(f, "{}!={list}", r.key)?,
                LabelOperator::In => write!(f, "{} in ({list})", r.key)?,
                LabelOperator::NotIn => write!(f, "{} notin ({list})", r.key)?,
                LabelOperator::Exists => f.write_str(&r.key)?,
                LabelOperator::DoesNotExist => write!(f, "!{}", r.key)?,
                LabelOperator::GreaterThan => write!(f, "{}>{list}", r.key)?,
                LabelOperator::LessThan => write!(f, "{}<{list}", r.key)?,
            }
        }
        Ok(())
    }
}

fn check_count(requirements: usize) -> Result<(), SelectorError> {
    if requirements > REQUIREMENTS_MAX {
        return Err(SelectorError::TooManyRequirements);
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq)]
enum SelectorToken {
    Word(String),
    Not,
    Equals,
    DoubleEquals,
    NotEquals,
    Greater,
    Less,
    Open,
    Close,
    Comma,
    End,
}

impl SelectorToken {
    fn unexpected(&self, expected: &'static str) -> SelectorError {
        let found = self.to_string();
        SelectorError::Unexpected { found, expected }
    }
}

impl fmt::Display for SelectorToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SelectorToken::Word(w) => w,
            SelectorToken::Not => "!",
            SelectorToken::Equals => "=",
            SelectorToken::DoubleEquals => "==",
            SelectorToken::NotEquals => "!=",
            SelectorToken::Greater => ">",
            SelectorToken::Less => "<",
            SelectorToken::Open => "(",
            SelectorToken::Close => ")",
            SelectorToken::Comma => ",",
            SelectorToken::End => "",
        })
    }
}

fn lex(text: &str) -> Vec<SelectorToken> {
    let mut out = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(&c) = chars.peek() {
        chars.next();
        match c {
            ' ' | '\t' | '\r' | '\n' => {}
            '(' => out.push(SelectorToken::Open),
            ')' => out.push(SelectorToken::Close),
            ',' => out.push(SelectorToken::Comma),
            '>' => out.push(SelectorToken::Greater),
            '<' => out.push(SelectorToken::Less),
            '!' if chars.next_if_eq(&'=').is_some() => out.push(SelectorToken::NotEquals),
            '!' => out.push(SelectorToken::Not),
            '=' if chars.next_if_eq(&'=').is_some() => out.push(SelectorToken::DoubleEquals),
            '=' => out.push(SelectorToken::Equals),
            _ => {
                let mut w = c.to_string();
                while let Some(c) = chars.next_if(|c| !" \t\r\n(),><!=".contains(*c)) {
                    w.push(c);
                }
                out.push(SelectorToken::Word(w));
            }
        }
    }
    out.push(SelectorToken::End);
    out
}

struct SelectorParser<'a> {
    tokens: &'a [SelectorToken],
    position: usize,
}

impl SelectorParser<'_> {
    fn peek(&self) -> SelectorToken {
        self.tokens
            .get(self.position)
            .cloned()
            .unwrap_or(SelectorToken::End)
    }

    fn next(&mut self) -> SelectorToken {
        let t = self.peek();
        self.position += 1;
        t
    }

    fn requirement(&mut self) -> Result<Requirement, SelectorError> {
        let negated = self.peek() == SelectorToken::Not;
        if negated {
            self.next();
        }
        let SelectorToken::Word(key) = self.next() else {
            self.position -= 1;
            return Err(self.peek().unexpected("identifier"));
        };
        if let Some(e) = names::qualified_name_errors(&key).first() {
            return Err(SelectorError::Key(key, e.clone()));
        }
        let with_key = |operator, values| {
            Ok(Requirement {
                key: key.clone(),
                operator,
                values,
            })
        };
        if negated {
            return with_key(LabelOperator::DoesNotExist, vec![]);
        }
        match self.peek() {
            SelectorToken::End | SelectorToken::Comma => {
                return with_key(LabelOperator::Exists, vec![]);
            }
            _ => {}
        }
        let (operator, values) = match self.next() {
            SelectorToken::Equals | SelectorToken::DoubleEquals => {
                (LabelOperator::Equals, vec![self.value()?])
            }
            SelectorToken::NotEquals => (LabelOperator::NotEquals, vec![self.value()?]),
            SelectorToken::Greater => (LabelOperator::GreaterThan, vec![self.value()?]),
            SelectorToken::Less => (LabelOperator::LessThan, vec![self.value()?]),
            SelectorToken::Word(w) if w == "in" => (LabelOperator::In, self.list()?),
            SelectorToken::Word(w) if w == "notin" => (LabelOperator::NotIn, self.list()?),
            t => {
                return Err(t.unexpected("in, notin, =, ==, !=, gt, lt"));
            }
        };
        if matches!(
            operator,
            LabelOperator::GreaterThan | LabelOperator::LessThan
        ) && values[0].parse::<i64>().is_err()
        {
            return Err(SelectorError::NotAnInteger(values[0].clone()));
        }
        for (i, v) in values.iter().enumerate() {
            if let Some(e) = names::label_value_errors(v).first() {
                return Err(SelectorError::Value {
                    index: i,
                    key,
                    value: v.clone(),
                    why: e.clone(),
                });
            }
        }
        with_key(operator, values)
    }

    fn value(&mut self) -> Result<String, SelectorError> {
        match self.peek() {
            SelectorToken::Word(w) => {
                self.next();
                Ok(w)
            }
            SelectorToken::End | SelectorToken::Comma => Ok(String::new()),
            t => Err(t.unexpected("identifier")),
        }
    }

    fn list(&mut self) -> Result<Vec<String>, SelectorError> {
        if self.next() != SelectorToken::Open {
            self.position -= 1;
            return Err(SelectorError::NoList(self.peek().to_string()));
        }
        let mut values = Vec::new();
        loop {
            match self.next() {
                SelectorToken::Word(w) => {
                    values.push(w);
                    match self.next() {
                        SelectorToken::Comma => {}
                        SelectorToken::Close => break,
                        t => return Err(t.unexpected("',' or ')'")),
                    }
                }
                SelectorToken::Comma => values.push(String::new()),
                SelectorToken::Close => {
                    // The empty value precedes the parenthesis, in `()` as in `(x,)`.
                    values.push(String::new());
                    break;
                }
                t => return Err(t.unexpected("',', ')' or identifier")),
            }
        }
        values.sort();
        values.dedup();
        Ok(values)
    }
}

/// Why a label selector is invalid, in upstream's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum SelectorError {
    #[error("found '{found}', expected: {expected}")]
    Unexpected {
        found: String,
        expected: &'static str,
    },
    #[error("found '{0}' expected: '('")]
    NoList(String),
    #[error("key: Invalid value: {0:?}: {1}")]
    Key(String, String),
    #[error("values[{index}][{key}]: Invalid value: {value:?}: {why}")]
    Value {
        index: usize,
        key: String,
        value: String,
        why: String,
    },
    #[error(
        "values[0]: Invalid value: {0:?}: for 'Gt', 'Lt' operators, the value must be an integer"
    )]
    NotAnInteger(String),
    #[error("{0:?} is not a valid label selector operator")]
    Operator(String),
    #[error("a selector may have at most {REQUIREMENTS_MAX} requirements")]
    TooManyRequirements,
    #[error("{0}")]
    Malformed(String),
}

/// One expression of a [`LabelSelector`].
#[view(of = meta_v1::LabelSelectorRequirement, PartialEq, Eq, Serialize)]
pub struct LabelSelectorRequirement {
    /// The label's key.
    pub key: String,
    /// `In`, `NotIn`, `Exists` or `DoesNotExist`.
    pub operator: OpenEnum<LabelSelectorOperator>,
    /// The values, for `In` and `NotIn`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
}

/// The selector that objects carry (`metav1.LabelSelector`).
#[view(of = meta_v1::LabelSelector, PartialEq, Eq, Serialize, omit_empty)]
pub struct LabelSelector {
    /// Labels that must have these values.
    pub match_labels: BTreeMap<String, String>,
    /// Further requirements.
    pub match_expressions: Vec<LabelSelectorRequirement>,
}

impl LabelSelector {
    /// The selector to match with; an empty one matches everything.
    ///
    /// # Errors
    /// If an operator is unknown, or there are more than [`REQUIREMENTS_MAX`] requirements.
    pub fn to_selector(&self) -> Result<Selector, SelectorError> {
        let mut selector = Selector::from_map(&self.match_labels);
        for expression in &self.match_expressions {
            let operator = match expression.operator.variant() {
                Some(LabelSelectorOperator::In) => LabelOperator::In,
                Some(LabelSelectorOperator::NotIn) => LabelOperator::NotIn,
                Some(LabelSelectorOperator::Exists) => LabelOperator::Exists,
                Some(LabelSelectorOperator::DoesNotExist) => LabelOperator::DoesNotExist,
                None => return Err(SelectorError::Operator(expression.operator.to_string())),
            };
            let mut values = expression.values.clone();
            values.sort();
            selector.requirements.push(Requirement {
                key: expression.key.clone(),
                operator,
                values,
            });
        }
        check_count(selector.requirements.len())?;
        selector.requirements.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(selector)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn operators_match_as_in_kubernetes() {
        let labels = json!({"a": "b", "n": "5", "empty": ""});
        for (text, want) in [
            ("", true),
            ("a=b", true),
            ("a==b,n", true),
            ("a!=b", false),
            ("z!=b", true),
            ("a in (x,b)", true),
            ("a notin (b)", false),
            ("z notin (b)", true),
            ("!z", true),
            ("!a", false),
            ("n>4,n<6", true),
            ("n>5", false),
            ("empty=", true),
            ("z=", false),
            ("a in (,b)", true),
            ("empty in (x,)", true),
            ("empty in (x)", false),
        ] {
            assert_eq!(
                Selector::parse(text).expect(text).matches(&labels),
                want,
                "{text}"
            );
        }
    }

    #[test]
    fn malformed_text_is_refused() {
        for text in [
            "a=b=c",
            "a in b",
            "=",
            "a,",
            "a in (b",
            "x y",
            "a>b",
            "bad key!=1",
            "-a=b",
        ] {
            assert!(Selector::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn requirements_are_limited() {
        let text = |n| vec!["!k"; n].join(",");
        assert!(Selector::parse(&text(REQUIREMENTS_MAX)).is_ok());
        assert!(Selector::parse(&text(REQUIREMENTS_MAX + 1)).is_err());
        let label_selector = LabelSelector {
            match_expressions: vec![
                LabelSelectorRequirement {
                    key: "k".into(),
                    operator: "DoesNotExist".into(),
                    values: vec![],
                };
                REQUIREMENTS_MAX + 1
            ],
            ..LabelSelector::default()
        };
        assert!(label_selector.to_selector().is_err());
    }

    #[test]
    fn text_form_round_trips() {
        for text in ["a=b,c!=d", "e in (f,g),h notin (i)", "!k,j", "l>1,m<2"] {
            let s = Selector::parse(text).expect(text);
            assert_eq!(Selector::parse(&s.to_string()).expect("parses again"), s);
        }
    }
}

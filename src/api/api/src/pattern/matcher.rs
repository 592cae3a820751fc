//! [`Matcher`]: a compiled regular expression that stays small if it repeats Unicode classes.
//!
//! Go compiles a class to one instruction. The `regex` crate compiles it to an automaton over UTF-8
//! and copies that for each repetition, so `\pL{1,255}` takes megabytes. Such an expression is
//! compiled for an [`Alphabet`] instead, into which the text is translated.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use regex::{Regex, RegexBuilder};
use regex_automata::hybrid::dfa::DFA;
use regex_syntax::hir::{
    Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition,
};

use super::TranslatedPattern;

/// The work of a search for each byte and each unit of the expression, if its states do not fit
/// their cache. Shorter searches are charged less: the cache nearly always serves them.
const SEARCH_WORK: usize = 8;
const SHORT_SEARCH_STEPS: usize = 1 << 20;

/// The maximum memory of the state cache, per thread.
const STATES_BYTES_MAX: usize = 1 << 20;

/// The limit for the different classes of an expression together. `\pL` has about 700 ranges.
const RANGES_MAX: usize = 8192;

const FIRST_BEYOND_ASCII: char = '\u{80}';

/// A compiled expression. Clones share it.
#[derive(Clone, Debug)]
pub struct Matcher {
    regex: Regex,
    units: usize,
    parse_work: usize,
    alphabet: Option<Arc<Alphabet>>,
}

impl Matcher {
    /// Compiles a result of [`translate_go_regex`](super::translate_go_regex). Returns `None` if
    /// it needs more than `bytes_max`, or has an unknown Unicode class.
    pub fn new(translated: &TranslatedPattern, bytes_max: usize) -> Option<Matcher> {
        let charge_for_parsing = || {
            kontiki_cost::charge(translated.parse_work);
            kontiki_cost::reserve(translated.parse_bytes);
        };
        let build = |expression: &str| {
            charge_for_parsing();
            let mut builder = RegexBuilder::new(expression);
            builder.size_limit(bytes_max);
            builder.dfa_size_limit(STATES_BYTES_MAX).build()
        };
        let (regex, alphabet) = match build(&translated.text) {
            Err(regex::Error::CompiledTooBig(_)) => {
                charge_for_parsing();
                let parsed = regex_syntax::parse(&translated.text).ok()?;
                let alphabet =
                    Alphabet::of(&parsed).filter(|a| size_of_val(&*a.runs) <= bytes_max)?;
                let narrowed = narrow(&parsed, &alphabet.characters());
                (build(&narrowed.to_string()), Some(alphabet.into()))
            }
            built => (built, None),
        };
        let regex = regex.ok()?;
        Some(Matcher {
            regex,
            units: translated.units,
            parse_work: translated.parse_work,
            alphabet,
        })
    }

    /// Whether the expression matches somewhere in the text.
    pub fn is_match(&self, text: &str) -> bool {
        let text = self.translate(text);
        if text.len() * self.units > SHORT_SEARCH_STEPS
            && let Some(is_match) = self.is_match_in_linear_time(&text)
        {
            return is_match;
        }
        self.charge_search(&text);
        self.regex.is_match(&text)
    }

    /// `None` if the states do not fit their cache, when the `regex` crate would go on slowly.
    fn is_match_in_linear_time(&self, text: &str) -> Option<bool> {
        kontiki_cost::charge(self.parse_work + text.len() * SEARCH_WORK);
        let config = DFA::config()
            .cache_capacity(STATES_BYTES_MAX)
            .minimum_cache_clear_count(Some(1));
        let dfa = DFA::builder()
            .configure(config)
            .build(self.regex.as_str())
            .ok()?;
        let input = regex_automata::Input::new(text).earliest(true);
        Some(
            dfa.try_search_fwd(&mut dfa.create_cache(), &input)
                .ok()?
                .is_some(),
        )
    }

    /// Calls `visit` with the first `count` matches that do not overlap.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn for_each_match<'t, E>(
        &self,
        text: &'t str,
        count: usize,
        mut visit: impl FnMut(&'t str) -> Result<(), E>,
    ) -> Result<(), E> {
        self.charge_search(text);
        let translated = self.translate(text);
        let (mut rest, mut end) = (text, 0);
        // Both texts have the same number of characters, but not of bytes.
        let mut take = |part: &str| {
            let lengths = rest.chars().zip(part.chars()).map(|(c, _)| c.len_utf8());
            let taken;
            (taken, rest) = rest.split_at(lengths.sum());
            taken
        };
        for found in self.regex.find_iter(&translated).take(count) {
            take(&translated[end..found.start()]);
            visit(take(found.as_str()))?;
            end = found.end();
            // Each search may read to the end of the text.
            kontiki_cost::charge((translated.len() - end) / 4);
        }
        Ok(())
    }

    fn charge_search(&self, text: &str) {
        let steps = text.len() * self.units;
        kontiki_cost::charge(steps + steps.saturating_sub(SHORT_SEARCH_STEPS) * SEARCH_WORK);
    }

    fn translate<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match &self.alphabet {
            Some(alphabet) if !text.is_ascii() => text.chars().map(|c| alphabet.get(c)).collect(),
            _ => text.into(),
        }
    }
}

/// ASCII, and one character for all others that an expression does not tell apart.
#[derive(Debug)]
struct Alphabet {
    /// The first character of each run beyond ASCII and the one that stands for the run, sorted.
    runs: Vec<(char, char)>,
}

impl Alphabet {
    /// Returns `None` if the classes of the expression are too many or too large.
    fn of(expression: &Hir) -> Option<Alphabet> {
        let (mut classes, mut literals) = (Vec::new(), BTreeSet::new());
        collect(expression, &mut classes, &mut literals)?;
        // The classes that start or end at a character, with a bit for each.
        let mut changes = BTreeMap::from([(FIRST_BEYOND_ASCII, 0_u64)]);
        let mut add = |first: char, last: char, bit: u64| {
            for bound in [Some(first), (last..=char::MAX).nth(1)]
                .into_iter()
                .flatten()
            {
                *changes.entry(bound.max(FIRST_BEYOND_ASCII)).or_default() ^= bit;
            }
        };
        for (index, class) in classes.iter().enumerate() {
            class
                .iter()
                .for_each(|range| add(range.start(), range.end(), 1 << index));
        }
        literals.iter().for_each(|c| add(*c, *c, 0));
        let (mut containing, mut representatives) = (0, HashMap::new());
        let runs = changes.into_iter().map(|(first, changed)| {
            containing ^= changed;
            let key = (containing, literals.get(&first));
            (first, *representatives.entry(key).or_insert(first))
        });
        Some(Alphabet {
            runs: runs.collect(),
        })
    }

    fn get(&self, c: char) -> char {
        let started = &self.runs[..self.runs.partition_point(|(first, _)| *first <= c)];
        started
            .last()
            .map_or(c, |(_, representative)| *representative)
    }

    fn characters(&self) -> ClassUnicode {
        let others = self.runs.iter().map(|(_, c)| (*c, *c));
        class_of(others.chain([('\0', '\x7f')]))
    }
}

/// Adds the different classes that are not only ASCII, and the literal characters. Returns `None`
/// beyond the limits.
fn collect<'a>(
    expression: &'a Hir,
    classes: &mut Vec<&'a ClassUnicode>,
    literals: &mut BTreeSet<char>,
) -> Option<()> {
    match expression.kind() {
        HirKind::Class(Class::Unicode(class)) if !class.is_ascii() && !classes.contains(&class) => {
            classes.push(class);
            let ranges: usize = classes.iter().map(|class| class.ranges().len()).sum();
            (classes.len() <= u64::BITS as usize && ranges <= RANGES_MAX).then_some(())
        }
        HirKind::Literal(literal) => {
            literals.extend(str::from_utf8(&literal.0).ok()?.chars());
            Some(())
        }
        other => other
            .subs()
            .iter()
            .try_for_each(|e| collect(e, classes, literals)),
    }
}

fn class_of(ranges: impl IntoIterator<Item = (char, char)>) -> ClassUnicode {
    ClassUnicode::new(
        ranges
            .into_iter()
            .map(|(a, b)| ClassUnicodeRange::new(a, b)),
    )
}

/// The expression with only these characters in its classes.
fn narrow(expression: &Hir, characters: &ClassUnicode) -> Hir {
    let all = |parts: &[Hir]| parts.iter().map(|e| narrow(e, characters)).collect();
    match expression.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            let mut class = class.clone();
            class.intersect(characters);
            Hir::class(Class::Unicode(class))
        }
        HirKind::Repetition(repetition) => {
            let mut sub = narrow(&repetition.sub, characters);
            // Without a group, the text of `(?:a+)?` would be that of a lazy repetition.
            if matches!(sub.kind(), HirKind::Repetition(_)) {
                sub = Hir::capture(Capture {
                    index: 1,
                    name: None,
                    sub: sub.into(),
                });
            }
            Hir::repetition(Repetition {
                sub: sub.into(),
                ..*repetition
            })
        }
        HirKind::Capture(capture) => narrow(&capture.sub, characters),
        HirKind::Concat(parts) => Hir::concat(all(parts)),
        HirKind::Alternation(parts) => Hir::alternation(all(parts)),
        _ => expression.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::translate_go_regex;

    #[test]
    fn a_long_search_is_costly_only_if_its_states_do_not_fit() {
        let text = String::from_iter((0..60_000).map(|n| format!("{n:b}")));
        let is_match = |pattern| {
            let translated = translate_go_regex(pattern).expect("it is valid");
            let matcher = Matcher::new(&translated, 1 << 20).expect("it fits");
            kontiki_cost::RequestBudget::DEFAULT.run(|| matcher.is_match(&text))
        };
        assert_eq!(is_match("key-[a-z]{500}"), Ok(false));
        assert_eq!(is_match("key-[a-z]{500}|1{15}"), Ok(true));
        assert!(is_match("1[01]{500}[a-z]").is_err());
    }

    #[test]
    fn many_large_classes_are_refused() {
        let classes = ('←'..).take(20).map(|c| format!(r"[\pL{c}]"));
        let translated = translate_go_regex(&String::from_iter(classes)).expect("it is valid");
        assert!(Matcher::new(&translated, 128 << 10).is_none());
    }

    #[test]
    fn repeated_unicode_classes_fit_and_match_as_without_a_limit() {
        let texts = [
            "",
            "abc",
            "Größe: 東京 ٣ é€\u{d7ff}\u{e000}\u{10ffff}\u{80}",
            "éàé Kſ\u{212a} ßẞ x",
            &"ж".repeat(41),
        ];
        for pattern in [
            r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,40}$",
            r"[^\p{C}]{1,40}",
            r"é\pL{1,30}?é|\b\p{Lu}.",
            r"(?i)k\pL{1,30}|ß",
            r"(?:(?:\pL{1,30})+)?\PL",
        ] {
            let translated = translate_go_regex(pattern).expect("it is valid");
            let small = Matcher::new(&translated, 128 << 10).expect(pattern);
            let large = Matcher::new(&translated, usize::MAX).expect(pattern);
            assert!(small.alphabet.is_some() && large.alphabet.is_none());
            for text in texts {
                let mut found = Vec::new();
                let visited = small.for_each_match(text, usize::MAX, |part| {
                    found.push(part);
                    Ok::<_, ()>(())
                });
                let expected = Vec::from_iter(large.regex.find_iter(text).map(|m| m.as_str()));
                assert_eq!((visited, found), (Ok(()), expected), "{pattern}");
                assert_eq!(small.is_match(text), large.is_match(text), "{pattern}");
            }
        }
    }
}

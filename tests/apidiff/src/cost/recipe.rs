//! [`Recipe`]: requests as short templates. `«a:text»` repeats its text along the dimension `a`, and
//! `§` in it is the number of the copy.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};

pub(super) const BODY_BYTES_MAX: usize = 3 << 20;
const GROUPS: [&str; 3] = ["«a:", "«b:", "«c:"];
/// What strings are lengthened with, as JSON.
const FILLERS: [&str; 8] = ["a", "a", "9", "a.", "/a", "$(a)", "<", "\\n"];

/// One request.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RecipeStep {
    /// Empty for the administrator.
    pub(super) user: String,
    /// The method, and the path with its query.
    pub(super) request: String,
    /// `name: value`, separated by `|`.
    pub(super) headers: String,
    pub(super) body: String,
    /// The name of the object that it stores until the end of the recipe.
    pub(super) creates: String,
    /// Sends it on so many connections and streams, and reads nothing.
    pub(super) unread: Option<[usize; 2]>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Recipe {
    pub(super) sizes: [usize; 3],
    steps: Vec<RecipeStep>,
}

impl Recipe {
    pub(super) fn new(steps: Vec<RecipeStep>) -> Recipe {
        Recipe {
            sizes: [4; 3],
            steps,
        }
    }

    fn templates(&self) -> impl Iterator<Item = &String> {
        self.steps
            .iter()
            .flat_map(|s| [&s.request, &s.headers, &s.body])
    }

    pub(super) fn dimensions(&self) -> impl Iterator<Item = usize> {
        (0..GROUPS.len()).filter(move |d| self.templates().any(|t| t.contains(GROUPS[*d])))
    }

    /// `None` if a request is too large.
    pub(super) fn expand(&self) -> Option<Vec<RecipeStep>> {
        let mut steps = self.steps.clone();
        for step in &mut steps {
            for text in [&mut step.request, &mut step.headers, &mut step.body] {
                *text = expand(text, self.sizes)?;
            }
        }
        Some(steps)
    }

    /// The sizes, and the surroundings of the first groups.
    pub(super) fn summary(&self) -> String {
        let text = Vec::from_iter(self.templates().flat_map(|t| t.chars()));
        let starts = (0..text.len()).filter(|i| text[*i] == '«').take(4);
        let around =
            |i: usize| String::from_iter(&text[i.saturating_sub(20)..text.len().min(i + 30)]);
        format!(
            "{:?} {}",
            self.sizes,
            Vec::from_iter(starts.map(around)).join(" … ")
        )
    }

    /// Adds up to three groups, and makes room for their growth.
    pub(super) fn mutate(mut self, rng: &mut StdRng) -> Recipe {
        self.sizes = self
            .sizes
            .map(|size| rng.random_range(2..8_usize) + (size >> rng.random_range(2..12_u32)));
        for _ in 0..rng.random_range(1..=3) {
            let index = rng.random_range(0..self.steps.len());
            let old = self.steps[index].body.clone();
            let name = &self.steps[0].creates;
            if let Some(new) = (0..8).find_map(|_| amplify(&old, name, rng)) {
                // An update is often dearest if the stored object is large too.
                let changes_all = rng.random_bool(0.7);
                for (i, step) in self.steps.iter_mut().enumerate() {
                    if i == index || changes_all && step.body == old {
                        step.body.clone_from(&new);
                    }
                }
            } else if self.steps[index].request.starts_with("GET") {
                let connections: usize = 1 << rng.random_range(0..9_u32);
                self.steps[index].unread = Some([connections, 1024 / connections]);
            }
        }
        self
    }
}

/// `None` if the text is too large, or its groups are not balanced.
fn expand(template: &str, sizes: [usize; 3]) -> Option<String> {
    let mut outer = Vec::new();
    let mut text = String::new();
    let mut rest = template;
    while let Some(at) = rest.find(['«', '»']) {
        text.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(dimension) = GROUPS.iter().position(|group| rest.starts_with(*group)) {
            outer.push((std::mem::take(&mut text), sizes[dimension]));
            rest = &rest[GROUPS[dimension].len()..];
            continue;
        }
        rest = rest.strip_prefix('»')?;
        let (before, count) = outer.pop()?;
        let item = std::mem::replace(&mut text, before);
        if item.len().max(1) * count > BODY_BYTES_MAX {
            return None;
        }
        match Vec::from_iter(item.split('§')).as_slice() {
            [_] => text.push_str(&item.repeat(count)),
            parts => text.extend((1..=count).map(|n| parts.join(n.to_string().as_str()))),
        }
    }
    text.push_str(rest);
    (outer.is_empty() && text.len() <= BODY_BYTES_MAX).then_some(text)
}

/// The items of lists and the entries of maps in JSON, each with the bracket that it is in.
fn members(json: &str) -> Vec<(u8, Range<usize>)> {
    let (mut open, mut found) = (Vec::new(), Vec::new());
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, byte) in json.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'[' | b'{' => open.push((byte, at + 1)),
            b',' | b']' | b'}' => {
                if let Some((bracket, start)) = open.pop() {
                    found.extend((start < at).then_some((bracket, start..at)));
                    open.extend((byte == b',').then_some((bracket, at + 1)));
                }
            }
            _ => {}
        }
    }
    found
}

/// Makes a list long, a map wide, a string long or a value deep. The object keeps its name and
/// kind.
fn amplify(json: &str, name: &str, rng: &mut StdRng) -> Option<String> {
    let is_balanced = |text: &str| expand(text, [1; 3]).is_some();
    let choice: u8 = rng.random_range(0..10);
    let mut members = members(json);
    members.retain(|(bracket, _)| match choice {
        0..5 => *bracket == b'[',
        5 | 6 => *bracket == b'{',
        _ => true,
    });
    let (bracket, range) = members.choose(rng)?.clone();
    let old = &json[range.clone()];
    let fixed = [
        r#""apiVersion""#,
        r#""kind""#,
        &format!(r#""name":"{name}""#),
    ]
    .map(|start| old.starts_with(start));
    if fixed.contains(&true) || !is_balanced(old) {
        return None;
    }
    let group = GROUPS.choose(rng)?;
    let new = match choice {
        0 | 1 => format!("{group}{old},»{old}"),
        2 | 3 if old.contains(r#""name":""#) => format!(
            "{group}{},»{old}",
            old.replace(r#""name":""#, r#""name":"n§"#)
        ),
        2..5 => {
            let item = format!("{old},")
                .replace("\",", "§\",")
                .replace("\"}", "§\"}");
            format!("{group}{item}»{old}")
        }
        5 | 6 => format!("{group}{},»{old}", old.replacen("\":", "§\":", 1)),
        7 | 8 => format!(
            "{}{group}{}»\"",
            old.strip_suffix('"')?,
            FILLERS.choose(rng)?
        ),
        _ => {
            members.retain(|(b, r)| *b == bracket && range.start < r.start && r.end < range.end);
            let inner = members.choose(rng)?.1.clone();
            let (before, after) = (&json[range.start..inner.start], &json[inner.end..range.end]);
            (is_balanced(before) && is_balanced(after))
                .then(|| format!("{group}{before}»{}{group}{after}»", &json[inner]))?
        }
    };
    Some(format!(
        "{}{new}{}",
        &json[..range.start],
        &json[range.end..]
    ))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn groups_are_repeated_and_numbered_up_to_the_limit() {
        assert_eq!(
            expand("«a:§«b:x»,».", [2, 3, 1]).as_deref(),
            Some("1xxx,2xxx,.")
        );
        assert_eq!(expand("«a:«a:x»»", [2000; 3]), None);
    }

    #[test]
    fn amplified_json_is_json() {
        let rng = &mut StdRng::seed_from_u64(0);
        let json = r#"{"a":[{"name":"b","c":["d",1]}],"e":{"f":"[g"}}"#;
        for template in (0..200).filter_map(|_| amplify(json, "", rng)) {
            let text = expand(&template, [3; 3]).expect("it is small");
            assert!(
                serde_json::from_str::<kontiki_json::Value>(&text).is_ok(),
                "{text}"
            );
        }
    }
}

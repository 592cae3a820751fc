//! Shrinks a case: removes requests, options and parts of bodies while a difference remains.

use std::collections::VecDeque;

use anyhow::Result;
use kontiki_json::Value;

use super::compare::escape;
use super::request::{JSON, Request};

/// The number of requests after which a case is returned as it is.
const REQUESTS_MAX: usize = 600;

/// What identifies an object or a patch operation, and is never removed.
const KEPT: [&str; 4] = ["/apiVersion", "/kind", "/metadata", "/metadata/name"];
const KEPT_IN_OPERATIONS: [&str; 3] = ["/op", "/path", "/value"];

/// Returns a small case for which `differs` holds, as it does for the given one. The last request,
/// whose answers differ, stays the last.
pub(super) fn shrink(
    case: Vec<Request>,
    differs: &mut dyn FnMut(&[Request]) -> Result<bool>,
) -> Result<Vec<Request>> {
    let mut shrinker = Shrinker {
        case,
        differs,
        requests: 0,
    };
    shrinker.attempt(|case| drop(case.drain(..case.len() - 1)))?;
    for step in (0..shrinker.case.len() - 1).rev() {
        shrinker.attempt(|case| drop(case.remove(step)))?;
    }
    for step in (0..shrinker.case.len()).rev() {
        // A single dry run stays one, as that is faster.
        let kept = usize::from(shrinker.case.len() == 1 && shrinker.case[0].query.len() == 1);
        for option in (kept..shrinker.case[step].query.len()).rev() {
            shrinker.attempt(|case| drop(case[step].query.remove(option)))?;
        }
        shrinker.attempt(|case| case[step].accept = JSON)?;
        shrinker.shrink_body(step)?;
    }
    Ok(shrinker.case)
}

struct Shrinker<'a> {
    case: Vec<Request>,
    differs: &'a mut dyn FnMut(&[Request]) -> Result<bool>,
    requests: usize,
}

impl Shrinker<'_> {
    /// Keeps a change if the difference remains.
    fn attempt(&mut self, change: impl FnOnce(&mut Vec<Request>)) -> Result<()> {
        let mut candidate = self.case.clone();
        change(&mut candidate);
        if self.requests < REQUESTS_MAX && candidate != self.case {
            self.requests += candidate.len();
            if (self.differs)(&candidate)? {
                self.case = candidate;
            }
        }
        Ok(())
    }

    /// Removes large parts before small ones.
    fn shrink_body(&mut self, step: usize) -> Result<()> {
        let mut parents = VecDeque::from([String::new()]);
        while let Some(parent) = parents.pop_front() {
            for key in keys(self.case[step].body.pointer(&parent)).iter().rev() {
                let pointer = format!("{parent}/{}", escape(key));
                let in_operation =
                    pointer.trim_start_matches(|c: char| c == '/' || c.is_ascii_digit());
                let is_kept = KEPT.contains(&pointer.as_str())
                    || KEPT_IN_OPERATIONS.iter().any(|k| k[1..] == *in_operation);
                if !is_kept {
                    self.attempt(|case| remove(case[step].body.pointer_mut(&parent), key))?;
                }
            }
            let remaining = keys(self.case[step].body.pointer(&parent));
            parents.extend(
                remaining
                    .iter()
                    .map(|key| format!("{parent}/{}", escape(key))),
            );
        }
        Ok(())
    }
}

fn keys(parent: Option<&Value>) -> Vec<String> {
    match parent {
        Some(Value::Object(fields)) => fields.keys().cloned().collect(),
        Some(Value::Array(items)) => (0..items.len()).map(|i| i.to_string()).collect(),
        _ => Vec::new(),
    }
}

fn remove(parent: Option<&mut Value>, key: &str) {
    match (parent, key.parse()) {
        (Some(Value::Object(fields)), _) => drop(fields.remove(key)),
        (Some(Value::Array(items)), Ok(index)) => drop(items.remove(index)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn only_what_the_difference_needs_remains() {
        let post = |body| Request::new("POST", "/a").with_body(JSON, body);
        let get = Request::new("GET", "/a").with_option("limit=1");
        let case = vec![
            post(json!({"kind": "A", "x/y": {"ports": [{"a": 1}, {"a": 2, "b": 3}, {}]}, "z": 1})),
            post(json!({"kind": "B"})),
            get.clone().with_option("pretty=1"),
        ];
        let mut differs = |case: &[Request]| {
            let has_port = case[0].body.to_string().contains(r#""a":2"#);
            Ok(has_port && case[case.len() - 1].query.contains(&get.query[0]))
        };
        let small = shrink(case, &mut differs).expect("no error");
        assert_eq!(
            small,
            [
                post(json!({"kind": "A", "x/y": {"ports": [{"a": 2}]}})),
                get
            ]
        );
    }

    #[test]
    fn shrinking_is_bounded() {
        let case = vec![Request::new("POST", "/a").with_body(JSON, vec![0; 2000].into())];
        let mut attempts = 0;
        let mut differs = |_: &[Request]| {
            attempts += 1;
            Ok(false)
        };
        shrink(case, &mut differs).expect("no error");
        assert_eq!(attempts, REQUESTS_MAX);
    }
}

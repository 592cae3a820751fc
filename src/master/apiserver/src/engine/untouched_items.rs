//! [`UntouchedItems`]: sets aside the items of long lists that a patch has left alone, so that only
//! the others are checked and defaulted.

use kontiki_json::Value;

/// Fewer items are not worth it.
const ITEMS_MIN: usize = 32;

/// The items that were taken from the start and the end of each list, by its JSON pointer.
#[derive(Default)]
pub(super) struct UntouchedItems(Vec<(String, Vec<Value>, Vec<Value>)>);

fn is_same(new: &Value, old: &Value) -> bool {
    matches!((new, old), (Value::Object(new), Value::Object(old)) if new.is_same_as(old))
}

impl UntouchedItems {
    /// Takes them out of a patched object. No list becomes empty.
    pub(super) fn take(new: &mut Value, old: &Value) -> UntouchedItems {
        let mut items = UntouchedItems::default();
        items.take_below(new, old, &mut Vec::new());
        items
    }

    fn take_below<'a>(&mut self, new: &mut Value, old: &'a Value, path: &mut Vec<Step<'a>>) {
        kontiki_cost::step();
        match (new, old) {
            (Value::Object(new), Value::Object(old)) if !new.is_same_as(old) => {
                for (name, old) in old.iter().filter(|(_, v)| v.is_array() || v.is_object()) {
                    if let Some(new) = new.get_mut(name) {
                        path.push(Step::Field(name));
                        self.take_below(new, old, path);
                        path.pop();
                    }
                }
            }
            (Value::Array(new), Value::Array(old)) if new.len() > ITEMS_MIN => {
                let pairs = new[..new.len() - 1].iter().zip(old);
                let start = pairs.take_while(|(new, old)| is_same(new, old)).count();
                let pairs = new[start + 1..].iter().rev().zip(old.iter().rev());
                let end = pairs.take_while(|(new, old)| is_same(new, old)).count();
                if start + end >= ITEMS_MIN {
                    let last = new.split_off(new.len() - end);
                    let pointer = path.iter().map(Step::to_pointer).collect();
                    self.0.push((pointer, new.drain(..start).collect(), last));
                }
            }
            (Value::Array(new), Value::Array(old)) => {
                for (index, (new, old)) in new.iter_mut().zip(old).enumerate() {
                    path.push(Step::Index(index));
                    self.take_below(new, old, path);
                    path.pop();
                }
            }
            _ => {}
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts them back. Returns false if a list is gone.
    pub(super) fn restore(self, new: &mut Value) -> bool {
        self.0.into_iter().all(|(pointer, first, last)| {
            let Some(Value::Array(items)) = new.pointer_mut(&pointer) else {
                return false;
            };
            items.splice(..0, first);
            items.extend(last);
            true
        })
    }
}

enum Step<'a> {
    Field(&'a str),
    Index(usize),
}

impl Step<'_> {
    fn to_pointer(&self) -> String {
        match self {
            Step::Field(name) => format!("/{}", name.replace('~', "~0").replace('/', "~1")),
            Step::Index(index) => format!("/{index}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn only_the_changed_part_of_a_long_list_stays() {
        let items = Vec::from_iter((0..100).map(|n| json!({"n": n})));
        let old = json!({"a": [{"long": items, "short": [{"n": 0}]}]});
        let old = Value::from_encoded(old.to_vec().into()).expect("an object");
        for changed in [0, 50, 99] {
            let mut new = old.clone();
            new["a"][0]["long"][changed]["n"] = "x".into();
            let whole = new.clone();
            let taken = UntouchedItems::take(&mut new, &old);
            let want = json!({"a": [{"long": [{"n": "x"}], "short": [{"n": 0}]}]});
            assert_eq!(new, want);
            assert!(taken.restore(&mut new));
            assert_eq!(new, whole);
        }
        // A list that was copied to another place is checked there.
        let mut new = old.clone();
        new["a"][0]["short"] = old["a"][0]["long"].clone();
        UntouchedItems::take(&mut new, &old);
        assert_eq!(new["a"][0]["short"], old["a"][0]["long"]);
    }
}

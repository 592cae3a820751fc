//! [`KnownUsage`]: what each object used at the last count of a quota, so that the next count
//! decodes only the objects that have changed.

use std::collections::HashMap;
use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use kontiki_api::Quantity;
use kontiki_json::Value;
use kontiki_model::resource_list::ResourceList;

/// The amounts of one object, in the order of the names that the quota tracks for its resource.
type Amounts = Box<[Option<Quantity>]>;

/// The usage of objects under one quota, by a hash of their stored form.
#[derive(Default)]
pub(super) struct KnownUsage {
    spec: Value,
    hasher: RandomState,
    previous: HashMap<u64, Amounts>,
    current: HashMap<u64, Amounts>,
}

impl KnownUsage {
    /// Begins a count. Objects that the last one has not seen are forgotten, and all of them if the
    /// quota's spec has changed.
    pub(super) fn begin(&mut self, spec: &Value) {
        self.previous = std::mem::take(&mut self.current);
        if self.spec != *spec {
            self.spec = spec.clone();
            self.previous.clear();
        }
    }

    /// Adds the usage of an object to `used`, which has all `tracked` names. `calculate` returns
    /// the usage, and whether it depends on nothing but the object.
    pub(super) fn add(
        &mut self,
        used: &mut ResourceList,
        tracked: &[&String],
        object: &[u8],
        calculate: impl FnOnce() -> (ResourceList, bool),
    ) {
        let hash = self.hasher.hash_one(object);
        let known = self.previous.remove(&hash).map(|amounts| (amounts, true));
        let (amounts, is_lasting) = known.unwrap_or_else(|| {
            let (usage, is_lasting) = calculate();
            let amounts = tracked.iter().map(|name| usage.get(*name).copied());
            (amounts.collect(), is_lasting)
        });
        for (name, amount) in tracked.iter().zip(&amounts) {
            if let (Some(sum), Some(amount)) = (used.get_mut(*name), amount) {
                *sum = *sum + *amount;
            }
        }
        if is_lasting {
            self.current.insert(hash, amounts);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    /// Counts objects that use as many pods as they have bytes. Returns the sum and the objects
    /// that were decoded.
    fn count(known: &mut KnownUsage, spec: &Value, objects: &[&str]) -> (Quantity, Vec<String>) {
        let name = "pods".to_owned();
        let mut used = ResourceList::from([(name.clone(), Quantity::ZERO)]);
        let mut decoded = Vec::new();
        known.begin(spec);
        for object in objects {
            known.add(&mut used, &[&name], object.as_bytes(), || {
                decoded.push((*object).to_owned());
                let amount = Quantity::from_units(object.len().try_into().expect("small"));
                ([(name.clone(), amount)].into(), *object != "ending")
            });
        }
        (used[&name], decoded)
    }

    #[test]
    fn a_count_decodes_only_what_may_have_changed() {
        let (mut known, spec) = (KnownUsage::default(), json!({}));
        count(&mut known, &spec, &["a", "bb", "ending"]);
        let (sum, decoded) = count(&mut known, &spec, &["a", "ccc", "ending"]);
        assert_eq!(sum, Quantity::from_units(10));
        assert_eq!(decoded, ["ccc", "ending"]);
        let scoped = json!({"scopes": ["BestEffort"]});
        assert_eq!(count(&mut known, &scoped, &["a"]).1, ["a"]);
    }
}

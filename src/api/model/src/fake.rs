//! A fake for tests.

use kontiki_api::{ObjectReader, PodReferences, object};
use kontiki_json::Value;

use crate::generated::core_v1::Pod;
use crate::pod_references::referenced_objects;

/// A fixed set of objects for tests: group, plural name and object.
pub struct FakeObjectReader(pub Vec<(&'static str, &'static str, Value)>);

impl ObjectReader for FakeObjectReader {
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        self.0
            .iter()
            .filter(|(g, p, _)| *g == group && *p == plural)
            .find(|(_, _, o)| object::name(o) == name && object::namespace(o) == namespace)
            .map(|(_, _, o)| o.clone())
    }

    fn for_each(&self, group: &str, plural: &str, visit: &mut dyn FnMut(&Value)) {
        self.0
            .iter()
            .filter(|(g, p, _)| *g == group && *p == plural)
            .for_each(|(_, _, o)| visit(o));
    }

    fn any_pod_on_node(
        &self,
        node: &str,
        predicate: &mut dyn FnMut(&PodReferences<'_>) -> bool,
    ) -> bool {
        let pods = self.0.iter().filter(|(_, plural, _)| *plural == "pods");
        let mut bound = pods.filter(|(_, _, o)| Pod::of(o).spec().node_name().get() == node);
        bound.any(|(_, _, o)| {
            predicate(&PodReferences {
                namespace: object::namespace(o),
                name: object::name(o),
                // One `plural/name` per line.
                reference_lines: &referenced_objects(o).join("\n"),
            })
        })
    }
}

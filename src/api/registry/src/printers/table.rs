//! [`Printer`]: the table of a kind in a served version.

use jiff::Timestamp;
use kontiki_api::KubernetesVersion;
use kontiki_json::Value;

use super::{Column, EARLIER_COLUMNS, columns, row};
use crate::strategy::Strategy;

/// Makes the tables of a kind, as a version of Kubernetes has them.
#[derive(Clone, Copy)]
pub struct Printer<'a> {
    /// As in `Pod`.
    pub kind: &'a str,
    /// It has the cells.
    pub strategy: &'a dyn Strategy,
    /// The served version.
    pub version: KubernetesVersion,
}

impl<'a> Printer<'a> {
    fn has_own_columns(self) -> bool {
        self.version.minor() >= self.strategy.own_columns_since_minor()
    }

    /// The columns of the table.
    pub fn columns(self) -> Vec<&'a Column> {
        if !self.has_own_columns() {
            return columns("").iter().collect();
        }
        let is_earlier = self.version != KubernetesVersion::newest();
        let earlier = EARLIER_COLUMNS.get(self.kind).filter(|_| is_earlier);
        let in_version = |column: &'a Column| {
            // A custom resource may have the name of a built-in kind, but not its table.
            let is_built_in = columns(self.kind).contains(column);
            let mut earlier = earlier.into_iter().flatten();
            (earlier.find(|other| is_built_in && other.name == column.name)).unwrap_or(column)
        };
        let all = self.strategy.columns(self.kind).iter();
        all.map(in_version).collect()
    }

    /// The cells of an object's row. `now` is for ages.
    pub fn row(self, object: &Value, now: Timestamp) -> Vec<Value> {
        match self.has_own_columns() {
            true => self.strategy.row(self.kind, object, now),
            false => row("", object, now, Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earlier_version_has_its_own_columns_and_descriptions() {
        let printers = |group, plural, kind| {
            let strategy = crate::strategy(group, plural);
            [KubernetesVersion::OLDEST, KubernetesVersion::newest()].map(|version| Printer {
                kind,
                strategy,
                version,
            })
        };
        let kind = "CustomResourceDefinition";
        let definitions = printers("apiextensions.k8s.io", "customresourcedefinitions", kind);
        assert_eq!(definitions.map(|p| p.columns().len()), [2, 8]);
        let cells = definitions.map(|p| p.row(&Value::Null, Timestamp::UNIX_EPOCH).len());
        assert_eq!(cells, [2, 8]);
        let bindings = printers("rbac.authorization.k8s.io", "rolebindings", "RoleBinding");
        let descriptions = bindings.map(|p| &p.columns()[1].description[..7]);
        assert_eq!(descriptions, ["RoleRef", "roleRef"]);
    }
}

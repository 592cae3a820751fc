//! The API server's strategy for IPAddresses: validation and table cells.

use jiff::Timestamp;
use kontiki_api::field::ErrorKind;
use kontiki_api::names;
use kontiki_api::object::name;
use kontiki_json::Value;
use kontiki_model::networking_v1::IPAddress;
use kontiki_model::{Field, Report};

use crate::core::service::ipaddress_reserves_its_address;
use crate::printers::age;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::{validate_canonical, validate_ip};

pub(crate) struct IpAddress;

impl Strategy for IpAddress {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["ip"],
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        let mut errors = Errors::new();
        let name = Value::from(name);
        let ip = validate_ip(&mut errors, Field::root(&name));
        validate_canonical(&mut errors, Field::root(&name), ip);
        errors.into_iter().map(|error| error.detail).collect()
    }

    fn has_unique_allocations(&self) -> bool {
        true
    }

    fn allocation_keys(&self, object: &Value) -> Vec<String> {
        // No other IPAddress or Service may hold this key. The objects for cluster IPs hold none:
        // they only show which Service has the address.
        let ip = ipaddress_reserves_its_address(object).then(|| format!("ip/{}", name(object)));
        ip.into_iter().collect()
    }

    fn shares_allocations_with(&self) -> Option<(&'static str, &'static str)> {
        Some(("", "services"))
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let parent = IPAddress::of(object).spec().parent_ref();
        if !parent.is_set() {
            errors.required(parent, "");
            return errors;
        }
        errors.check_text_unless_empty(parent.group(), names::dns1123_subdomain_errors);
        errors.check_required_text(parent.resource(), names::path_segment_errors);
        errors.check_required_text(parent.name(), names::path_segment_errors);
        errors.check_text(parent.namespace(), names::path_segment_errors);
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [parent, old] = [new, old].map(|object| IPAddress::of(object).spec().parent_ref());
        if !parent.equals(old) {
            let go_json = format!(
                "{{\"Group\":{:?},\"Resource\":{:?},\"Namespace\":{:?},\"Name\":{:?}}}",
                parent.group().get(),
                parent.resource().get(),
                parent.namespace().get(),
                parent.name().get()
            );
            errors.add_with_go_value(ErrorKind::Invalid, parent, go_json, "field is immutable");
        }
        errors
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let parent = IPAddress::of(object).spec().parent_ref();
        let mut text = parent.resource().get().to_lowercase();
        let group = parent.group().get().to_lowercase();
        for (separator, part) in [('.', &*group), ('/', parent.namespace().get())] {
            if !part.is_empty() {
                text = format!("{text}{separator}{part}");
            }
        }
        // Like upstream, it has a cell for the age, and no column.
        let parent = format!("{text}/{}", parent.name().get());
        vec![parent.into(), age(object, now)]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn names_are_addresses_and_a_parent_is_required() {
        assert!(IpAddress.validate_name("10.0.0.1", false).is_empty());
        assert_eq!(IpAddress.validate_name("2001:DB8::1", false).len(), 1);
        assert_eq!(IpAddress.validate_name("x", false).len(), 1);
        assert_eq!(
            error_paths(&IpAddress.validate(&empty_cluster_context(), &json!({"spec": {}}))),
            ["spec.parentRef"]
        );
        let with_parent =
            |n: &str| json!({"spec": {"parentRef": {"resource": "services", "name": n}}});
        assert_eq!(
            error_paths(&IpAddress.validate_update(
                &empty_cluster_context(),
                &with_parent("a"),
                &with_parent("b")
            )),
            ["spec.parentRef"]
        );
    }

    #[test]
    fn the_row_shows_the_parent() {
        let o = json!({"spec": {"parentRef": {"group": "example.com", "resource": "things", "namespace": "n", "name": "s"}}});
        assert_eq!(
            IpAddress.row("IPAddress", &o, Timestamp::UNIX_EPOCH)[1],
            "things.example.com/n/s"
        );
    }

    #[test]
    fn the_parent_has_valid_names() {
        let kind = &IpAddress;
        let base = defaulted(
            kind,
            json!({"spec": {"parentRef": {"resource": "services", "name":
            "a"}}}),
        );
        let cases = r#"
            {"group": "A", "resource": ".", "name": "/", "namespace": "%"} => ~.group Invalid,
                ~.resource Invalid, ~.name Invalid, ~.namespace Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec/parentRef", cases);
    }
}

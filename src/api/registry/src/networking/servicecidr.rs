//! The API server's strategy for ServiceCIDRs: validation and table cells.

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::Report;
use kontiki_model::networking_v1::ServiceCIDR;

use crate::printers::cells::joined;
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::network::{parse_legacy_cidr, validate_canonical, validate_cidr};

pub(crate) struct ServiceCidr;

impl Strategy for ServiceCidr {
    fn options(&self) -> KindOptions {
        KindOptions {
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        ServiceCIDR::of_mut(object).status().set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let cidrs = ServiceCIDR::of(object).spec().cidrs();
        if cidrs.is_empty() {
            errors.required(cidrs, "at least one CIDR required");
        } else if cidrs.len() > 2 {
            errors.invalid(cidrs, "may only hold up to 2 values");
            return errors;
        }
        for cidr in cidrs.iter() {
            let range = validate_cidr(&mut errors, cidr);
            validate_canonical(&mut errors, cidr, range);
        }
        let is_ipv4 =
            |i| parse_legacy_cidr(cidrs.item(i).get()).map(|range| range.addr().is_ipv4());
        if is_ipv4(1).is_some() && is_ipv4(0) == is_ipv4(1) {
            let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 \
                and 2001:db8::/64";
            errors.invalid(cidrs, why);
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [cidrs, old] = [new, old].map(|object| ServiceCIDR::of(object).spec().cidrs());
        // A range of the other family can be added.
        let is_extended = (old.len(), cidrs.len()) == (1, 2);
        if !is_extended && cidrs.len() != old.len() {
            errors.check_immutable(cidrs, old);
            return errors;
        }
        for (cidr, old) in cidrs.iter().zip(old.iter()) {
            errors.check_immutable(cidr, old);
        }
        if is_extended {
            errors.extend(self.validate(cx, new));
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![joined(ServiceCIDR::of(object).spec().cidrs().texts()).into()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_update_errors};
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn cidrs_are_canonical_and_one_per_family() {
        let error_fields = |c: Value| {
            error_paths(
                &ServiceCidr.validate(&empty_cluster_context(), &json!({"spec": {"cidrs": c}})),
            )
        };
        assert!(error_fields(json!(["10.0.0.0/24", "2001:db8::/64"])).is_empty());
        assert_eq!(error_fields(json!(["x"])), ["spec.cidrs[0]"]);
        assert_eq!(error_fields(json!(["10.0.0.1/24"])), ["spec.cidrs[0]"]);
        assert_eq!(
            error_fields(json!(["10.0.0.0/24", "10.1.0.0/24"])),
            ["spec.cidrs"]
        );
    }

    #[test]
    fn cidrs_are_immutable() {
        let with_cidr = |c: &str| json!({"spec": {"cidrs": [c]}});
        let e = ServiceCidr.validate_update(
            &empty_cluster_context(),
            &with_cidr("10.1.0.0/24"),
            &with_cidr("10.0.0.0/24"),
        );
        assert_eq!(error_paths(&e), ["spec.cidrs[0]"]);
    }

    #[test]
    fn ranges_are_canonical_and_stay() {
        let kind = &ServiceCidr;
        let base = defaulted(
            kind,
            json!({"spec": {"cidrs": ["10.0.0.0/24", "2001:db8::/64"]}}),
        );
        let cases = r#"
            {"cidrs": ["2001:DB8::/64"]} => ~.cidrs[0] Invalid;
        "#;
        assert_create_errors(kind, &base, "/spec", cases);
        let cases = r#"
            {"cidrs": ["10.0.0.0/24"]} => ~.cidrs Invalid;
        "#;
        assert_update_errors(kind, &base, "/spec", cases);
    }
}

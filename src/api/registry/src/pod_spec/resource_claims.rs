//! Validation of a pod's ResourceClaims: `spec.resourceClaims`, the references of containers to
//! them, and their statuses.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::field::{Error, abbreviate};
use kontiki_api::names::{DNS_LABEL_BYTES_MAX, dns1123_label_errors, dns1123_subdomain_errors};
use kontiki_model::core_v1::{Pod, PodSpec, ResourceClaim};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::{Field, List, Report};

use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::{Errors, forbidden_altogether};

/// The maximum number of names in an error message.
const NAMES_SHOWN_MAX: usize = 32;

/// Validates `resourceClaims` of a spec, and `resources.claims` of its containers.
pub(super) fn validate_resource_claims(
    errors: &mut Errors,
    spec: Field<'_, PodSpec>,
    pod: Option<Field<'_, ObjectMeta>>,
) {
    let mut names = BTreeSet::new();
    for claim in spec.resource_claims().iter() {
        let name = claim.name();
        let is_repeated = !name.is_empty() && !names.insert(name.get());
        if pod.is_some_and(|pod| pod.is_of_mirror_pod()) {
            let why = "static pods do not support resource claims";
            errors.push(forbidden_altogether(why));
            continue;
        }
        match is_repeated {
            true => errors.duplicate(name),
            false => errors.check_required_text(name, dns1123_label_errors),
        }
        let sources = [
            claim.resource_claim_name(),
            claim.resource_claim_template_name(),
        ];
        if sources.iter().all(Field::is_set) {
            let why = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be \
                       specified";
            errors.invalid(claim, why);
        } else if !sources.iter().any(Field::is_set) {
            let why = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
            errors.invalid(claim, why);
        }
        for source in sources {
            errors.check_text_if_set(source, dns1123_subdomain_errors);
        }
    }
    let resources = spec
        .all_containers()
        .map(|c| c.resources())
        .chain([spec.resources()]);
    for claims in resources
        .map(|r| r.claims())
        .filter(|claims| !claims.is_empty())
    {
        validate_references(errors, claims, &names);
    }
}

fn validate_references(
    errors: &mut Errors,
    claims: Field<'_, List<ResourceClaim>>,
    names: &BTreeSet<&str>,
) {
    let mut seen = Seen::new();
    let mut seen_names = Seen::new();
    for claim in claims.iter() {
        let field = claim.name().reported_as(claim);
        if !errors.check_not_empty(field) {
            continue;
        }
        let name = field.get();
        let request = claim.request().get();
        errors.check_text_unless_empty(claim.request(), dns1123_label_errors);
        // A reference without a request covers all requests of its claim.
        let is_covered =
            !seen_names.insert(name) && (request.is_empty() || seen.contains((name, "")));
        if !seen.insert((name, request)) || is_covered {
            errors.duplicate(field);
        }
        if !names.contains(name) {
            let listed = names.iter().take(NAMES_SHOWN_MAX);
            let listed = Vec::from_iter(listed.map(|name| abbreviate(name, DNS_LABEL_BYTES_MAX)));
            let suffix = match listed[..] {
                [] => " which is empty".to_owned(),
                _ => format!(": {}", listed.join(", ")),
            };
            errors.push(Error {
                detail: format!("must be one of the names in pod.spec.resourceClaims{suffix}"),
                ..Error::not_found(&claim.error_path(), name)
            });
        }
    }
}

/// Validates `resourceClaimStatuses` and `extendedResourceClaimStatus` of a pod.
pub(crate) fn validate_resource_claim_statuses(errors: &mut Errors, pod: Field<'_, Pod>) {
    let names = Seen::from_iter(pod.spec().resource_claims().iter().map(|c| c.name().get()));
    let mut seen = Seen::new();
    for status in pod.status().resource_claim_statuses().iter() {
        let name = status.name();
        if !names.contains(name.get()) {
            errors.invalid(
                name,
                "must match the name of an entry in `spec.resourceClaims`",
            );
        }
        errors.check_unique(name, &mut seen);
        errors.check_text_if_set(status.resource_claim_name(), dns1123_subdomain_errors);
    }
    if pod.status().extended_resource_claim_status().is_set() {
        validate_extended_resource_status(errors, pod);
    }
}

fn validate_extended_resource_status(errors: &mut Errors, pod: Field<'_, Pod>) {
    let status = pod.status().extended_resource_claim_status();
    errors.check_has_items(
        status.request_mappings(),
        "at least one request mapping is required",
    );
    let containers =
        BTreeMap::from_iter(pod.spec().lasting_containers().map(|c| (c.name().get(), c)));
    let mut seen = Seen::new();
    for mapping in status.request_mappings().iter() {
        let resource = mapping.resource_name();
        match containers.get(mapping.container_name().get()) {
            Some(container)
                if container
                    .resources()
                    .requests()
                    .entry(resource.get())
                    .is_set() => {}
            Some(_) => {
                let why = "must match the extended resource name of an entry in \
                    spec.initContainers.resources.requests or spec.containers.resources.requests";
                errors.invalid(resource, why);
            }
            None => {
                let why = "must match the name of an entry in spec.initContainers.name or \
                           spec.containers.name";
                errors.invalid(mapping.container_name(), why);
            }
        }
        errors.check_text(
            mapping.reported_as(status).request_name(),
            dns1123_label_errors,
        );
        let key = [mapping.container_name(), resource, mapping.request_name()];
        if !seen.insert(key.map(|field| field.get())) {
            key.into_iter().for_each(|field| errors.duplicate(field));
        }
    }
    errors.check_required_text(status.resource_claim_name(), dns1123_subdomain_errors);
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;

    #[test]
    fn entries_have_one_source_and_containers_refer_to_them() {
        let claims = json!([{"name": "a", "request": "x"}, {"name": "a", "request": "y"}, {"name": "a"}, {"name": "z"}]);
        let spec = json!({
            "resourceClaims": [{"name": "a", "resourceClaimName": "c"}, {"name": "b"}, {"name": "a", "resourceClaimTemplateName": "T"}],
            "containers": [{"resources": {"claims": claims}}],
        });
        let mut errors = errors_at("spec", &spec, |e, s| validate_resource_claims(e, s, None));
        let statuses = json!([{"name": "a"}, {"name": "z"}]);
        let pod = json!({"spec": spec, "status": {"resourceClaimStatuses": statuses}});
        validate_resource_claim_statuses(&mut errors, Pod::of(&pod));
        assert_eq!(
            error_paths(&errors),
            [
                "spec.resourceClaims[1]",
                "spec.resourceClaims[2].name",
                "spec.resourceClaims[2].resourceClaimTemplateName",
                "spec.containers[0].resources.claims[2]",
                "spec.containers[0].resources.claims[3]",
                "status.resourceClaimStatuses[1].name",
            ]
        );
    }
}

//! Defaults and validation of `ipFamilies` and `ipFamilyPolicy` of Services. Reads ServiceCIDRs for
//! the ranges of cluster IPs
//! (<https://kubernetes.io/docs/concepts/services-networking/dual-stack/#services>).

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use kontiki_api::object::name;
use kontiki_base::{DualStack, HasIpFamily, IpFamily};
use kontiki_json::Value;
use kontiki_model::core_v1::{IPFamilyPolicy, ServiceSpec};
use kontiki_model::{Field, FieldMut, List, Report, networking_v1};

use super::{is_headless, needs_cluster_ip};
use crate::strategy::Context;
use crate::validation::Errors;

/// The range of cluster IPs while there is no ServiceCIDR.
const DEFAULT_RANGE: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 0)), 12);

/// The ranges of cluster IPs.
pub(super) struct ServiceRanges {
    /// The families of the default ServiceCIDR. These are the families that the nodes serve.
    pub(super) families: DualStack<IpFamily>,
    /// The ranges of all ServiceCIDRs that are not being deleted. The default one comes first.
    pub(super) ranges: Vec<IpNet>,
}

impl ServiceRanges {
    pub(super) fn from_service_cidrs(cx: &Context<'_>) -> ServiceRanges {
        let mut cidrs: Vec<(String, bool, IpNet)> = Vec::new();
        cx.objects
            .for_each("networking.k8s.io", "servicecidrs", &mut |c| {
                let cidr = networking_v1::ServiceCIDR::of(c);
                let is_deleting = !cidr.metadata().deletion_timestamp().is_empty();
                let nets = cidr.spec().cidrs().texts().filter_map(|s| s.parse().ok());
                cidrs.extend(nets.map(|n| (name(c).to_owned(), is_deleting, n)));
            });
        cidrs.sort_by_key(|(name, ..)| (name != "kubernetes", name.clone()));
        let default_ranges = cidrs.iter().take_while(|(name, ..)| *name == cidrs[0].0);
        let Some(families) =
            DualStack::first_of_each_family(default_ranges.map(|(.., n)| n.family()))
        else {
            return ServiceRanges {
                families: DEFAULT_RANGE.family().into(),
                ranges: vec![DEFAULT_RANGE],
            };
        };
        let ranges = cidrs.iter().filter(|(_, is_deleting, _)| !is_deleting);
        ServiceRanges {
            families,
            ranges: ranges.map(|(.., n)| *n).collect(),
        }
    }
}

/// The valid items of `ipFamilies`.
pub(super) fn from_spec(spec: Field<'_, ServiceSpec>) -> Vec<IpFamily> {
    spec.ip_families()
        .texts()
        .filter_map(|f| f.parse().ok())
        .collect()
}

/// Sets `ipFamilyPolicy` and `ipFamilies` of a valid spec in a cluster with these families. `old`
/// is the spec before an update.
pub(super) fn set_policy_and_families(
    errors: &mut Errors,
    cluster_families: DualStack<IpFamily>,
    spec: &mut FieldMut<'_, ServiceSpec>,
    old: Field<'_, ServiceSpec>,
) {
    let old = if needs_cluster_ip(old) {
        old
    } else {
        Field::unset()
    };
    let new = spec.read();
    // An unrelated update does not add a second family to a `PreferDualStack` Service after the
    // cluster has become dual-stack.
    if [new, old]
        .iter()
        .all(|s| s.ip_family_policy().is(IPFamilyPolicy::PreferDualStack))
        && new.type_().equals(old.type_())
        && new.cluster_ips().equals(old.cluster_ips())
        && new.ip_families().equals(old.ip_families())
    {
        return;
    }
    // Headless Services without a selector get no addresses from this server, and may publish
    // addresses of any family.
    let is_headless_without_selector = is_headless(new) && new.selector().is_empty();
    spec.ip_family_policy()
        .default_zero_to(if is_headless_without_selector {
            IPFamilyPolicy::RequireDualStack
        } else {
            IPFamilyPolicy::SingleStack
        });
    let is_single = spec
        .read()
        .ip_family_policy()
        .is(IPFamilyPolicy::SingleStack);
    let is_dual_stack = cluster_families.secondary().is_some();
    // A headless Service that gets a selector loses the family that the cluster does not have.
    let loses_family =
        is_headless(old) && !is_headless_without_selector && !is_dual_stack && !is_single;
    let old_families = if loses_family {
        Field::unset()
    } else {
        old.ip_families()
    };
    let refusals = [
        fit_to_policy(
            spec.cluster_ips(),
            old.cluster_ips(),
            is_single,
            ["cluster IP", "cluster IPs"],
        ),
        fit_to_policy(
            spec.ip_families(),
            old_families,
            is_single,
            ["IP family", "IP families"],
        ),
    ];
    let new = spec.read();
    let policy = new.ip_family_policy();
    errors.invalid_each(policy, refusals.into_iter().flatten().collect());
    let mut families = from_spec(new);
    for ip in new.cluster_ips().iter().skip(families.len()) {
        match ip.get().parse::<IpAddr>().map(|ip| ip.family()) {
            Ok(family) if cluster_families.has_family(family) => families.push(family),
            Ok(family) => errors.invalid(
                new.cluster_ips().reported_as(ip),
                format!("{family} is not configured on this cluster"),
            ),
            Err(_) => {}
        }
    }
    if errors.is_empty() && !is_headless_without_selector {
        if policy.is(IPFamilyPolicy::RequireDualStack) && !is_dual_stack {
            errors.invalid(
                policy,
                "this cluster is not configured for dual-stack services",
            );
        }
        for (field, family) in new.ip_families().iter().zip(&families) {
            if !cluster_families.has_family(*family) {
                errors.invalid(field, "not configured on this cluster");
            }
        }
    }
    if !errors.is_empty() {
        return;
    }
    let primary = families
        .first()
        .copied()
        .unwrap_or(cluster_families.primary());
    let has_both = !is_single && (is_dual_stack || is_headless_without_selector);
    let families = DualStack::new(primary, has_both.then_some(primary.other()));
    spec.ip_families()
        .set_json(Value::from_iter(families.into_iter().map(IpFamily::name)));
}

/// Checks that the cluster IPs are one of each family, in the order of `ipFamilies`.
pub(super) fn validate(errors: &mut Errors, spec: Field<'_, ServiceSpec>) {
    let fields = spec.cluster_ips();
    let Ok(ips) = fields
        .texts()
        .map(str::parse)
        .collect::<Result<Vec<IpAddr>, _>>()
    else {
        return;
    };
    if ips.len() > 1 && ips.iter().all(|ip| ip.family() == ips[0].family()) {
        errors.invalid(fields, "may specify no more than one IP for each IP family");
    }
    for (i, (ip, family)) in ips.iter().zip(spec.ip_families().texts()).enumerate() {
        if family
            .parse::<IpFamily>()
            .is_ok_and(|family| family != ip.family())
        {
            errors.invalid(
                fields.item(i),
                format!("expected an {family} value as indicated by `ipFamilies[{i}]`"),
            );
        }
    }
}

/// Returns why a list with an item for each family contradicts the policy. Changing only the policy
/// to `SingleStack` releases the second item.
fn fit_to_policy<T: ?Sized>(
    mut list: FieldMut<'_, List<T>>,
    old: Field<'_, List<T>>,
    is_single_stack: bool,
    [item, items]: [&str; 2],
) -> Option<String> {
    let count = list.read().len();
    if !is_single_stack {
        let why = || format!("must be 'SingleStack' to release the secondary {item}");
        return (1..old.len()).contains(&count).then(why);
    }
    if count > 1 && !list.read().equals(old) {
        return Some(format!(
            "must be 'RequireDualStack' or 'PreferDualStack' when multiple {items} are specified"
        ));
    }
    let mut is_first = true;
    list.retain(|_| std::mem::take(&mut is_first));
    None
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_model::FakeObjectReader;

    use super::super::Service;
    use super::*;
    use crate::strategy::Strategy;
    use crate::testing::{cx_with_objects, error_paths};
    use kontiki_api::object::list;

    const V4: &str = "10.96.0.0/12";
    const V6: &str = "fd00::/112";

    fn cluster(cidrs: &[&str]) -> FakeObjectReader {
        let range = |name: &str, cidrs: &[&str]| {
            (
                "networking.k8s.io",
                "servicecidrs",
                json!({"metadata": {"name": name}, "spec": {"cidrs": cidrs}}),
            )
        };
        FakeObjectReader(vec![
            range("a", &["fd01::/112"]),
            range("kubernetes", cidrs),
        ])
    }

    fn changed(mut object: Value, change: &Value) -> Value {
        for (key, value) in change.as_object().expect("fields") {
            object["spec"][key] = value.clone();
        }
        Service.default(&mut object);
        object
    }

    fn create(cidrs: &[&str], spec: &Value) -> Result<Value, Vec<String>> {
        let objects = cluster(cidrs);
        let cx = cx_with_objects(&objects);
        let base = json!({"metadata": {"name": "s", "namespace": "ns"}, "spec": {"ports": [{"port": 80}]}});
        let mut object = changed(base, spec);
        Service.prepare_for_create(&cx, &mut object);
        let mut errors = Service.begin_create(&cx, &mut object);
        errors.extend(Service.validate(&cx, &object));
        if errors.is_empty() {
            Ok(object)
        } else {
            Err(error_paths(&errors))
        }
    }

    fn update(old: &Value, change: &Value) -> Result<Value, Vec<String>> {
        let objects = cluster(&[V4, V6]);
        let cx = cx_with_objects(&objects);
        let mut new = changed(old.clone(), change);
        Service.prepare_for_update(&cx, &mut new, old);
        let errors = Service.validate_update(&cx, &new, old);
        if errors.is_empty() {
            Ok(new)
        } else {
            Err(error_paths(&errors))
        }
    }

    const SINGLE_STACK: &str = "SingleStack";
    const PREFER_DUAL_STACK: &str = "PreferDualStack";
    const REQUIRE_DUAL_STACK: &str = "RequireDualStack";

    /// Returns the families of a Service, after checking that they match its addresses, or else the
    /// first invalid field.
    fn families_or_invalid_field(result: Result<Value, Vec<String>>) -> String {
        let object = match result {
            Ok(object) => object,
            Err(fields) => return fields[0].clone(),
        };
        let spec = &object["spec"];
        let ips = list(spec, &["clusterIPs"]);
        assert_eq!(spec["clusterIP"], ips[0]);
        let addresses = ips.iter().map(|ip| ip.as_str()?.parse::<IpAddr>().ok());
        if let Some(ips) = addresses.collect::<Option<Vec<IpAddr>>>() {
            assert_eq!(
                ips.iter().map(IpAddr::family).collect::<Vec<_>>(),
                from_spec(Field::root(spec))
            );
        }
        DualStack::first_of_each_family(from_spec(Field::root(spec)))
            .expect("a family")
            .to_string()
    }

    #[test]
    fn new_services_get_the_requested_families_that_the_cluster_has() {
        let policy = |p: &str| json!({"ipFamilyPolicy": p});
        let with_ips = |p: &str, ips: &[&str]| json!({"ipFamilyPolicy": p, "clusterIP": ips[0], "clusterIPs": ips});
        for (cidrs, spec, want) in [
            (&[V6][..], json!({}), "IPv6"),
            (&[V6], policy(PREFER_DUAL_STACK), "IPv6"),
            (&[V6], json!({"clusterIP": "None"}), "IPv6,IPv4"),
            (
                &[V6],
                json!({"clusterIP": "10.96.0.7"}),
                "spec.clusterIPs[0]",
            ),
            // An additional ServiceCIDR does not add a family to the cluster.
            (&[V4], policy(REQUIRE_DUAL_STACK), "spec.ipFamilyPolicy"),
            (&[V4, V6], json!({}), "IPv4"),
            (&[V6, V4], policy(REQUIRE_DUAL_STACK), "IPv6,IPv4"),
            (&[V4, V6], json!({"ipFamilies": ["IPv6"]}), "IPv6"),
            (
                &[V4, V6],
                json!({"ipFamilies": ["IPv6", "IPv4"]}),
                "spec.ipFamilyPolicy",
            ),
            (
                &[V4, V6],
                with_ips(PREFER_DUAL_STACK, &["fd00::7"]),
                "IPv6,IPv4",
            ),
            (
                &[V4, V6],
                with_ips(PREFER_DUAL_STACK, &["10.96.0.7", "fd01::7"]),
                "IPv4,IPv6",
            ),
            (
                &[V4, V6],
                with_ips(PREFER_DUAL_STACK, &["10.96.0.7", "fd02::7"]),
                "spec.clusterIPs",
            ),
            (
                &[V4, V6],
                with_ips(PREFER_DUAL_STACK, &["10.96.0.7", "10.96.0.8"]),
                "spec.clusterIPs",
            ),
            (
                &[V4, V6],
                json!({"clusterIP": "fd00::7", "ipFamilies": ["IPv4"]}),
                "spec.clusterIPs[0]",
            ),
        ] {
            assert_eq!(
                families_or_invalid_field(create(cidrs, &spec)),
                want,
                "{cidrs:?} {spec}"
            );
        }
    }

    #[test]
    fn the_second_family_can_be_added_and_released_and_the_first_stays() {
        let single = create(&[V4, V6], &json!({})).expect("valid");
        let dual = update(&single, &json!({"ipFamilyPolicy": REQUIRE_DUAL_STACK})).expect("valid");
        let first = &single["spec"]["clusterIP"];
        assert_eq!(&dual["spec"]["clusterIP"], first);
        assert_eq!(update(&dual, &json!({})), Ok(dual.clone()));
        for (old, change, want) in [
            (&dual, json!({}), "IPv4,IPv6"),
            (
                &single,
                json!({"ipFamilyPolicy": PREFER_DUAL_STACK, "clusterIPs": [first, "fd00::7"]}),
                "IPv4,IPv6",
            ),
            (
                &single,
                json!({"ipFamilies": ["IPv6"]}),
                "spec.clusterIPs[0]",
            ),
            (&dual, json!({"ipFamilyPolicy": SINGLE_STACK}), "IPv4"),
            (
                &dual,
                json!({"ipFamilyPolicy": SINGLE_STACK, "clusterIPs": [first]}),
                "IPv4",
            ),
            (&dual, json!({"clusterIPs": [first]}), "spec.ipFamilyPolicy"),
            (
                &dual,
                json!({"clusterIPs": [first, "fd00::7"]}),
                "spec.clusterIPs[1]",
            ),
        ] {
            assert_eq!(
                families_or_invalid_field(update(old, &change)),
                want,
                "{change}"
            );
        }
        let earlier = create(&[V4], &json!({"ipFamilyPolicy": PREFER_DUAL_STACK})).expect("valid");
        assert_eq!(
            families_or_invalid_field(update(&earlier, &json!({}))),
            "IPv4"
        );
    }
}

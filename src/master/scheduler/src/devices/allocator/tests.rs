//! Unit and property tests of the device allocator, with ResourceSlices and ResourceClaims in
//! memory.

use kontiki_json::{Value, json};
use proptest::prelude::*;
use serde::de::DeserializeOwned;

use super::*;
use crate::cache_update::CacheUpdate;

fn view<T: DeserializeOwned>(object: &Value) -> Arc<T> {
    Arc::new(T::deserialize(object).expect("a valid object"))
}

fn merged(mut object: Value, more: &Value) -> Value {
    let entries = more.as_object().expect("an object").clone();
    object.as_object_mut().expect("an object").extend(entries);
    object
}

/// A slice of the driver `d.io` in the pool `p` of the node `n`.
fn slice(name: &str, more: &Value) -> Value {
    let spec =
        json!({"driver": "d.io", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}});
    json!({"metadata": {"name": name}, "spec": merged(spec, more)})
}

/// Devices `d0`, `d1`, … with these values of the attribute `numa`.
fn devices(numa: &[i64]) -> Value {
    let device =
        |(i, numa)| json!({"name": format!("d{i}"), "attributes": {"numa": {"int": numa}}});
    json!({"devices": numa.iter().enumerate().map(device).collect::<Vec<_>>()})
}

fn exact_request(name: &str, more: &Value) -> Value {
    json!({"name": name, "exactly": merged(json!({"deviceClassName": "any", "count": 1}), more)})
}

fn with_selector(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

struct DeviceCluster {
    objects: DeviceObjects,
    claim_count: usize,
}

impl DeviceCluster {
    fn new(slices: &[Value]) -> DeviceCluster {
        let mut objects = DeviceObjects::default();
        let config = json!([{"opaque": {"driver": "d.io", "parameters": {"of": "class"}}}]);
        let class = json!({"metadata": {"name": "any"}, "spec": {"config": config}});
        objects.set_class(&view(&class), CacheUpdate::Store);
        for slice in slices {
            objects.set_slice(&view(slice), CacheUpdate::Store);
        }
        DeviceCluster {
            objects,
            claim_count: 0,
        }
    }

    /// Allocates a claim with this `spec.devices` on the node `n`, and stores it.
    fn allocate(&mut self, devices: &Value) -> Result<Arc<ResourceClaim>, AllocationError> {
        self.claim_count += 1;
        let name = format!("c{}", self.claim_count);
        let claim = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": {"devices": devices}});
        let mut claim = Arc::unwrap_or_clone(view::<ResourceClaim>(&claim));
        let node = view::<ObjectMeta>(&json!({"name": "n", "labels": {"rack": "a"}}));
        // The last argument is the budget of the search: about one for each device that is tried,
        // and the cost of selectors.
        let mut results = allocate(&self.objects, &node, &[&claim], &mut 100_000)?;
        claim.status.allocation = results.pop();
        let claim = Arc::new(claim);
        self.objects.set_claim(&claim, CacheUpdate::Store);
        Ok(claim)
    }

    /// Allocates a claim, and returns the result as text: `request=device …`, or the error.
    fn claim_outcome(&mut self, devices: &Value) -> String {
        let shown = |claim: Arc<ResourceClaim>| {
            let all = claim.allocated_devices().iter();
            all.map(|d| format!("{}={}", d.request, d.device))
                .collect::<Vec<_>>()
                .join(" ")
        };
        self.allocate(devices).map_or_else(|e| e.to_string(), shown)
    }

    /// The outcome of a claim with one request `r`.
    fn request_outcome(&mut self, request: &Value) -> String {
        self.claim_outcome(&json!({"requests": [exact_request("r", request)]}))
    }
}

const NO_DEVICES_ERROR: &str = "cannot allocate all claims";

#[test]
fn a_device_is_allocated_again_only_after_its_claim_is_deleted() {
    let mut c = DeviceCluster::new(&[slice("s", &devices(&[0, 0, 1]))]);
    assert_eq!(
        c.request_outcome(&with_selector("device.attributes['d.io'].numa == 1")),
        "r=d2"
    );
    assert_eq!(c.request_outcome(&json!({"count": 3})), NO_DEVICES_ERROR);
    assert_eq!(c.request_outcome(&json!({"count": 2})), "r=d0 r=d1");
    assert_eq!(c.request_outcome(&json!({})), NO_DEVICES_ERROR);
    let all = |is_admin| json!({"allocationMode": "All", "adminAccess": is_admin});
    assert_eq!(c.request_outcome(&all(false)), NO_DEVICES_ERROR);
    assert_eq!(c.request_outcome(&all(true)), "r=d0 r=d1 r=d2");
    let first = c.objects.claim("ns", "c1").expect("stored").clone();
    assert!(c.objects.set_claim(&first, CacheUpdate::Remove));
    assert_eq!(c.request_outcome(&json!({})), "r=d2");
}

#[test]
fn the_search_backtracks_for_constraints_and_later_requests() {
    let mut c = DeviceCluster::new(&[slice("s", &devices(&[0, 1, 1, 2, 2, 3]))]);
    let two = [
        exact_request("a", &json!({})),
        exact_request("b", &json!({})),
    ];
    let constrained = |constraint: Value| json!({"requests": two, "constraints": [constraint]});
    let matching = constrained(json!({"matchAttribute": "d.io/numa"}));
    assert_eq!(c.claim_outcome(&matching), "a=d1 b=d2");
    let needs_first = exact_request("b", &with_selector("device.attributes['d.io'].numa == 0"));
    assert_eq!(
        c.claim_outcome(&json!({"requests": [two[0], needs_first]})),
        "a=d3 b=d0"
    );
    assert_eq!(c.claim_outcome(&matching), NO_DEVICES_ERROR);
    assert_eq!(
        c.claim_outcome(&constrained(json!({"matchAttribute": "other.io/numa"}))),
        NO_DEVICES_ERROR
    );
    let mut c = DeviceCluster::new(&[slice("s", &devices(&[0, 0, 1]))]);
    assert_eq!(
        c.claim_outcome(&constrained(json!({"distinctAttribute": "d.io/numa"}))),
        "a=d0 b=d2"
    );
}

#[test]
fn the_first_subrequest_that_fits_is_allocated_with_its_configuration() {
    let mut c = DeviceCluster::new(&[slice("s", &devices(&[0, 0]))]);
    let sub = |name, count| json!({"name": name, "deviceClassName": "any", "count": count});
    let config =
        |request: &str| json!({"requests": [request], "opaque": {"parameters": {"of": request}}});
    let claim = c.allocate(&json!({
        "requests": [{"name": "r", "firstAvailable": [sub("three", 3), sub("two", 2), sub("one", 1)]}],
        "config": [config("r/three"), config("r/two"), config("r")],
    }));
    let result =
        |device| json!({"request": "r/two", "driver": "d.io", "pool": "p", "device": device});
    let claim_config = |request| merged(config(request), &json!({"source": "FromClaim"}));
    let class_config =
        json!({"source": "FromClass", "opaque": {"driver": "d.io", "parameters": {"of": "class"}}});
    let name = json!({"key": "metadata.name", "operator": "In", "values": ["n"]});
    assert_eq!(
        json!(claim.expect("two fit").status.allocation),
        json!({
            "devices": {"results": [result("d0"), result("d1")], "config": [class_config, claim_config("r/two"), claim_config("r")]},
            "nodeSelector": {"nodeSelectorTerms": [{"matchFields": [name]}]},
        })
    );
}

#[test]
fn only_complete_and_valid_pools_of_the_newest_generation_are_used() {
    let part = |name: &str, generation: i64, count: i64, device: &str| {
        let pool = json!({"name": "p", "generation": generation, "resourceSliceCount": count});
        slice(name, &json!({"pool": pool, "devices": [{"name": device}]}))
    };
    let mut c = DeviceCluster::new(&[part("old", 1, 1, "old"), part("a", 2, 2, "a")]);
    assert_eq!(c.request_outcome(&json!({})), NO_DEVICES_ERROR);
    let all = json!({"allocationMode": "All"});
    assert!(
        c.request_outcome(&all)
            .ends_with("resource pool d.io/p is currently being updated")
    );
    c.objects
        .set_slice(&view(&part("b", 2, 2, "a")), CacheUpdate::Store);
    assert_eq!(
        c.request_outcome(&json!({})),
        "invalid resource pools were encountered"
    );
    c.objects
        .set_slice(&view(&part("b", 2, 2, "b")), CacheUpdate::Store);
    assert_eq!(c.request_outcome(&all), "r=a r=b");
}

#[test]
fn an_allocation_selects_the_nodes_that_have_its_devices() {
    let rack = |name| json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "In", "values": [name]}]}]});
    let devices = json!([
        {"name": "far", "nodeSelector": rack("b")}, {"name": "near", "nodeSelector": rack("a")},
        {"name": "anywhere", "allNodes": true}, {"name": "bound", "allNodes": true, "bindsToNode": true},
    ]);
    let spec = json!({"nodeName": null, "perDeviceNodeSelection": true, "devices": devices});
    let mut c = DeviceCluster::new(&[slice("s", &spec)]);
    let mut next = || {
        let claim = c.allocate(&json!({"requests": [exact_request("r", &json!({}))]}));
        claim.map(|c| json!(c.status.allocation)["nodeSelector"].clone())
    };
    assert_eq!(next(), Ok(rack("a")));
    assert_eq!(next(), Ok(Value::Null));
    let bound = next().expect("one is left");
    assert_eq!(
        bound["nodeSelectorTerms"][0]["matchFields"][0]["values"],
        json!(["n"])
    );
    assert_eq!(next(), Err(AllocationError::NoDevices));
}

#[test]
fn tainted_devices_need_a_toleration() {
    let device = |name, effect| json!({"name": name, "taints": [{"key": "hot", "effect": effect}]});
    let spec = json!({"devices": [device("a", "NoSchedule"), device("b", "None")]});
    let mut c = DeviceCluster::new(&[slice("s", &spec)]);
    assert_eq!(c.request_outcome(&json!({})), "r=b");
    assert_eq!(c.request_outcome(&json!({})), NO_DEVICES_ERROR);
    assert_eq!(
        c.request_outcome(&json!({"tolerations": [{"key": "hot", "operator": "Exists"}]})),
        "r=a"
    );
}

#[test]
fn partitions_share_the_counters_of_their_pool() {
    let pool = json!({"name": "p", "resourceSliceCount": 2});
    let memory = |amount| json!({"memory": {"value": amount}});
    let part = |name, amount| json!({"name": name, "consumesCounters": [{"counterSet": "card", "counters": memory(amount)}]});
    let parts = [
        part("whole", "8Gi"),
        part("left", "4Gi"),
        part("right", "4Gi"),
    ];
    let slices = [
        slice(
            "counters",
            &json!({"pool": pool, "sharedCounters": [{"name": "card", "counters": memory("8Gi")}]}),
        ),
        slice("devices", &json!({"pool": pool, "devices": parts})),
    ];
    let mut c = DeviceCluster::new(&slices);
    assert_eq!(c.request_outcome(&json!({"count": 2})), "r=left r=right");
    assert_eq!(c.request_outcome(&json!({})), NO_DEVICES_ERROR);
    let mut c = DeviceCluster::new(&slices);
    assert_eq!(c.request_outcome(&json!({})), "r=whole");
    assert_eq!(c.request_outcome(&json!({})), NO_DEVICES_ERROR);
}

#[test]
fn shares_are_rounded_up_and_never_exceed_the_capacity() {
    let policy = json!({"default": "2", "validRange": {"min": "2", "step": "2", "max": "6"}});
    let device = json!({"name": "nic", "allowMultipleAllocations": true, "capacity": {"rate": {"value": "10", "requestPolicy": policy}}});
    let mut c = DeviceCluster::new(&[slice("s", &json!({"devices": [device]}))]);
    let mut share = |requests: Value| {
        let request = exact_request("r", &json!({"capacity": {"requests": requests}}));
        let claim = c.allocate(&json!({"requests": [request]})).ok()?;
        Some(
            claim.allocated_devices()[0].consumed_capacity["rate"]
                .0
                .to_int_rounded_up(),
        )
    };
    assert_eq!(share(json!({"rate": "7"})), None);
    assert_eq!(share(json!({"rate": "-1"})), None);
    assert_eq!(share(json!({"other": "1"})), None);
    assert_eq!(share(json!({"rate": "5"})), Some(6));
    assert_eq!(share(json!({})), Some(2));
    assert_eq!(share(json!({"rate": "3"})), None);
    assert_eq!(share(json!({"rate": "1"})), Some(2));
    assert_eq!(share(json!({})), None);
}

#[test]
fn a_request_for_all_devices_fails_if_the_capacity_of_one_is_in_use() {
    let nic = |name, rate| json!({"name": name, "allowMultipleAllocations": true, "capacity": {"rate": {"value": rate}}});
    let nics = [nic("small", "1"), nic("a", "3"), nic("b", "4")];
    let mut c = DeviceCluster::new(&[slice("s", &json!({"devices": nics}))]);
    let all = json!({"allocationMode": "All", "capacity": {"requests": {"rate": "2"}}});
    assert_eq!(c.request_outcome(&all), "r=a r=b");
    assert_eq!(c.request_outcome(&all), NO_DEVICES_ERROR);
}

#[test]
fn a_taint_rule_keeps_claims_from_the_devices_that_it_selects() {
    for (selector, effect, tolerated, expected) in [
        (json!({"device": "d0"}), "NoSchedule", "", "r=d1"),
        (json!({"device": "d0"}), "NoSchedule", "k", "r=d0"),
        (json!({"device": "d0"}), "None", "", "r=d0"),
        (json!({"pool": "other"}), "NoExecute", "", "r=d0"),
        (json!({"driver": "other"}), "NoExecute", "", "r=d0"),
        (json!({}), "NoExecute", "", NO_DEVICES_ERROR),
        (Value::Null, "NoExecute", "", "r=d0"),
    ] {
        let mut c = DeviceCluster::new(&[slice("s", &devices(&[0, 0]))]);
        let spec = json!({"deviceSelector": selector, "taint": {"key": "k", "effect": effect}});
        let rule = view(&json!({"spec": spec}));
        c.objects.set_taint_rule(&rule, CacheUpdate::Store);
        let request = json!({"tolerations": [{"key": tolerated}]});
        assert_eq!(c.request_outcome(&request), expected, "{spec}");
    }
}

#[test]
fn unsatisfiable_searches_and_failing_selectors_report_a_reason() {
    let mut c = DeviceCluster::new(&[slice("s", &devices(&[0; 31]))]);
    assert_eq!(c.request_outcome(&json!({"count": 32})), NO_DEVICES_ERROR);
    let halves = ["a", "b"].map(|name| exact_request(name, &json!({"count": 16})));
    assert_eq!(
        c.claim_outcome(&json!({"requests": halves})),
        "timed out trying to allocate devices"
    );
    assert!(
        c.request_outcome(&json!({"count": i64::MAX}))
            .ends_with("exceeds the claim limit of 32")
    );
    let failing = c.request_outcome(&with_selector("device.attributes['d.io'].model == 'x'"));
    assert_eq!(
        failing,
        "claim ns/c4: selector #0: CEL runtime error: no such key: model"
    );
}

proptest! {
    /// A claim for devices of one NUMA node is allocated exactly if a NUMA node has enough free
    /// devices, and never gets a device in use.
    #[test]
    fn allocations_are_found_and_disjoint(
        numa in prop::collection::vec(0..3_i64, 1..9),
        steps in prop::collection::vec((1..4_usize, any::<bool>()), 1..10),
    ) {
        let mut c = DeviceCluster::new(&[slice("s", &devices(&numa))]);
        let mut held: Vec<Arc<ResourceClaim>> = Vec::new();
        for (count, frees_oldest) in steps {
            if frees_oldest && !held.is_empty() {
                c.objects.set_claim(&held.remove(0), CacheUpdate::Remove);
            }
            let is_free = |name: &str| !held.iter().flat_map(|c| c.allocated_devices()).any(|d| d.device == name);
            let free_of = |node: i64| (0..numa.len()).filter(|i| numa[*i] == node && is_free(&format!("d{i}"))).count();
            let spec = json!({"requests": [exact_request("r", &json!({"count": count}))], "constraints": [{"matchAttribute": "d.io/numa"}]});
            let claim = c.allocate(&spec).ok();
            prop_assert_eq!(claim.is_some(), (0..3).any(|node| free_of(node) >= count));
            prop_assert!(claim.iter().flat_map(|c| c.allocated_devices()).all(|d| is_free(&d.device)));
            held.extend(claim);
        }
    }
}

//! Small requests that ask for much work or memory, judged by their status and the master's memory.

use std::time::Duration;

use anyhow::{Result, ensure};
use http_body_util::Full;
use kontiki_json::{Value, json};
use kontiki_tests::cost::{
    largest_dashboard_script, measure, send_without_reading, start_measurable_server,
};
use kontiki_tests::host::TestHost;
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::node::TestNode;
use kontiki_tests::{process, wait};
use tokio::runtime::{Builder, Runtime};

const DEADLINE: Duration = Duration::from_secs(60);
const REQUEST_MIB_MAX: u64 = 128;
/// Includes the pages of an unoptimised binary that are read for the first time.
const ANONYMOUS_MIB_MAX: u64 = 48;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct MeasuredMaster {
    admin: ApiClientConfig,
    /// Single-threaded, because only the calling thread is in the network namespace.
    runtime: Runtime,
    node: TestNode,
    _host: TestHost,
}

impl MeasuredMaster {
    fn start() -> Result<MeasuredMaster> {
        let _host = TestHost::enter_new_network_namespace()?;
        let node = start_measurable_server(&process::kontiki_path()?)?;
        Ok(MeasuredMaster {
            admin: ApiClientConfig::from_kubeconfig(&node.kubeconfig())?,
            runtime: Builder::new_current_thread().enable_all().build()?,
            node,
            _host,
        })
    }

    fn within<T>(&self, mib_max: u64, work: impl Future<Output = T>) -> Result<T> {
        let measured = measure(self.node.pid(), DEADLINE, Box::pin(work));
        let (cost, output) = self.runtime.block_on(measured)?;
        ensure!(cost.memory_kib <= mib_max << 10, "{cost:?}");
        output
    }

    fn create(&self, path: &str, objects: impl IntoIterator<Item = Value>) -> Result<()> {
        let mut connection = self.runtime.block_on(self.admin.connect())?;
        for object in objects {
            self.runtime
                .block_on(connection.call("POST", path, object.to_string().into()))?;
        }
        Ok(())
    }

    /// The status of a dry run, by the administrator unless there is a user.
    fn dry_run(&self, user: Option<&str>, path: &str, object: &Value) -> Result<u16> {
        let mut request = http::Request::post(format!("https://server{path}?dryRun=All"))
            .header("content-type", "application/json");
        if let Some(user) = user {
            request = request.header("impersonate-user", user);
        }
        let request = request.body(Full::from(object.to_string()))?;
        let mut connection = self.runtime.block_on(self.admin.connect())?;
        let response = self.within(REQUEST_MIB_MAX, connection.send(request))??;
        Ok(response.status().as_u16())
    }
}

#[test]
fn unread_scripts_of_the_dashboard_cost_bounded_memory() -> Result<()> {
    let master = MeasuredMaster::start()?;
    let anonymous = master.admin.anonymous()?;
    let find_script = || {
        master
            .runtime
            .block_on(largest_dashboard_script(&anonymous))
    };
    let request =
        http::Request::get(format!("https://server{}", find_script()?)).body(Full::default())?;
    let statuses = master.within(
        ANONYMOUS_MIB_MAX,
        send_without_reading(&anonymous, &request, [2, 250]),
    )?;
    ensure!(
        statuses.iter().any(|s| matches!(s, 0 | 429)),
        "{statuses:?}"
    );
    wait::until("the dashboard is served again", DEADLINE, find_script).map(drop)
}

#[test]
fn unread_objects_cost_bounded_memory() -> Result<()> {
    let master = MeasuredMaster::start()?;
    let large = json!({"metadata": {"name": "large"}, "data": {"a": "a".repeat(1_000_000)}});
    master.create(CONFIG_MAPS, [large])?;
    let request =
        http::Request::get(format!("https://server{CONFIG_MAPS}/large")).body(Full::default())?;
    let statuses = master.within(
        REQUEST_MIB_MAX,
        send_without_reading(&master.admin, &request, [8, 60]),
    )?;
    ensure!(
        statuses.contains(&200) && statuses.contains(&429),
        "{statuses:?}"
    );
    Ok(())
}

#[test]
fn long_headers_without_a_credential_cost_bounded_memory() -> Result<()> {
    let master = MeasuredMaster::start()?;
    let anonymous = master.admin.anonymous()?;
    for (bytes, want) in [(10_000, 200), (500_000, 431)] {
        let request = http::Request::get("https://server/version")
            .header("audit-id", "a".repeat(bytes))
            .body(Full::default())?;
        let sent = send_without_reading(&anonymous, &request, [1, 1]);
        let statuses = master.within(ANONYMOUS_MIB_MAX, sent)?;
        // Over HTTP/2 the refusal can also be the end of the stream.
        ensure!(
            statuses == [want] || (want, &statuses[..]) == (431, &[0]),
            "{statuses:?}"
        );
    }
    Ok(())
}

#[test]
fn a_list_in_any_representation_costs_less_memory_than_its_objects() -> Result<()> {
    const OBJECTS: usize = 60;
    let master = MeasuredMaster::start()?;
    let annotations = json!({"a": "a".repeat(250_000)});
    let object = |n| json!({"metadata": {"name": format!("c{n}"), "annotations": annotations}, "data": {"a": "a".repeat(750_000)}});
    master.create(CONFIG_MAPS, (0..OBJECTS).map(object))?;
    for (accept, bytes_per_object) in [
        ("application/json;as=Table;v=v1;g=meta.k8s.io", 1_000_000),
        (
            "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
            250_000,
        ),
    ] {
        let read = async {
            let mut connection = master.admin.with_accept(accept).connect().await?;
            let path = format!("{CONFIG_MAPS}?includeObject=Object");
            connection.call("GET", &path, bytes::Bytes::new()).await
        };
        let body = master.within(32, read)??;
        assert_eq!(body.len() / bytes_per_object, OBJECTS, "{accept}");
    }
    Ok(())
}

#[test]
fn a_claim_with_costly_regular_expressions_is_refused() -> Result<()> {
    let master = MeasuredMaster::start()?;
    for (classes, status) in [(1, 201), (180, 413)] {
        let pattern = r"[\x{0}-\x{10FFFF}]".repeat(classes);
        let selector =
            json!({"cel": {"expression": format!("device.driver.matches(r'(?i){pattern}')")}});
        let request =
            json!({"name": "a", "exactly": {"deviceClassName": "a", "selectors": [selector]}});
        let claim =
            json!({"metadata": {"name": "a"}, "spec": {"devices": {"requests": [request]}}});
        let path = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
        assert_eq!(master.dry_run(None, path, &claim)?, status);
    }
    Ok(())
}

#[test]
fn a_role_of_a_user_with_many_bindings_costs_bounded_memory() -> Result<()> {
    let master = MeasuredMaster::start()?;
    let group = "rbac.authorization.k8s.io";
    let [roles, bindings] = ["roles", "rolebindings"]
        .map(|plural| format!("/apis/{group}/v1/namespaces/default/{plural}"));
    let read = |count: usize| {
        let names = Vec::from_iter((0..count).map(|n| format!("{n:0100}")));
        json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"], "resourceNames": names})
    };
    let write = json!({"apiGroups": [group], "resources": ["roles"], "verbs": ["create"]});
    master.create(
        &roles,
        [json!({"metadata": {"name": "large"}, "rules": [write, read(8000)]})],
    )?;
    let binding = |n: usize| {
        json!({
            "metadata": {"name": format!("b{n}")},
            "roleRef": {"apiGroup": group, "kind": "Role", "name": "large"},
            "subjects": [{"kind": "User", "name": "tenant"}],
        })
    };
    master.create(&bindings, (0..300).map(binding))?;
    let role = json!({"metadata": {"name": "small"}, "rules": [read(1)]});
    assert_eq!(master.dry_run(Some("tenant"), &roles, &role)?, 201);
    Ok(())
}

#[test]
fn very_many_invalid_addresses_cost_bounded_memory() -> Result<()> {
    let master = MeasuredMaster::start()?;
    // The decoder may refuse the largest by itself.
    for count in [100, 250, 600] {
        let endpoints = vec![json!({"addresses": vec!["x"; count]}); 1000];
        let slice =
            json!({"metadata": {"name": "a"}, "addressType": "IPv4", "endpoints": endpoints});
        let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        let status = master.dry_run(None, path, &slice)?;
        ensure!(matches!(status, 400 | 413 | 422), "{count}: {status}");
    }
    Ok(())
}

#[test]
fn using_up_the_budget_does_not_bypass_a_policy_that_ignores_failures() -> Result<()> {
    let master = MeasuredMaster::start()?;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({
        "failurePolicy": "Ignore",
        "matchConstraints": {"resourceRules": [rule]},
        // Cheap by the cost model of CEL, whose own limit is a failure of the policy.
        "validations": [{"expression": "object.data.a.matches('1[01]{1000}[a-z]')"}],
    });
    let binding = json!({"policyName": "a", "validationActions": ["Deny"]});
    for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{plural}");
        master.create(&path, [json!({"metadata": {"name": "a"}, "spec": spec})])?;
    }
    let status = |numbers: usize| {
        let digits = String::from_iter((0..numbers).map(|n| format!("{n:b}")));
        let object = json!({"metadata": {"name": "a"}, "data": {"a": digits}});
        master.dry_run(None, CONFIG_MAPS, &object)
    };
    wait::until("the policy applies", DEADLINE, || {
        ensure!(status(1)? == 422);
        Ok(())
    })?;
    assert_eq!(status(15_000)?, 413);
    Ok(())
}

//! One round of churn: a namespace with pods, a route, a volume and many objects is created, used
//! and deleted.

use anyhow::{Result, ensure};
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::json;
use kontiki_tests::http::ApiClientConfig;
use kontiki_tests::lab::TestLab;
use kontiki_tests::sample::http_get;
use kontiki_tests::scenarios::volumes::apply;
use kontiki_tests::wait;
use xtask::process::Run;

use super::DEADLINE;

/// Of each kind.
const OBJECT_COUNT: usize = 200;
const UPDATE_COUNT: usize = 4;
const REQUEST_COUNT: usize = 100;

/// Creates and updates objects of 2 KB, and lists them.
async fn write_objects(lab: &TestLab, namespace: &str) -> Result<()> {
    let client = ApiClientConfig::from_kubeconfig(&lab.lab().kubeconfig())?;
    let mut creating = client.connect().await?;
    let mut patching = client.with_merge_patches().connect().await?;
    let group = format!("{namespace}.example.com/v1");
    for (prefix, version, kind, plural) in [
        ("api", "v1", "ConfigMap", "configmaps"),
        ("apis", &group, "Order", "orders"),
    ] {
        let path = format!("/{prefix}/{version}/namespaces/{namespace}/{plural}");
        let data = || json!({"text": format!("{:032x}", rand::random::<u128>()).repeat(64)});
        for name in (0..OBJECT_COUNT).map(|n| format!("{namespace}-{n}")) {
            let object = json!({
                "apiVersion": version, "kind": kind, "metadata": {"name": name}, "data": data(),
            });
            (creating.call("POST", &path, object.to_string().into())).await?;
            for _ in 0..UPDATE_COUNT {
                let patch = json!({"data": data()}).to_string();
                (patching.call("PATCH", &format!("{path}/{name}"), patch.into())).await?;
            }
        }
        creating.call("GET", &path, "".into()).await?;
    }
    Ok(())
}

fn call_gateways(machine: &NetworkNamespace) -> Result<()> {
    machine.run_inside(|| {
        (0..REQUEST_COUNT).try_for_each(|n| {
            let address = ([192, 0, 2, 51 + u8::try_from(n % 3)?], 80).into();
            wait::until("the gateway answers", DEADLINE, || {
                let answer = http_get(address, &format!("/?{n}"))?;
                ensure!(answer.contains("nginx"), "{answer}");
                Ok(())
            })
        })
    })
}

pub(super) fn run(lab: &TestLab, machine: &NetworkNamespace, round: usize) -> Result<()> {
    let namespace = format!("round-{round}");
    let kubectl = |line: &str| (lab.kubectl_command(&format!("-n {namespace} {line}"))).read();
    let manifest = include_str!("churn.yaml").replace("round-ROUND", &namespace);
    apply(lab, &manifest)?;
    let definition = format!("crd/orders.{namespace}.example.com");
    kubectl(&format!("wait --for=condition=Established {definition}"))?;
    kubectl("rollout status deployment/web --timeout=3m")?;
    call_gateways(machine)?;
    kubectl("rollout restart deployment/web")?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(write_objects(lab, &namespace))?;
    kubectl("rollout status deployment/web --timeout=3m")?;
    kubectl("wait --for=condition=Complete job/calls --timeout=3m")?;
    kubectl("logs job/calls")?;
    kubectl(&format!(
        "delete --timeout=3m namespace/{namespace} {definition}"
    ))
    .map(drop)
}

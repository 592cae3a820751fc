//! Compares the rules of all default roles, and what each built-in identity may do with each
//! resource, with `rights.txt`. A change of that file is a change of default permissions.

use std::fmt::Write;
use std::sync::Arc;

use anyhow::{Result, ensure};
use kontiki_api::catalogue::{self, known};
use kontiki_api::object::{list, name, namespace, text};
use kontiki_client::RestClient;
use kontiki_json::{Value, json};
use kontiki_pki::bootstrap::MASTER_JOIN_GROUP;
use kontiki_reconcile::Client;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::DEADLINE;

const VERBS: [&str; 8] = [
    "get",
    "list",
    "watch",
    "create",
    "update",
    "patch",
    "delete",
    "deletecollection",
];
const IDENTITIES: [(&str, &[&str]); 6] = [
    ("system:anonymous", &["system:unauthenticated"]),
    ("authenticated-user", &["system:authenticated"]),
    (
        "system:serviceaccount:kube-system:default",
        &["system:authenticated", "system:serviceaccounts"],
    ),
    (
        "system:bootstrap:worker",
        &[
            "system:authenticated",
            "system:bootstrappers",
            "system:bootstrappers:kubeadm:default-node-token",
        ],
    ),
    (
        "system:bootstrap:master",
        &[
            "system:authenticated",
            "system:bootstrappers",
            MASTER_JOIN_GROUP,
        ],
    ),
    ("system:node:n1", &["system:authenticated", "system:nodes"]),
];

/// One line for each rule of a role, and for each subject of a binding, in a stable order.
fn roles_and_bindings(master: &TestMaster) -> Result<String> {
    let all = master.kubectl(&[
        "get",
        "clusterroles,roles,clusterrolebindings,rolebindings",
        "-A",
        "-o",
        "json",
    ])?;
    let all: Value = serde_json::from_str(&all)?;
    let mut lines = Vec::new();
    for object in list(&all, &["items"]) {
        let id = format!(
            "{} {}/{}:",
            text(object, &["kind"]),
            namespace(object),
            name(object)
        );
        for rule in list(object, &["rules"]) {
            let fields = [
                "verbs",
                "apiGroups",
                "resources",
                "resourceNames",
                "nonResourceURLs",
            ];
            let parts = fields
                .iter()
                .filter_map(|field| Some(rule.get(field)?.to_string().replace('"', "")));
            lines.push(format!("{id} {}\n", parts.collect::<Vec<_>>().join(" ")));
        }
        let role = text(object, &["roleRef", "name"]);
        let subjects = list(object, &["subjects"]).iter();
        lines.extend(subjects.map(|s| {
            format!(
                "{id} {role} for {} {}\n",
                text(s, &["kind"]),
                text(s, &["name"])
            )
        }));
    }
    lines.sort();
    lines.dedup();
    Ok(lines.concat())
}

/// What each identity may do with an object `other` in `kube-system` that has nothing to do with
/// it.
async fn rights_of_identities(master: &TestMaster) -> Result<String> {
    let api = RestClient::from_kubeconfig(&master.path("config/admin.kubeconfig"))?;
    let client = Client::new(Arc::new(api), "test");
    let mut resources: Vec<(&str, &str, &str)> = Vec::new();
    for r in catalogue::all().iter().chain([known::podaddresses()]) {
        resources.push((r.group, r.plural, ""));
        resources.extend(r.subresources.iter().map(|s| (r.group, r.plural, s.name)));
    }
    resources.sort_unstable();
    resources.dedup();
    let mut out = String::new();
    for (user, groups) in IDENTITIES {
        for (group, resource, subresource) in &resources {
            let is_allowed = async |verb: &'static str| {
                let attributes = json!({"verb": verb, "group": group, "resource": resource, "subresource": subresource, "namespace": "kube-system", "name": "other"});
                let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
                    "spec": {"user": user, "groups": groups, "resourceAttributes": attributes}});
                let answer = client
                    .create(known::subjectaccessreviews(), "", &review)
                    .await?;
                anyhow::Ok((answer["status"]["allowed"] == true).then_some(verb))
            };
            let allowed = futures::future::try_join_all(VERBS.map(is_allowed)).await?;
            let allowed: Vec<&str> = allowed.into_iter().flatten().collect();
            if !allowed.is_empty() {
                writeln!(
                    out,
                    "{user}: {group}/{resource}/{subresource} {}",
                    allowed.join(",")
                )?;
            }
        }
    }
    Ok(out)
}

#[test]
fn default_roles_and_built_in_identities_have_the_recorded_rights() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let expected = include_str!("rights.txt");
    // Controllers create and aggregate some of the roles.
    let mut found = String::new();
    let _ = wait::until("the recorded roles", DEADLINE, || {
        found = roles_and_bindings(&master)? + "\n";
        ensure!(expected.starts_with(&found));
        Ok(())
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    found += &runtime.block_on(rights_of_identities(&master))?;
    if found != expected {
        let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("rights.txt");
        std::fs::write(&file, found)?;
        anyhow::bail!(
            "the rights have changed: compare {} with tests/tests/access/rights.txt",
            file.display()
        );
    }
    Ok(())
}

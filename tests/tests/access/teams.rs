//! Cluster test of RBAC, quotas, LimitRanges and Pod Security: two teams have a namespace each, set
//! up with the commands of `docs/workloads/quotas.md`. It runs a real master process in a network
//! namespace, and uses kubectl.

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::DEADLINE;

const QUOTA_AND_LIMITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/team.yaml");
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// A group that administers the namespace with its name.
struct Team<'a> {
    master: &'a TestMaster,
    name: &'static str,
}

impl<'a> Team<'a> {
    /// Sets up the namespace, and waits until the team can use it.
    fn create(master: &'a TestMaster, name: &'static str, level: &str) -> Result<Team<'a>> {
        for line in [
            format!("create namespace {name}"),
            format!("label namespace {name} {ENFORCE}={level}"),
            format!("-n {name} create rolebinding team --clusterrole admin --group {name}"),
        ] {
            master.kubectl(&line.split(' ').collect::<Vec<_>>())?;
        }
        master.kubectl(&["-n", name, "apply", "-f", QUOTA_AND_LIMITS])?;
        let team = Team { master, name };
        team.wait_for_quota_pod_count("0")?;
        wait::until("the service account", DEADLINE, || {
            team.kubectl("get serviceaccount default")
        })?;
        Ok(team)
    }

    /// Runs kubectl as a member of the team. Spaces separate the arguments.
    fn kubectl(&self, line: &str) -> Result<String> {
        let member = ["--as", "member", "--as-group", self.name, "-n", self.name];
        let args: Vec<&str> = member.into_iter().chain(line.split(' ')).collect();
        self.master.kubectl(&args)
    }

    fn expect_refusal(&self, line: &str, reason: &str) -> Result<()> {
        let answer = self.kubectl(line).map_err(|e| e.to_string());
        let is_refused = answer.as_ref().is_err_and(|e| e.contains(reason));
        ensure!(is_refused, "{line}: {answer:?} instead of {reason:?}");
        Ok(())
    }

    /// Waits until the quota counts this number of pods.
    fn wait_for_quota_pod_count(&self, count: &str) -> Result<()> {
        wait::until("the usage", DEADLINE, || {
            let used = self.kubectl("get quota team -o jsonpath={.status.used.pods}")?;
            ensure!(used == count, "{used:?} pods instead of {count}");
            Ok(())
        })
    }
}

/// The command for a pod that meets the level `restricted`, with this memory limit.
fn restricted_pod_command(name: &str, memory_limit: &str) -> String {
    let context = kontiki_json::json!({
        "runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let container = kontiki_json::json!({
        "name": name, "image": "web", "securityContext": context, "resources": {"limits": {"memory": memory_limit}},
    });
    let overrides = kontiki_json::json!({"apiVersion": "v1", "spec": {"containers": [container]}});
    format!("run {name} --image web --overrides {overrides}")
}

#[test]
fn each_team_stays_within_its_namespace_quota_limits_and_security_level() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    // The master's number determines its name (`m1`) and its address.
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let blue = Team::create(&master, "blue", "baseline")?;
    let green = Team::create(&master, "green", "restricted")?;

    blue.expect_refusal("get secrets -n green", "cannot list resource")?;
    blue.expect_refusal("delete quota team", "cannot delete resource")?;
    blue.expect_refusal("delete limitrange team", "cannot delete resource")?;
    let relabel = format!("label --overwrite namespace blue {ENFORCE}=privileged");
    blue.expect_refusal(&relabel, "cannot patch resource")?;

    let privileged = "run root --image web --privileged";
    blue.expect_refusal(privileged, "violates PodSecurity \"baseline:latest\"")?;
    let plain = "run plain --image web";
    green.expect_refusal(plain, "violates PodSecurity \"restricted:latest\"")?;
    blue.kubectl(plain)?;
    let resources = blue.kubectl("get pod plain -o jsonpath={.spec.containers[0].resources}")?;
    let defaults = r#"{"limits":{"memory":"256Mi"},"requests":{"cpu":"250m","memory":"128Mi"}}"#;
    ensure!(resources == defaults, "{resources}");
    let too_large = "maximum memory usage per Container is 1Gi, but limit is 2Gi";
    green.expect_refusal(&restricted_pod_command("large", "2Gi"), too_large)?;
    let node_port = "create service nodeport web --tcp 80";
    green.expect_refusal(node_port, "limited: services.nodeports=0")?;

    // The quota has CPU for four pods: the plain pod and three of the Deployment.
    blue.kubectl("create deployment web --image web --replicas 5")?;
    wait::until("the refusal of the ReplicaSet's pod", DEADLINE, || {
        let events = blue.kubectl("get events --field-selector reason=FailedCreate")?;
        ensure!(events.contains("exceeded quota: team"), "{events}");
        Ok(())
    })?;
    blue.wait_for_quota_pod_count("4")?;
    let full = "requested: requests.cpu=250m, used: requests.cpu=1, limited: requests.cpu=1";
    blue.expect_refusal("run more --image web", full)?;
    green.kubectl(&restricted_pod_command("small", "512Mi"))?;
    green.wait_for_quota_pod_count("1")?;

    let raised = r#"{"spec":{"hard":{"requests.cpu":"2"}}}"#;
    master.kubectl(&["-n", "blue", "patch", "quota", "team", "-p", raised])?;
    blue.wait_for_quota_pod_count("6")?;
    blue.kubectl("delete deployment web")?;
    blue.wait_for_quota_pod_count("1")
}

#[test]
fn a_team_reaches_no_node_unless_an_administrator_allows_it() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let team = Team::create(&master, "blue", "baseline")?;
    let administer = |line: &str| master.kubectl(&Vec::from_iter(line.split(' ')));
    administer(&format!("label namespace blue {ENFORCE}-"))?;
    let refusal = "limited to namespaces: hostPath volumes";
    let spec = r#"{"spec":{"volumes":[{"name":"keys","hostPath":{"path":"/etc/kontiki"}}]}}"#;
    let run = format!("run keys --image web --overrides {spec}");
    let patch = format!(r#"patch deployment web -p {{"spec":{{"template":{spec}}}}}"#);
    team.expect_refusal(&run, refusal)?;
    team.kubectl("create deployment web --image web")?;
    team.expect_refusal(&patch, refusal)?;

    // What an administrator installs there runs, and the team cannot take it over.
    administer(&format!("-n blue {patch}"))?;
    wait::until("the pod of the new template", DEADLINE, || {
        let volumes = team.kubectl("get pods -o jsonpath={..hostPath.path}")?;
        ensure!(volumes.contains("/etc/kontiki"), "{volumes}");
        Ok(())
    })?;
    team.kubectl("rollout restart deployment web")?;
    team.expect_refusal("set image deployment/web web=other", refusal)?;
    administer("-n blue run agent --image web --privileged")?;
    team.expect_refusal("exec agent -- sh", "limited to namespaces: privileged")?;
    administer("-n blue create rolebinding owner --clusterrole cluster-admin --group blue")?;
    let label = format!("label namespace blue {ENFORCE}=privileged");
    team.expect_refusal(&label, "may change all namespaces")?;

    administer(&label)?;
    team.kubectl(&run).map(drop)
}

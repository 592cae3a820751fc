//! Cluster test: a refused join of a master or worker prints a short reason, and leaves no files
//! behind. Masters and workers are real processes in a network namespace.

use anyhow::{Result, ensure};
use kontiki_json::json;
use kontiki_pki::bootstrap::MASTER_JOIN_GROUP;
use kontiki_tests::host::TestHost;
use kontiki_tests::machine::TestMachine;
use kontiki_tests::master::TestMaster;
use kontiki_tests::process;
use kontiki_tests::worker::TestWorker;

use super::{CA_HASH_FLAG, as_strs, files_under, join_args, option_value, start_master};

/// Options with which a join is refused, and the reason that is given.
type OptionsAndReason<'a> = (&'a [&'a str], &'a str);

/// The command with these options replaced, or appended if it lacks them.
fn with_options(line: &[String], options: &[&str]) -> Vec<String> {
    let mut line = line.to_vec();
    for pair in options.chunks(2) {
        match line.iter().position(|w| w == pair[0]) {
            Some(at) => pair[1].clone_into(&mut line[at + 1]),
            None => line.extend(pair.iter().map(|w| (*w).to_owned())),
        }
    }
    line
}

/// Tries to join with one wrong option at a time. `other_role` is a token of the other role, and
/// the reason that is given for it.
fn check_refusals(
    machine: &TestMachine,
    line: &[String],
    other_role: (&str, &str),
    specific: &[OptionsAndReason<'_>],
) -> Result<()> {
    let pin = format!("sha256:{}", "0".repeat(64));
    let range = "network.podCIDR is 10.244.0.0/16 and not 10.50.0.0/16";
    let common: [OptionsAndReason<'_>; 5] = [
        (
            &["--token", "abcdef.0123456789abcdef"],
            "the cluster does not know token abcdef",
        ),
        (&["--token", other_role.0], other_role.1),
        (
            &["--token", EXPIRED_TOKEN],
            "expired at 2020-01-01T00:00:00Z",
        ),
        (
            &[CA_HASH_FLAG, &pin],
            "either this is another cluster, or the pin is mistyped",
        ),
        (&["--network-pod-cidr", "10.50.0.0/16"], range),
    ];
    for (options, want) in common.iter().chain(specific) {
        let text = machine.run_failing(&as_strs(&with_options(line, options)))?;
        ensure!(text.contains(want), "{want}: {text}");
        ensure!(text.trim().lines().count() <= 2, "{text}");
        let left = ["data", "config"].map(|d| files_under(machine, d)).concat();
        ensure!(left.is_empty(), "{want}: {left:?}");
    }
    Ok(())
}

const EXPIRED_TOKEN: &str = "expire.0123456789abcdef";

#[test]
fn refused_joins_say_why_and_leave_nothing_behind() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    // A machine's number gives its name and address: master 1 is `m1` at 192.0.2.101, and worker 1
    // is `w1`.
    let m = start_master(1, &[])?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": "bootstrap-token-expire", "namespace": "kube-system"},
        "stringData": {"token-id": "expire", "token-secret": "0123456789abcdef", "expiration": "2020-01-01T00:00:00Z",
            "usage-bootstrap-authentication": "true", "auth-extra-groups": MASTER_JOIN_GROUP}});
    std::fs::write(m.path("secret.json"), secret.to_string())?;
    let file = m.path("secret.json").display().to_string();
    m.kubectl(&["apply", "-f", &file])?;
    let (server, worker) = (join_args(&m, "server")?, join_args(&m, "worker")?);
    let token = |line| option_value(line, "--token");

    let mut existing = TestWorker::new(&process::kontiki_path()?, 1)?;
    existing.start(&as_strs(&worker), &m)?;
    let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", existing.pid()?))?;
    ensure!(
        arguments.contains("join") && !arguments.contains(token(&worker)),
        "{arguments}"
    );
    let new = TestWorker::new(&process::kontiki_path()?, 2)?;
    let address = existing.address().to_string();
    let specific: [OptionsAndReason<'_>; 3] = [
        (&["--node-name", "m1"], "node m1 already exists"),
        (&["--node-name", "w1"], "node w1 already exists"),
        (
            &["--node-bind-address", &address, "--kubelet-port", "10250"],
            "cannot listen on port 10250",
        ),
    ];
    let other_role = (
        token(&server),
        "this token is not valid for joining workers",
    );
    check_refusals(&new, &worker, other_role, &specific)?;

    let mut new = TestMaster::new(&process::kontiki_path()?, 2)?;
    let in_use_reason = "is a running member";
    let specific: [OptionsAndReason<'_>; 2] = [
        (&["--node-name", "m1"], in_use_reason),
        (&["--store-peer-address", "192.0.2.101"], in_use_reason),
    ];
    let wrong_role_hint = "make one for masters with `kontiki token create --role server`";
    check_refusals(&new, &server, (token(&worker), wrong_role_hint), &specific)?;
    let unreachable = with_options(&server, &["join", "192.0.2.199:6443"]);
    let text = new.run_failing(&as_strs(&unreachable))?;
    ensure!(text.contains("cannot fetch cluster-info"), "{text}");
    new.start(&as_strs(&server))?;
    m.wait_members(&["m1 voter", "m2 learner"])
}

//! Tests of the command line: output, exit codes and error messages. They run the built `kontiki`
//! binary, and start no cluster.

use std::process::{Command, Output, Stdio};

fn kontiki(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .args(args)
        .output()
        .expect("the program starts")
}

fn stderr_of_failure(args: &[&str]) -> String {
    // If an option is accepted by mistake, no files are created outside of this directory.
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, config, run) = (path("data"), path("config"), path("run"));
    let mut args = args.to_vec();
    if ["up", "server"].contains(&args[0]) {
        args.extend([
            "--data-dir",
            &data,
            "--config-dir",
            &config,
            "--run-dir",
            &run,
        ]);
        args.extend(["--node-bind-address", "127.0.0.1", "--api-port", "1"]);
    }
    let out = kontiki(&args);
    assert!(!out.status.success(), "{args:?} was accepted");
    String::from_utf8(out.stderr).expect("text")
}

#[test]
fn the_version_names_kubernetes_and_kontiki() {
    let out = kontiki(&["version"]);
    let text = String::from_utf8(out.stdout).expect("text");
    assert!(
        text.starts_with("kontiki v1.37.") && text.contains("+kontiki"),
        "{text}"
    );
    let out = kontiki(&["version", "--output", "json"]);
    let json: kontiki_json::Value = serde_json::from_slice(&out.stdout).expect("JSON");
    assert!(
        json["version"]
            .as_str()
            .is_some_and(|v| v.starts_with("v1.37.")),
        "{json}"
    );
    let commit = json["gitCommit"].as_str().expect("a commit");
    let date = json["buildDate"].as_str().expect("a date");
    assert!(text.contains(commit) && text.contains(date), "{text}");
    if std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.git")).exists() {
        let date: jiff::Timestamp = date.parse().expect("a time");
        assert!(commit.len() >= 40 && date.as_second() > 0, "{json}");
    }
}

/// containerd and the pods inherit the setting.
#[test]
fn the_allocator_leaves_transparent_huge_pages_on() {
    let setting = |pid: u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        let line = status.lines().find(|line| line.starts_with("THP_enabled"));
        line.expect("it runs").to_owned()
    };
    let dir = tempfile::tempdir().expect("a directory");
    let fifo = dir.path().join("kubeconfig");
    assert!(
        Command::new("mkfifo")
            .arg(&fifo)
            .status()
            .expect("it starts")
            .success()
    );
    let mut child = Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .args(["get", "--raw", "/", "--kubeconfig"])
        .arg(&fifo)
        .spawn()
        .expect("the program starts");
    // This returns once the program reads the file.
    let _writer = std::fs::File::create(&fifo).expect("opened");
    let found = setting(child.id());
    child.kill().expect("it runs");
    child.wait().expect("it ends");
    assert_eq!(found, setting(std::process::id()));
}

#[test]
fn a_closed_pipe_ends_the_command_silently() {
    let mut child = Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .args(["completion", "bash"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    drop(child.stdout.take());
    let out = child.wait_with_output().expect("it ends");
    assert_eq!(String::from_utf8_lossy(&out.stderr), "");
}

#[test]
fn wrong_options_are_refused_with_the_reason() {
    for (args, want) in [
        (
            &["up", "--kubelet-port", "70000"][..],
            "\"70000\" is not between 0 and 65535",
        ),
        (
            &["up", "--network-pod-cidr", "10.0.0.0/99"],
            "--network-pod-cidr",
        ),
        (
            &[
                "server",
                "--node-ip",
                "192.0.2.1",
                "--network-pod-cidr",
                "10.96.0.0/13",
            ],
            "overlap",
        ),
        (
            &["server", "--node-ip", "192.0.2.1", "--log-level", "loud"],
            "use error, warn, info",
        ),
        (
            &["server", "--node-ip", "192.0.2.1", "--log-format", "xml"],
            "use one of text, json",
        ),
        (
            &["server", "--config", "/nowhere/config.yaml"],
            "cannot read /nowhere/config.yaml",
        ),
        (
            &["get", "--raw", "nodes", "--kubeconfig", "/nowhere/k"],
            "/nowhere/k",
        ),
        (&["up", "--tls-san", "a"], "'--api-names'"),
        (&["stats"], "a similar subcommand exists: 'status'"),
    ] {
        let text = stderr_of_failure(args);
        assert!(text.contains(want), "{args:?}: {text}");
    }
}

#[test]
fn an_unknown_field_of_the_file_is_refused_with_a_suggestion() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("config.yaml");
    std::fs::write(&file, "network: {podCidr: 10.244.0.0/16}\n").expect("written");
    let text = stderr_of_failure(&["server", "--config", file.to_str().expect("text")]);
    assert!(
        text.contains("network.podCidr: unknown field; did you mean `podCIDR`?"),
        "{text}"
    );
}

#[test]
fn config_show_names_the_origin_of_each_value_and_no_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("text");
    let text = "kubelet: {maxPods: 5}\ncluster: {init: {workerToken: abcdef.0123456789abcdef}}";
    std::fs::write(dir.path().join("config.yaml"), text).expect("written");
    let line = format!(
        "config show --config-dir {path} --data-dir {path} --run-dir {path} --node-ip 192.0.2.1"
    );
    let out = kontiki(&Vec::from_iter(line.split(' ')));
    let text = String::from_utf8(out.stdout).expect("text");
    let rows = text
        .lines()
        .map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    let rows = Vec::from_iter(rows);
    for want in [
        &format!("kubelet.maxPods {path}/config.yaml 5"),
        &format!("cluster.init.workerToken {path}/config.yaml a secret"),
        "node.ip flag 192.0.2.1",
        "store.peerAddress computed 192.0.2.1",
        "store.quota default 4Gi",
    ] {
        assert!(rows.iter().any(|row| row == want), "{want}: {text}");
    }
}

#[test]
fn status_without_a_node_is_an_error() {
    let text = stderr_of_failure(&["status", "--config-dir", "/nowhere"]);
    assert!(text.contains("if no master runs on this machine"), "{text}");
}

#[test]
fn kubeconfig_from_the_environment_is_used() {
    let out = Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .args(["status"])
        .env("KUBECONFIG", "/nowhere/kubeconfig")
        .output()
        .expect("the program starts");
    let text = String::from_utf8(out.stderr).expect("text");
    assert!(
        text.contains("cannot read the kubeconfig /nowhere/kubeconfig"),
        "{text}"
    );
}

#[test]
fn help_shows_the_name_kontiki_regardless_of_argv0() {
    use std::os::unix::process::CommandExt;
    let out = Command::new(env!("CARGO_BIN_EXE_kontiki"))
        .arg0("/proc/1/exe")
        .args(["members", "--help"])
        .output()
        .expect("the program starts");
    let text = String::from_utf8(out.stdout).expect("text");
    assert!(text.contains("Usage: kontiki members"), "{text}");
}

#[test]
fn completions_exist_for_all_shells() {
    for shell in ["bash", "zsh", "fish"] {
        let out = kontiki(&["completion", shell]);
        let text = String::from_utf8(out.stdout).expect("text");
        assert!(out.status.success() && text.contains("snapshot"), "{shell}");
    }
}

#[test]
fn help_is_a_command_as_in_kubectl() {
    for (arguments, wanted) in [
        (&["help"][..], "Exit codes:"),
        (&["help", "token", "create"], "--print-join-command"),
    ] {
        let out = kontiki(arguments);
        let text = String::from_utf8_lossy(&out.stdout);
        assert!(out.status.success() && text.contains(wanted), "{text}");
    }
}

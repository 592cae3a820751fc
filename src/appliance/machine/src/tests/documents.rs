//! Tests of decoding, validating and comparing machine configs, and of their launch specs (the
//! command line, environment and files of the `kontiki` process). Reads the files in
//! `tests/golden`.

use std::path::{Path, PathBuf};

use crate::LaunchSpec;
use kontiki_config::machine::InitConfig;
use kontiki_config::machine::diff::{RequiredAction, changes};
use kontiki_config::machine::{MachineConfig, MachineRole, parse};

const PIN: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn golden_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
}

/// Compares text with a golden file. With `KONTIKI_REWRITE=1` the file is written instead.
fn assert_matches_golden(name: &str, text: &str) {
    let path = golden_path(name);
    if std::env::var_os("KONTIKI_REWRITE").is_some() {
        std::fs::write(&path, text).expect("written");
    }
    let want = std::fs::read_to_string(&path).expect("a golden file");
    assert_eq!(text, want, "{name}: KONTIKI_REWRITE=1 rewrites it");
}

fn worker_document(extra_yaml: &str) -> String {
    format!(
        "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: worker\ncluster:\n  endpoints: [\"192.0.2.1:6443\"]\n  \
         token: abcdef.0123456789abcdef\n  caPin: {PIN}\n{extra_yaml}"
    )
}

/// The errors of an invalid document, one per line.
fn errors(text: &str) -> Vec<String> {
    let errors = parse(text).expect_err("the document is invalid");
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn old_versions_are_still_supported() {
    let text = std::fs::read_to_string(golden_path("v1.yaml")).expect("a document");
    let config = parse(&text).expect("valid");
    let written = config.to_yaml();
    assert_matches_golden("v1.read.yaml", &written);
    assert_eq!(parse(&written).expect("the output is valid"), config);
}

#[test]
fn omitted_fields_have_defaults() {
    let config = parse(&worker_document("")).expect("valid");
    assert_eq!(config.role, MachineRole::Worker);
    assert_eq!(config.time.servers, ["time.cloudflare.com"]);
    assert!(config.network.links.is_empty());
    // Defaults are not serialised.
    assert_eq!(config.to_yaml().lines().count(), 8, "{}", config.to_yaml());
    let single = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master-worker\ncluster: {init: {}}\n";
    parse(single).expect("a complete config for a cluster of one machine");
}

#[test]
fn all_errors_are_reported_at_once() {
    let text = "
apiVersion: kontiki.dev/v1
kind: MachineConfig
role: worker
cluster:
  endpoints: [192.0.2.1]
  tokn: abcdef.0123456789abcdef
  caPin: sha256:ab
node:
  name: my_node
  ip: 192.0.2.300
  labels:
    gpu: true
    node-role.kubernetes.io/worker: ''
  taints:
    - key: x
      effect: NoScheduling
    - value: y
      effect: NoExecute
network:
  links:
    - name: eth0
      mtu: big
    - mac: nonsense
    - name: eth1
      addresses: [192.0.2.7/24]
      routes: [{via: 198.51.100.1}]
  nameserver: [192.0.2.1]
files:
  - {path: /usr/bin/x, content: x}
  - {path: /var/x, content: x, mode: rwx}
kubelet:
  maxPods: many
options:
  tls-san: [x]
";
    assert_matches_golden("problems.txt", &format!("{}\n", errors(text).join("\n")));
}

#[test]
fn errors_contain_a_hint() {
    let master = |cluster: &str| {
        format!(
            "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master\ncluster: {cluster}\n"
        )
    };
    for (text, want) in [
        ("", "not a machine config; a machine config begins with"),
        ("a: [", "not valid YAML"),
        (
            "#cloud-config\nusers: []\n",
            "kind: required; a machine config begins with",
        ),
        (
            "apiVersion: kontiki.dev/v9\nkind: MachineConfig\n",
            "a newer one may support the document",
        ),
        (
            &worker_document("role: master\n"),
            "line 8: key \"role\" already set",
        ),
        (&master("{}"), "set `cluster.init: {}`"),
        (
            &master("{init: {}, token: abcdef.0123456789abcdef}"),
            "`cluster.init.masterToken` instead",
        ),
        (
            &master("{init: {masterToken: abc}}"),
            "cluster.init.masterToken: not a token",
        ),
        (
            &master("{init: {masterToken: 123456.7890123456789012}}"),
            "write it in quotes",
        ),
        (
            &master("{init: {ca: {certificate: x, key: y}}}"),
            "cluster.init.ca.key: not a private key",
        ),
        (
            &worker_document("disks: {state: vdb}\n"),
            "write it as /dev/vdb",
        ),
        (
            &worker_document("registries: {\"https://x\": {}}\n"),
            "write it as docker.io",
        ),
        (
            &worker_document("registries: {x.example: {username: u}}\n"),
            "user name and password must be set together",
        ),
        (
            &worker_document("kernel: {arguments: [a b]}\n"),
            "use one list item for each",
        ),
        (
            &worker_document("kernel: {arguments: [kontiki.token=x]}\n"),
            "every pod can read them",
        ),
        (
            &worker_document("kernel: {sysctls: {vm.x: [1]}}\n"),
            "[1] is not a string",
        ),
        (
            &worker_document("network: {links: [{name: a, addresses: [10.0.0.1]}]}\n"),
            "\"10.0.0.1\" has no prefix length; write it as 10.0.0.1/24",
        ),
        (
            &worker_document("network: {links: [{dhcp: true}]}\n"),
            "the `name` or the `mac` of the link",
        ),
        (
            &worker_document("network: {links: [{name: a}, {name: a}]}\n"),
            "duplicate link a",
        ),
        (
            &worker_document("dataDir: /x\n"),
            "dataDir: the node image sets this",
        ),
        (
            &worker_document("files: [{path: /var/../usr/x, content: x}]\n"),
            "use a path below",
        ),
        (
            &worker_document("files: [{path: /etc/kontiki/config.yaml, content: x}]\n"),
            "use a path below",
        ),
        (
            &worker_document("files: [{path: /var/lib/kontiki/x, content: x}]\n"),
            "is managed by Kontiki",
        ),
    ] {
        let all = errors(text).join("\n");
        assert!(all.contains(want), "{text}\n→ {all}");
        assert!(
            !all.contains("7890123456789012"),
            "the message contains a secret: {all}"
        );
    }
}

#[test]
fn the_launch_spec_has_options_token_and_files() {
    let text = std::fs::read_to_string(golden_path("v1.yaml")).expect("a document");
    let launch = LaunchSpec::of(&parse(&text).expect("valid"));
    let mut text = format!("kontiki {}\n", launch.arguments.join(" "));
    for (name, value) in &launch.environment {
        text += &format!("{name}={}\n", value.expose());
    }
    for f in &launch.files {
        let keep = if f.keep_existing {
            " if it is not there"
        } else {
            ""
        };
        text += &format!(
            "\n--- {} {:04o}{keep}\n{}",
            f.path.display(),
            f.mode,
            f.content.expose()
        );
    }
    assert_matches_golden("v1.launch.txt", &text);
}

#[test]
fn the_command_line_selects_between_joining_and_bootstrapping() {
    let arguments = |text: &str| {
        LaunchSpec::of(&parse(text).expect("valid"))
            .arguments
            .join(" ")
    };
    let joins = format!("join 192.0.2.1:6443 --discovery-token-ca-cert-hash {PIN}");
    assert_eq!(arguments(&worker_document("")), joins);
    let master = worker_document("").replace("role: worker", "role: master");
    assert_eq!(arguments(&master), format!("{joins} --server --wait"));
    let init = InitConfig {
        worker_token: Some("bbbbbb.0123456789abcdef".into()),
        ..InitConfig::default()
    };
    let first = LaunchSpec::bootstrap(&parse(&master).expect("valid"), &init);
    assert_eq!(first.arguments, ["server"]);
    assert!(first.files[0].content.expose().contains("bbbbbb.0123"));
    let alone =
        "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master\ncluster: {init: {}}\n";
    assert_eq!(arguments(alone), "server");
    assert_eq!(arguments(&alone.replace("master", "master-worker")), "up");
}

#[test]
fn a_change_names_its_required_action_and_hides_secrets() {
    let read = |text: &str| -> MachineConfig { parse(text).expect("valid") };
    let old = read(&worker_document("kernel: {sysctls: {vm.swappiness: 10}}\n"));
    let new = worker_document("kernel: {sysctls: {vm.swappiness: 20}}\nkubelet: {maxPods: 50}\n");
    let new = read(&new.replace("0123456789abcdef\n  caPin", "fedcba9876543210\n  caPin"));
    assert_eq!(changes(&old, &old), []);
    let all = changes(&old, &new);
    let shown: Vec<String> = all.iter().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        [
            "cluster.token: a secret → a secret (no action: only used until the machine has joined)",
            "kernel.sysctls.\"vm.swappiness\": \"10\" → \"20\" (the machine has to reboot)",
            "kubelet.maxPods: unset → 50 (Kontiki restarts on the node, pods keep running)",
        ]
    );
    assert_eq!(
        all.iter().map(|c| c.required_action).max(),
        Some(RequiredAction::Reboot)
    );
}

#[test]
fn messages_hide_the_content_of_files() {
    let with_file = |content: &str| {
        parse(&worker_document(&format!(
            "files: [{{path: /var/a, content: {content}}}]\n"
        )))
    };
    let new = with_file("hunter2").expect("valid");
    for old in [parse(&worker_document("")), with_file("hunter1")] {
        let all = changes(&old.expect("valid"), &new);
        assert_eq!(all.len(), 1);
        assert!(!all[0].to_string().contains("hunter"), "{}", all[0]);
    }
    let errors = with_file("[hunter2]").expect_err("a list is no string");
    assert!(!errors.to_string().contains("hunter"), "{errors}");
}

#[test]
fn the_required_action_is_the_same_for_adding_changing_and_removing_a_field() {
    let read = |more: &str| parse(&worker_document(more)).expect("valid");
    let required = |old: &str, new: &str| {
        let all = changes(&read(old), &read(new));
        all.iter().map(|c| c.required_action).max()
    };
    for (one, other, want) in [
        (
            "node: {name: a}\n",
            "node: {name: b}\n",
            RequiredAction::Reset,
        ),
        (
            "disks: {state: /dev/vda}\n",
            "disks: {state: /dev/vdb}\n",
            RequiredAction::Reset,
        ),
        (
            "node: {ip: 192.0.2.7}\n",
            "node: {ip: 192.0.2.8}\n",
            RequiredAction::Restart,
        ),
        (
            "network: {podCIDR: 10.1.0.0/16}\n",
            "network: {podCIDR: 10.2.0.0/16}\n",
            RequiredAction::NewCluster,
        ),
    ] {
        for (old, new) in [(one, other), ("", one), (one, "")] {
            assert_eq!(required(old, new), Some(want), "{old:?} → {new:?}");
        }
    }
}

#[test]
fn links_disks_and_proxies_that_cannot_work_are_refused() {
    let bond = "{name: b, bond: {mode: 802.3ad, members: [eth0]}}";
    for (fields, want) in [
        (
            format!("network: {{links: [{bond}, {{name: eth0}}]}}"),
            "a member of a bond",
        ),
        (
            format!("network: {{links: [{}]}}", bond.replace("eth0", "")),
            "at least one card",
        ),
        (
            "network: {links: [{name: v, vlan: {link: eth0, id: 0}}]}".into(),
            "between 1 and 4094",
        ),
        (
            "network: {links: [{name: eth0, dhcp: false}]}".into(),
            "required without `dhcp`",
        ),
        (
            "network: {proxy: {url: 'http://user:secret@proxy:1'}}".into(),
            "not the URL of a proxy",
        ),
        (
            "disks: {state: /dev/vdb, mounts: {a: /dev/vdb}}".into(),
            "another use",
        ),
        ("disks: {mounts: {../etc: /dev/vdb}}".into(), "is not valid"),
    ] {
        let errors = errors(&worker_document(&fields)).join("\n");
        assert!(
            errors.contains(want) && !errors.contains("secret"),
            "{errors}"
        );
    }
    let trunk =
        "network: {links: [{name: eth0, dhcp: false}, {name: v, vlan: {link: eth0, id: 7}}]}";
    parse(&worker_document(trunk)).expect("it carries a VLAN");
}

#[test]
fn only_a_worker_in_a_cloud_with_identities_needs_no_token() {
    let document = |fields| worker_document(fields).replace("token: abcdef.0123456789abcdef", "");
    let on_aws = document("cloud: {name: aws}");
    let launch = LaunchSpec::of(&parse(&on_aws).expect("valid"));
    assert_eq!(
        (&*launch.arguments[0], launch.environment.len()),
        ("join", 0)
    );
    for (text, want) in [
        (document("cloud: {name: hetzner}"), "cluster.token"),
        (
            on_aws.replace("role: worker", "role: master"),
            "cluster.token",
        ),
        (document("cloud: {name: aws}\nnode: {name: a}"), "node.name"),
    ] {
        assert!(errors(&text)[0].starts_with(want), "{text}");
    }
}

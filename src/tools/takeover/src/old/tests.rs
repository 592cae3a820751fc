//! Tests of the plan of a machine, from files as k3s and kubeadm write them.

use kontiki_config::Settings;
use kontiki_json::{Value, json};
use kontiki_pki::{Ca, CertificateProfile};

use super::*;
use crate::{Outcome, Plan};

const K3S_UNIT: &str = "[Service]\nEnvironmentFile=-/etc/default/%N\n\
    EnvironmentFile=-/etc/systemd/system/k3s.service.env\nExecStartPre=-/sbin/modprobe overlay\n\
    ExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--disable' \\\n\t'servicelb,old' \\\n\
    \t'--cluster-init' \\\n\t'--tls-san=b.example.com' \\\n\n";

struct Machine(tempfile::TempDir);

impl Machine {
    fn with(files: &[(&str, &str)]) -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        for (path, text) in files {
            machine.write(path, text);
        }
        machine
    }

    fn k3s(files: &[(&str, &str)]) -> Machine {
        let machine = Machine::with(files);
        let ca = Ca::create("ca").unwrap();
        let names = ["kubernetes.default".to_owned(), "c.example.com".to_owned()];
        let issue = |profile| ca.issue(&profile).unwrap().cert_pem;
        let data = "var/lib/rancher/k3s";
        machine.write("etc/systemd/system/k3s.service", K3S_UNIT);
        machine.write(&format!("{data}/server/tls/service.key"), ca.key_pem());
        machine.write(
            &format!("{data}/server/tls/serving-kube-apiserver.crt"),
            issue(CertificateProfile::server("api", &names, &[])),
        );
        machine.write(
            &format!("{data}/agent/client-kubelet.crt"),
            issue(CertificateProfile::client(
                "system:node:n-1",
                "system:nodes",
            )),
        );
        machine
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    fn plan(&self) -> Result<Plan> {
        let config_dir = Path::new("/etc/kontiki");
        let old = OldInstallation::read(&Root(self.0.path().into()), config_dir)?;
        Ok(Plan::new(old, config_dir))
    }
}

fn settings(plan: &Plan) -> Value {
    Value::serialized(&plan.settings)
}

fn blockers(plan: &Plan) -> Vec<&str> {
    let all = plan.findings.with(Outcome::Blocks);
    all.map(|line| &*line.subject).collect()
}

fn file<'a>(plan: &'a Plan, name: &str) -> Option<&'a str> {
    let found = plan.files.iter().find(|file| file.path.ends_with(name));
    found.map(|file| file.content.expose())
}

#[test]
fn the_sources_of_k3s_override_one_another_as_they_do_there() {
    let machine = Machine::k3s(&[
        (
            "etc/systemd/system/k3s.service.env",
            "K3S_TOKEN='a secret'\nHTTPS_PROXY=http://p:1\n",
        ),
        (
            "etc/rancher/k3s/config.yaml",
            "\u{feff}cluster-domain: first.test\r\ntls-san: [gone.example.com]\r\nflannel-backend: host-gw\r\n\
             kubelet-arg:\r\n  - max-pods=50\r\n  - --eviction-hard=memory.available<1Gi\r\n",
        ),
        (
            "etc/rancher/k3s/config.yaml.d/10.yaml",
            "cluster-domain: second.test\ntls-san: a.example.com\nkubelet-arg+: kube-reserved=cpu=1",
        ),
    ]);
    let plan = machine.plan().unwrap();
    assert_eq!(blockers(&plan), [""; 0]);
    let all = settings(&plan);
    assert_eq!(all["node"], json!({"name": "n-1"}));
    assert_eq!(
        all["api"]["names"],
        json!(["a.example.com", "b.example.com", "c.example.com"])
    );
    assert_eq!(all["controllers"], json!(["*", "-service-lb-controller"]));
    let network = json!({"domain": "second.test", "mode": "host-gw", "metadataAccess": "allow",
        "podCIDR": "10.42.0.0/16", "serviceCIDR": "10.43.0.0/16"});
    assert_eq!(all["network"], network);
    assert_eq!(all["kubelet"]["maxPods"], 50);
    assert_eq!(all["kubelet"]["kubeReserved"], json!({"cpu": "1"}));
    assert_eq!(
        all["kubelet"]["evictionHard"],
        json!({"memory.available": "1Gi"})
    );
    assert_eq!(
        file(&plan, "default/kontiki"),
        Some("HTTPS_PROXY=http://p:1\n")
    );
    assert!(
        !serde_json::to_string(&plan.findings)
            .unwrap()
            .contains("a secret")
    );
}

#[test]
fn an_option_without_an_equivalent_blocks_until_it_is_accepted() {
    let config = "future-flag: 1\ndocker: true\ndatastore-endpoint: postgres://user:secret@db/k3s\n\
        kubelet-arg: [max-pods=500]\nkube-apiserver-arg: [oidc-issuer-url=https://id.example.com]";
    let machine = Machine::k3s(&[("etc/rancher/k3s/config.yaml", config)]);
    let mut plan = machine.plan().unwrap();
    let mut subjects = Vec::from_iter(blockers(&plan).into_iter().map(str::to_owned));
    subjects.sort();
    let expected = "k3s/datastore-endpoint k3s/docker k3s/future-flag \
        kube-apiserver/oidc-issuer-url kubelet/max-pods";
    assert_eq!(subjects.join(" "), expected);
    assert!(
        !plan
            .findings
            .check()
            .unwrap_err()
            .to_string()
            .contains("secret")
    );
    plan.override_with(&Settings::parse("kubelet: {maxPods: 250}").unwrap());
    assert!(!blockers(&plan).contains(&"kubelet/max-pods"));
    plan.findings.accept(&subjects);
    assert_eq!(blockers(&plan), ["k3s/datastore-endpoint"]);
}

#[test]
fn options_are_taken_in_the_forms_that_upstream_takes() {
    let config = "kubelet-arg: [image-gc-high-threshold=70, pod-max-pids=500]\n\
        kube-proxy-arg: [metrics-bind-address=0.0.0.0]\nkube-apiserver-arg: [audit-log-maxage=30]";
    let machine = Machine::k3s(&[("etc/rancher/k3s/config.yaml", config)]);
    let plan = machine.plan().unwrap();
    plan.findings.check().unwrap();
    let all = Value::from(plan.settings.document().clone());
    assert_eq!(all["kubelet"]["imageGCHighThresholdPercent"], 70);
    assert_eq!(all["kubelet"]["podPidsLimit"], 500);
    assert_eq!(all["proxy"]["metricsBindAddress"], "0.0.0.0:10249");
    assert!(all["audit"].is_null());
}

#[test]
fn the_password_of_a_registry_is_never_changed() {
    let logins = |auth: &str| {
        let text = format!("configs:\n  m.example.com:\n    auth: {{{auth}}}");
        let plan = Machine::k3s(&[("etc/rancher/k3s/registries.yaml", &text)]).plan()?;
        anyhow::Ok(file(&plan, "registries/config.json").unwrap().to_owned())
    };
    for typed in ["012345", "1e5", "0x1F", "1.10", "yes"] {
        for quote in ["", "'"] {
            let file = logins(&format!("username: u, password: {quote}{typed}{quote}")).unwrap();
            assert!(file.contains(&format!(r#""password":"{typed}""#)));
        }
    }
    assert!(
        logins("auth: dTpwOnE=")
            .unwrap()
            .contains(r#""password":"p:q""#)
    );
}

#[test]
fn registries_and_the_administrators_manifests_are_translated() {
    let registries = "mirrors:\n  docker.io: {endpoint: [m.example.com]}\n  quay.io:\n  \
        ghcr.io: {endpoint: [m.example.com], rewrite: {a: b}}\n\
        configs:\n  m.example.com:\n    auth: {username: u, password: 1234}\n    tls: {ca_file: /ca.pem}";
    let chart = "apiVersion: helm.cattle.io/v1\nkind: HelmChart\n";
    let own = "# kept\napiVersion: v1\nkind: ConfigMap\n";
    let manifest = |name: &str| format!("var/lib/rancher/k3s/server/manifests/{name}");
    let machine = Machine::k3s(&[
        ("etc/rancher/k3s/registries.yaml", registries),
        ("ca.pem", "PEM"),
    ]);
    for name in [
        "team/own.yml",
        "coredns.yaml",
        "metrics-server/a.yaml",
        "old.yaml",
        "skipped.yaml",
    ] {
        machine.write(&manifest(name), own);
    }
    machine.write(&manifest("skipped.yaml.skip"), "");
    machine.write(&manifest("chart.yaml"), chart);
    machine.write(&manifest("mixed.yaml"), format!("{chart}---\n{own}"));
    let plan = machine.plan().unwrap();
    assert_eq!(blockers(&plan), ["registry/ghcr.io"]);
    let hosts = file(&plan, "docker.io/hosts.toml").unwrap();
    assert!(hosts.contains("https://m.example.com") && hosts.contains("m.example.com/ca.crt"));
    assert!(
        file(&plan, "registries/config.json")
            .unwrap()
            .contains(r#""password":"1234""#)
    );
    let addons = plan
        .files
        .iter()
        .filter_map(|f| f.path.strip_prefix("/etc/kontiki/addons").ok());
    assert_eq!(
        Vec::from_iter(addons),
        ["mixed.yaml", "team/own.yml"].map(Path::new)
    );
    assert_eq!(file(&plan, "team/own.yml"), Some(own));
    assert!(!file(&plan, "mixed.yaml").unwrap().contains("HelmChart"));
}

#[test]
fn kubeadms_files_give_the_settings_and_the_paths_on_the_host() {
    let pod = |name: &str, flags: &str| {
        format!(
            "metadata: {{name: {name}}}\nspec:\n  containers:\n  - command: [{name}, {flags}]\n    \
             volumeMounts: [{{name: v, mountPath: /in-pod}}]\n  volumes: [{{name: v, hostPath: {{path: /srv}}}}]"
        )
    };
    let api = "--etcd-servers=https://127.0.0.1:2379, --service-account-signing-key-file=/sa.key, \
        --audit-policy-file=/in-pod/audit.yaml, --feature-gates=A=true";
    let signing = "--cluster-signing-cert-file=/ca.crt, --cluster-signing-key-file=/ca.key";
    let machine = Machine::with(&[
        ("etc/kubernetes/kubelet.conf", ""),
        (
            "etc/kubernetes/manifests/renamed.yaml",
            &pod("kube-apiserver", api),
        ),
        (
            "etc/kubernetes/manifests/old/etcd.yaml",
            &pod("etcd", "--data-dir=/stale"),
        ),
        (
            "etc/kubernetes/manifests/kube-controller-manager.yaml",
            &pod("kube-controller-manager", signing),
        ),
        (
            "etc/kubernetes/manifests/etcd.yaml",
            &pod("etcd", "--data-dir=/in-pod"),
        ),
        ("etc/kubernetes/manifests/kube-vip.yaml", "kind: Pod"),
        (
            "srv/audit.yaml",
            "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}",
        ),
        (
            "usr/lib/systemd/system/kubelet.service",
            "[Service]\nExecStart=/usr/bin/kubelet",
        ),
        (
            "usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf",
            "[Service]\nEnvironmentFile=-/etc/default/kubelet\nExecStart=\nExecStart=/usr/bin/kubelet $EXTRA",
        ),
        (
            "etc/default/kubelet",
            "EXTRA=\"--max-pods 60 --node-ip=192.0.2.1\"",
        ),
        (
            "var/lib/kubelet/config.yaml",
            "{maxPods: 50, imageGCHighThresholdPercent: 90, syncFrequency: 0s, memorySwap: {}, \
             clusterDNS: [10.96.0.10], seccompDefault: true, systemReserved: {memory: 1Gi}}",
        ),
        (
            "etc/containerd/config.toml",
            "root = '/data/containerd'\n[plugins.'io.containerd.cri.v1.images'.registry.mirrors.'docker.io']\nendpoint = []",
        ),
    ]);
    let plan = machine.plan().unwrap();
    let expected = [
        "containerd/registry",
        "kubelet/seccomp-default",
        "kube-apiserver/feature-gates",
    ];
    assert_eq!(blockers(&plan), expected);
    let all = settings(&plan);
    assert_eq!(all["audit"]["policy"]["kind"], "Policy");
    assert_eq!(all["kubelet"]["maxPods"], 60);
    assert_eq!(all["kubelet"]["imageGCHighThresholdPercent"], 90);
    assert_eq!(all["kubelet"]["systemReserved"], json!({"memory": "1Gi"}));
    assert_eq!(all["network"]["cni"], "none");
    assert_eq!(file(&plan, "static-pods/kube-vip.yaml"), Some("kind: Pod"));
    let root = machine.0.path();
    assert_eq!(
        plan.machine.runtime.root_dir,
        Some(root.join("data/containerd"))
    );
    assert_eq!(
        plan.machine.control_plane.unwrap().store,
        Some(root.join("srv"))
    );

    let pem = |body: &str| format!("-----BEGIN X-----\n{body}\n-----END X-----\n");
    for (name, text) in [("ca.crt", pem("a")), ("both", pem("a") + &pem("b"))] {
        machine.write(name, text);
    }
    for (file, is_blocked) in [("ca.crt", false), ("both", true)] {
        let flags = format!("{api}, --client-ca-file=/{file}, --service-account-key-file=/{file}");
        machine.write(
            "etc/kubernetes/manifests/renamed.yaml",
            pod("kube-apiserver", &flags),
        );
        let plan = machine.plan().unwrap();
        for flag in ["client-ca-file", "service-account-key-file"] {
            let subject = format!("kube-apiserver/{flag}");
            assert_eq!(blockers(&plan).contains(&&*subject), is_blocked);
        }
    }
    machine.write("etc/kubernetes/manifests/etcd.yaml.bak", pod("etcd", "-v"));
    let error = machine.plan().unwrap_err().to_string();
    assert!(error.contains("both define etcd"), "{error}");
}

#[test]
fn a_machine_without_an_installation_or_with_a_broken_file_gets_one_message() {
    let error = |machine: Machine| format!("{:#}", machine.plan().unwrap_err());
    assert!(error(Machine::with(&[])).contains("has neither"));
    assert!(error(Machine::k3s(&[("etc/kubernetes/kubelet.conf", "")])).contains("has both"));
    let broken = Machine::k3s(&[("etc/rancher/k3s/config.yaml", "a: [")]);
    assert!(error(broken).starts_with("/etc/rancher/k3s/config.yaml: "));
}

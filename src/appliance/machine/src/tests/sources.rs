//! Tests of resolving the machine config from volumes and from the kernel's command line. ESP is
//! the EFI system partition.
//!
//! The first argument of `resolve` is the kernel's command line.

use std::collections::BTreeMap;

use crate::sources::{
    ConfigCandidate, ConfigSource, MountedVolume, ResolvedConfig, SourceError, VolumeFiles,
    read_volume, resolve,
};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

const DOCUMENT: &str =
    "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master-worker\ncluster: {init: {}}\n";

fn volume(files: &[(&str, &str)]) -> BTreeMap<String, Vec<u8>> {
    let owned = |(path, text): &(&str, &str)| ((*path).to_owned(), text.as_bytes().to_vec());
    files.iter().map(owned).collect()
}

fn candidates(source: ConfigSource, files: &[(&str, &str)]) -> Vec<ConfigCandidate> {
    let found = read_volume(source, &volume(files)).expect("read");
    found.into_iter().collect()
}

fn node_name(found: &ResolvedConfig) -> Option<&str> {
    found
        .config
        .settings
        .value(&kontiki_config::NodeSettings::name)?
        .as_str()
}

#[test]
fn volumes_in_the_layouts_of_cloud_init_are_read() {
    let nocloud = candidates(
        ConfigSource::NoCloud,
        &[
            ("user-data", DOCUMENT),
            (
                "meta-data",
                "instance-id: i-1\nlocal-hostname: W1.example.com\n",
            ),
        ],
    );
    let found = resolve("quiet", nocloud).expect("valid");
    assert_eq!(
        (found.source, node_name(&found)),
        (ConfigSource::NoCloud, Some("w1"))
    );
    let drive = candidates(
        ConfigSource::ConfigDrive,
        &[
            ("openstack/latest/user_data", DOCUMENT),
            (
                "openstack/latest/meta_data.json",
                r#"{"uuid": "1", "hostname": "w2.novalocal", "name": "x"}"#,
            ),
        ],
    );
    let found = resolve("", drive).expect("valid");
    assert_eq!(
        (found.source, node_name(&found)),
        (ConfigSource::ConfigDrive, Some("w2"))
    );
    // A name in the document has precedence, and the EFI system partition provides no name.
    let named = format!("{DOCUMENT}node: {{name: mine}}\n");
    let both = candidates(
        ConfigSource::NoCloud,
        &[("user-data", &named), ("meta-data", "local-hostname: x")],
    );
    assert_eq!(node_name(&resolve("", both).expect("valid")), Some("mine"));
    let esp = candidates(ConfigSource::Esp, &[("kontiki.yaml", DOCUMENT)]);
    assert_eq!(node_name(&resolve("", esp).expect("valid")), None);
    assert_eq!(
        candidates(
            ConfigSource::NoCloud,
            &[("meta-data", "x: y"), ("user-data", "\n")]
        ),
        []
    );
    assert_eq!(
        ConfigSource::from_volume_label("CIDATA"),
        Some(ConfigSource::NoCloud)
    );
    assert_eq!(
        ConfigSource::from_volume_label("config-2"),
        Some(ConfigSource::ConfigDrive)
    );
    assert_eq!(ConfigSource::from_volume_label("root"), None);
}

#[test]
fn the_command_line_contains_a_document_or_single_fields() {
    for text in [URL_SAFE_NO_PAD.encode(DOCUMENT), STANDARD.encode(DOCUMENT)] {
        let line = format!("console=ttyS0 kontiki.config={text} quiet");
        let found = resolve(&line, Vec::new()).expect("valid");
        assert_eq!(found.source, ConfigSource::CommandLine);
    }
    let pin = format!("sha256:{}", "a".repeat(64));
    let line = format!(
        "kontiki.role=worker kontiki.endpoints=192.0.2.1:6443,192.0.2.2:6443 kontiki.caPin={pin}"
    );
    let token = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\ncluster: {token: abcdef.0123456789abcdef}\n";
    let esp = candidates(ConfigSource::Esp, &[("kontiki.yaml", token)]);
    let found = resolve(&line, esp).expect("a complete worker config");
    assert_eq!(found.config.cluster.endpoints.len(), 2);
    // Fields on the command line override the document.
    let esp = candidates(ConfigSource::Esp, &[("kontiki.yaml", DOCUMENT)]);
    let found = resolve("kontiki.name=rescued", esp).expect("valid");
    assert_eq!(
        (found.source, node_name(&found)),
        (ConfigSource::Esp, Some("rescued"))
    );
    for (line, want) in [
        ("kontiki.rol=x", "did you mean kontiki.role?"),
        ("kontiki.token=x", "unknown argument"),
        (
            "kontiki.config=%%",
            "the kernel may have truncated the line",
        ),
        (
            "kontiki.role=boss",
            "use one of master, worker, master-worker",
        ),
    ] {
        let e = resolve(line, Vec::new()).expect_err(line).to_string();
        assert!(
            e.contains("the kernel's command line") && e.contains(want),
            "{e}"
        );
    }
}

#[test]
fn secrets_on_the_command_line_are_refused() {
    let secrets = "registries: {docker.io: {username: u, password: hidden}}\n";
    let text = DOCUMENT.replace("{}", "{masterToken: abcdef.0123456789abcdef}") + secrets;
    let line = format!("kontiki.config={}", URL_SAFE_NO_PAD.encode(&text));
    let e = resolve(&line, Vec::new()).expect_err("secrets").to_string();
    for path in [
        "cluster.init.masterToken: ",
        "registries.\"docker.io\".password: ",
    ] {
        assert!(e.contains(path), "{e}");
    }
    assert!(
        !e.contains("hidden") && !e.contains("0123456789abcdef"),
        "{e}"
    );
    resolve(
        "",
        candidates(ConfigSource::Esp, &[("kontiki.yaml", &text)]),
    )
    .expect("only root can read the ESP");
}

#[test]
fn the_key_of_a_taint_is_no_secret() {
    let text = format!("{DOCUMENT}node: {{taints: [{{key: gpu, effect: NoSchedule}}]}}\n");
    let line = format!("kontiki.config={}", URL_SAFE_NO_PAD.encode(&text));
    resolve(&line, Vec::new()).expect("no secrets");
}

#[test]
fn two_documents_have_to_be_equal() {
    let both = |one: &str, other: &str| {
        let mut all = candidates(ConfigSource::Esp, &[("kontiki.yaml", one)]);
        all.extend(candidates(ConfigSource::NoCloud, &[("user-data", other)]));
        resolve("", all)
    };
    let same = format!("# The same.\n{DOCUMENT}");
    assert_eq!(
        both(DOCUMENT, &same).expect("one document").source,
        ConfigSource::Esp
    );
    let other = DOCUMENT.replace("master-worker", "master");
    let e = both(DOCUMENT, &other)
        .expect_err("the documents differ")
        .to_string();
    assert_eq!(
        e,
        "kontiki.yaml on the ESP and user-data on the volume cidata contradict each other in role; remove one of them"
    );
    let e = both(DOCUMENT, "#!/bin/sh\n")
        .expect_err("a script")
        .to_string();
    assert!(
        e.contains("user-data on the volume cidata is not valid"),
        "{e}"
    );
    assert!(matches!(
        resolve("quiet", Vec::new()),
        Err(SourceError::NotFound)
    ));
}

#[test]
fn an_unreadable_file_of_a_mounted_volume_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("kontiki.yaml"), DOCUMENT).expect("written");
    let files = MountedVolume(dir.path().to_owned());
    let found = read_volume(ConfigSource::Esp, &files)
        .expect("read")
        .expect("there");
    assert_eq!(found.text, DOCUMENT.as_bytes());
    assert_eq!(files.read("user-data").expect("no error"), None);
    std::fs::create_dir(dir.path().join("user-data")).expect("made");
    let e = read_volume(ConfigSource::NoCloud, &files).expect_err("a directory");
    assert_eq!(e.to_string(), "cannot read user-data on the volume cidata");
}

#[test]
fn user_data_of_cloud_init_is_told_from_a_machine_config() {
    for (text, is_foreign) in [
        ("#cloud-config\nhostname: vm-7\n", true),
        ("\n#!/bin/sh\ntrue\n", true),
        ("Content-Type: multipart/mixed; boundary=b\n", true),
        ("#cloud-config\nkind: MachineConfig\n", false),
        ("# A comment\nkind: MachineKonfig\n", false),
    ] {
        let candidate = ConfigCandidate {
            source: ConfigSource::NoCloud,
            text: text.into(),
            host_name: None,
        };
        assert_eq!(candidate.is_for_cloud_init(), is_foreign, "{text}");
    }
}

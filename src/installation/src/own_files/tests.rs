use kontiki_host::mounts::FakeMounts;

use super::*;

const POD_LOGS: &str = "logs/shop_db_0b1f3c52-7d5e-4f0a-9a51-3f6c1d2e8b47/c/0.log";
const OF_NODE: [&str; 10] = [
    "data/cluster.json",
    "data/store/db/1.sst",
    "data/store.before-restore-1/db/1.sst",
    "data/kubelet/pods/u/etc-hosts",
    "data/releases/.partial/kontiki",
    "config/pki/ca.key",
    "config/pki/admin.key.new",
    "config/registries/example.com/.from-cluster",
    "run/containerd/state",
    POD_LOGS,
];
const VOLUMES: [&str; 4] = [
    "data/kubelet/local-volumes/pvc-2/rows",
    "data/local-volumes/deleted-1-pvc-3/rows",
    "data/local-volumes/pvc-1/rows",
    "data/local-volumes.used/pvc-1",
];
const SNAPSHOT: &str = "data/snapshots/kontiki-c-20270101T000000Z-r1.snapshot";
const RECOVERY_FILE: &str = "config/pki/recovery.key";
const FOREIGN: [&str; 13] = [
    "config/addons/shop.yaml",
    "config/cluster/notes.txt",
    "config/config.yaml",
    "config/pki/oidc-ca.crt",
    "config/registries/own.example.com/hosts.toml",
    "data/images/shop.tar",
    "data/local-volumes/by-hand/rows",
    "data/photos/wedding.jpg",
    "data/snapshots/vm.qcow2",
    "data/store.txt",
    "logs/app_logs_2026/1.log",
    "logs/syslog",
    "run/sshd.pid",
];

struct Host {
    dir: tempfile::TempDir,
    config: KontikiConfig,
}

impl Host {
    fn with(files: &[&str]) -> Host {
        let dir = tempfile::tempdir().expect("a directory");
        for file in files.iter().map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().expect("it has one")).expect("created");
            fs::write(file, "").expect("written");
        }
        let root = dir.path().display();
        let config = KontikiConfig::fake(&format!(
            "{{dataDir: {root}/data, configDir: {root}/config, runDir: {root}/run, kubelet: {{podLogsDir: {root}/logs}}}}"
        ));
        Host { dir, config }
    }

    /// Returns which of `files` are left.
    fn reset<'a>(&self, deleted: ResetRequest, files: &[&'a str]) -> Vec<&'a str> {
        let mounts = FakeMounts::default();
        let mut removal = FileRemoval::new(&self.config, &mounts);
        removal.remove_state(deleted);
        removal.remove_run_files();
        assert_eq!(removal.failures, [""; 0]);
        let exists = |file: &&str| self.dir.path().join(file).exists();
        files.iter().copied().filter(exists).collect()
    }
}

const EVERYTHING: ResetRequest = ResetRequest {
    delete_volumes: true,
    delete_snapshots: true,
    delete_recovery_file: true,
};

#[test]
fn a_reset_keeps_foreign_files_and_each_kind_of_data_that_it_is_not_told_to_delete() {
    let all = [&OF_NODE[..], &VOLUMES, &[SNAPSHOT, RECOVERY_FILE], &FOREIGN].concat();
    for flags in 0..8 {
        let deleted = ResetRequest {
            delete_volumes: flags & 1 > 0,
            delete_snapshots: flags & 2 > 0,
            delete_recovery_file: flags & 4 > 0,
        };
        let mut want = Vec::new();
        want.extend(VOLUMES.iter().filter(|_| !deleted.delete_volumes));
        want.extend((!deleted.delete_snapshots).then_some(SNAPSHOT));
        want.extend((!deleted.delete_recovery_file).then_some(RECOVERY_FILE));
        want.extend(FOREIGN);
        let host = Host::with(&all);
        assert_eq!(host.reset(deleted, &all), want, "{deleted:?}");
        check_first_start(&host.config.updater_dirs()).expect("a new node can start");
    }
}

#[test]
fn a_reset_that_deletes_everything_leaves_no_directory() {
    let host = Host::with(&[&OF_NODE[..], &VOLUMES, &[SNAPSHOT, RECOVERY_FILE]].concat());
    host.reset(EVERYTHING, &[]);
    assert_eq!(entries(host.dir.path()), [""; 0].map(PathBuf::from));
}

#[test]
fn directories_of_another_program_with_the_same_names_are_refused_and_kept() {
    for file in [
        "data/releases/shop-1.0/app",
        "data/containerd/io.containerd.content.v1.content/blob",
        "data/kubelet/pods/u/etc-hosts",
        "data/store/orders.db",
        "run/containerd/containerd.sock",
    ] {
        let files = [file, "config/pki/ca.key", POD_LOGS];
        let host = Host::with(&files);
        let refusal = check_first_start(&host.config.updater_dirs()).expect_err(file);
        assert!(refusal.to_string().contains("not Kontiki's"), "{refusal}");
        assert_eq!(host.reset(EVERYTHING, &files), files);
    }
}

#[test]
fn saved_flags_go_with_the_node_unless_the_administrator_has_edited_them() {
    let saved = "dataDir: \"/disk\"\nlog:\n  level: \"debug\"\n";
    for (text, data, want) in [
        (saved, OF_NODE[0], None),
        (saved, VOLUMES[2], Some("dataDir: \"/disk\"\n")),
        ("# Rack 4.\n", OF_NODE[0], Some("# Rack 4.\n")),
    ] {
        let host = Host::with(&[data, "config/config.yaml"]);
        let file = host.config.config_dir.join(DEFAULT_FILE);
        fs::write(saved_flags_copy(&file), saved).expect("written");
        fs::write(&file, text).expect("written");
        host.reset(ResetRequest::default(), &[]);
        assert_eq!(fs::read_to_string(file).ok().as_deref(), want);
    }
}

#[test]
fn disks_in_the_data_directory_stay_mounted() {
    let host = Host::with(&["data/cluster.json", "data/kubelet/pods/a/file"]);
    let root = host.dir.path().canonicalize().expect("there");
    let mounts = FakeMounts::default();
    let disks = ["data/nas", "data/store"].map(|disk| root.join(disk));
    let of_pods = ["data/kubelet/pods/a", "data/kubelet/plugins/b"].map(|dir| root.join(dir));
    for target in disks.iter().chain(&of_pods) {
        mounts.tmpfs(target, None, None).expect("mounted");
    }
    let mut removal = FileRemoval::new(&host.config, &mounts);
    removal.unmount_volumes();
    removal.remove_state(EVERYTHING);
    let mut left = mounts.mount_points_at_or_below(&root).expect("listed");
    left.sort();
    assert_eq!(left, disks);
}

#[test]
fn a_symlinked_data_directory_is_emptied() {
    let host = Host::with(&["disk/cluster.json", "disk/store/db"]);
    let disk = host.dir.path().join("disk");
    std::os::unix::fs::symlink(&disk, &host.config.data_dir).expect("linked");
    host.reset(ResetRequest::default(), &[]);
    assert_eq!(fs::read_dir(&disk).expect("kept").count(), 0);
}

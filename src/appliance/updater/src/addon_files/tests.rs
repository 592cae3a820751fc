//! Which files of a directory become Addons, and what is reported of the others.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::SystemTime;

use kontiki_api::object::{name, text};
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;

use super::*;

struct Master {
    dir: tempfile::TempDir,
    dirs: UpdaterDirs,
    api: FakeApi,
}

fn manifest(name: &str) -> String {
    format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}")
}

impl Master {
    fn new() -> Master {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = UpdaterDirs {
            config: dir.path().into(),
            data: dir.path().into(),
            run: dir.path().into(),
            is_image: false,
        };
        fs::create_dir(dir.path().join(ADDONS_DIR)).expect("created");
        let api = FakeApi::default();
        Master { dir, dirs, api }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(ADDONS_DIR).join(file)
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        let path = self.path(file);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, content).expect("written");
    }

    fn put_addon(&self, name: &str, text: &str) {
        let spec = json!({"manifests": [{"inline": text}]});
        let addon = json!({"metadata": {"name": name}, "spec": spec});
        self.api.put(addons(), addon);
    }

    async fn sync(&self, unchanged_for: Duration) -> Vec<AddonFileReport> {
        let files = read(&self.dirs.config, true).expect("it exists");
        let client = Client::new(self.api.api(), "test");
        let unapplied = sync(&files, unchanged_for, &self.dirs, &client).await;
        unapplied.expect("synced").reports()
    }

    /// The name of the Addon with this ConfigMap.
    fn addon_of(&self, object: &str) -> Option<String> {
        let all = self.api.objects(addons());
        let found = all.iter().find(|addon| {
            let inline = text(&addon["spec"]["manifests"][0], &["inline"]);
            parse_manifests(inline).is_ok_and(|objects| name(&objects[0]) == object)
        });
        found.map(|addon| name(addon).to_owned())
    }
}

#[tokio::test]
async fn a_file_that_is_being_replaced_or_is_outdated_deletes_nothing() {
    let half = &*manifest("a");
    let whole = &*format!("{half}\n---\n{}", half.replace("ConfigMap", "Secret"));
    for (before, after, unchanged_for, report, stays) in [
        (
            whole,
            Some("# nothing"),
            REMOVAL_DELAY.get(),
            "no objects",
            true,
        ),
        (whole, Some(half), Duration::ZERO, "lost objects", true),
        (whole, None, Duration::ZERO, "", true),
        (half, None, REMOVAL_DELAY.get(), "", true),
        (whole, None, REMOVAL_DELAY.get(), "", false),
    ] {
        let master = Master::new();
        master.put_addon("shop", whole);
        master.write("shop.yaml", before);
        master.sync(REMOVAL_DELAY.get()).await;
        match after {
            Some(text) => master.write("shop.yaml", text),
            None => fs::remove_file(master.path("shop.yaml")).expect("removed"),
        }
        let reports = master.sync(unchanged_for).await;
        assert!(format!("{reports:?}").contains(report));
        assert_eq!(master.api.object(addons(), "", "shop").is_some(), stays);
    }
}

#[tokio::test]
async fn every_manifest_gets_an_addon_of_its_own() {
    let master = Master::new();
    let long = format!("{0}/{0}.yaml", "a-".repeat(100));
    let files = [
        "plain.yaml",
        "plain.yml",
        "plain.json",
        "Plain.yaml",
        "plain.YAML",
        "sub/plain.yaml",
        "sub-plain.yaml",
        "sub_plain.yaml",
        "a.b/c d/é.yml",
        "日本.yaml",
        "-.json",
        &long,
    ];
    for (index, file) in files.iter().enumerate() {
        master.write(file, manifest(&format!("c{index}")));
    }
    let utf16 = format!("\u{feff}{}\r\n", manifest("utf16"));
    master.write(
        "utf16.yaml",
        Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes)),
    );
    master.write("../target", manifest("linked"));
    symlink("../target", master.path("link.yaml")).expect("linked");
    assert_eq!(master.sync(REMOVAL_DELAY.get()).await, []);
    let all = master.api.objects(addons());
    assert_eq!(all.len(), files.len() + 2);
    for addon in &all {
        let errors = kontiki_api::names::dns1123_subdomain_errors(name(addon));
        assert!(errors.is_empty() && name(addon).len() < 100, "{addon}");
    }
    assert_eq!(master.addon_of("utf16").as_deref(), Some("utf16"));
    assert_eq!(master.addon_of("linked").as_deref(), Some("link"));

    // Of the files with one stem, each keeps its Addon when another goes.
    let twins = || ["c0", "c1"].map(|object| master.addon_of(object));
    let before = twins();
    assert_eq!(master.addon_of("c2").as_deref(), Some("plain"));
    fs::remove_file(master.path("plain.json")).expect("removed");
    fs::remove_dir_all(master.path("sub")).expect("removed");
    master.sync(REMOVAL_DELAY.get()).await;
    assert_eq!(twins(), before);
    assert_eq!(["c2", "c5"].map(|o| master.addon_of(o)), [None, None]);
}

#[tokio::test]
async fn every_other_entry_is_reported_and_holds_up_no_manifest() {
    let master = Master::new();
    master.write("empty.yaml", "");
    master.write("large.yaml", "#".repeat(4 << 20));
    master.write("latin1.yaml", b"# caf\xe9");
    master.write("sub/kustomization.yaml", "resources: []");
    master.write(".hidden.yaml", manifest("a"));
    master.write("app.yaml.txt", manifest("b"));
    master.write("zz.yaml", manifest("good"));
    symlink("nowhere", master.path("dangling.yaml")).expect("linked");
    symlink(".", master.path("loop")).expect("linked");
    std::os::unix::net::UnixListener::bind(master.path("socket.yaml")).expect("bound");
    let reports = master.sync(REMOVAL_DELAY.get()).await;
    let expected = [
        ("dangling.yaml", "cannot be read", false),
        ("large.yaml", "MiB", false),
        ("latin1.yaml", "UTF-8", false),
        ("loop", "link to a directory", false),
        ("socket.yaml", "regular file", false),
        ("empty.yaml", "no objects", false),
        ("sub/kustomization.yaml", "apiVersion", false),
        (".hidden.yaml", "dot", true),
        ("app.yaml.txt", "does not end", true),
    ];
    assert_eq!(reports.len(), expected.len(), "{reports:?}");
    for (report, (file, problem, is_skipped)) in reports.iter().zip(expected) {
        assert_eq!(report.path, format!("addons/{file}"));
        assert!(report.problem.contains(problem), "{report:?}");
        assert_eq!(report.is_skipped, is_skipped, "{report:?}");
    }
    assert_eq!(master.api.objects(addons()).len(), 1);

    let on_worker = read(&master.dirs.config, false).expect("it exists");
    assert!(on_worker.values().all(Result::is_err) && on_worker.contains_key("addons/zz.yaml"));
    (0..40).for_each(|i| master.write(&format!("{i}.txt"), ""));
    let reports = master.sync(REMOVAL_DELAY.get()).await;
    assert!(reports[REPORTS_MAX].problem.starts_with("19 more"));
}

#[tokio::test]
async fn a_directory_that_cannot_be_read_deletes_nothing() {
    for unread in ["addons/sub", "addons"] {
        let master = Master::new();
        master.write("sub/a.yaml", manifest("a"));
        master.sync(REMOVAL_DELAY.get()).await;
        let dir = master.dir.path().join(unread);
        fs::remove_dir_all(&dir).expect("removed");
        symlink("unmounted", &dir).expect("linked");
        assert_eq!(master.sync(REMOVAL_DELAY.get()).await[0].path, unread);
        assert!(master.addon_of("a").is_some());
    }
}

#[tokio::test]
async fn an_upgrade_applies_no_file_and_a_rollback_deletes_no_addon() {
    let master = Master::new();
    master.write("shop.yaml", manifest("stale"));
    master.write("shop.yml", manifest("live"));
    master.write("old/shop.yaml", manifest("backup"));
    master.put_addon("shop", &manifest("live"));
    let of_earlier_release = json!({"shop": hash(&manifest("live"))});
    let written = master.dirs.write("addon-files.json", &of_earlier_release);
    written.expect("written");
    for _ in 0..2 {
        let reports = master.sync(REMOVAL_DELAY.get()).await;
        let paths = Vec::from_iter(reports.iter().map(|report| &report.path));
        assert_eq!(paths, ["addons/old/shop.yaml", "addons/shop.yaml"]);
        assert_eq!(master.api.objects(addons()).len(), 1);
    }
    let touched = fs::File::open(master.path("old/shop.yaml")).expect("opened");
    touched
        .set_modified(SystemTime::UNIX_EPOCH)
        .expect("touched");
    assert_eq!(master.sync(REMOVAL_DELAY.get()).await.len(), 1);
    assert!(master.addon_of("backup").is_some());
    assert_eq!(master.addon_of("live").as_deref(), Some("shop"));
    assert_eq!(
        master.dirs.read("addon-files.json"),
        Some(of_earlier_release)
    );
}

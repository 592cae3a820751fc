//! Copies real directories, with random changes between the passes.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_base::inodes::XattrOwner;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};

use super::*;

const BLOCK: u64 = 64 << 10;

struct Bench {
    dir: tempfile::TempDir,
    progress: Progress,
}

impl Bench {
    fn new() -> Bench {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["source", "target"] {
            fs::create_dir(dir.path().join(name)).expect("created");
        }
        let progress = Progress::default();
        Bench { dir, progress }
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    fn repository(&self, name: &str) -> Repository {
        Repository::new(Arc::new(DirectoryBackend(self.path(name))), [7; 64].into())
    }

    fn back_up(&self, previous: Option<Manifest>) -> (Manifest, CopySummary, Id) {
        let repository = self.repository("backups");
        let index = repository.index().expect("an index");
        let source = self.path("source");
        let copier = Copier::complete(&source, (&repository, &index), previous, &self.progress);
        let mut copier = copier.expect("opened");
        copier.pass(Priority::Normal, true).expect("copied");
        let (manifest, summary) = copier.finish(None).expect("stored");
        let snapshot = Snapshot {
            time: jiff::Timestamp::now(),
            tree: summary.tree,
            paths: vec!["/data".into()],
            hostname: "node".into(),
            tags: Vec::new(),
        };
        let id = repository.add_snapshot(&snapshot).expect("added");
        (manifest, summary, id)
    }

    fn apply(&self, from: &str, copy: &CopySummary, base: Option<&Manifest>) -> Result<Manifest> {
        let (repository, target) = (self.repository(from), self.path("target"));
        if base.is_none() {
            fs::remove_dir_all(&target).expect("removed");
            fs::create_dir(&target).expect("created");
        }
        let source = (&repository, &repository.index()?);
        let mut manifest = Manifest::fetch(source, copy.tree, copy.block_bytes, base)?;
        let options = ApplyOptions {
            base,
            consumes_packs: false,
            reserved_bytes: 0,
            priority: Priority::Normal,
            progress: &self.progress,
        };
        apply(&target, source, &manifest, options)?;
        verify(
            &target,
            &mut manifest,
            base,
            Priority::Normal,
            &self.progress,
        )?;
        Ok(manifest)
    }

    fn packs(&self) -> Vec<PathBuf> {
        let packs = self.repository("backups").list(FileKind::Pack);
        let mut packs = packs.expect("listed");
        packs.sort_by_key(|(_, size)| std::cmp::Reverse(*size));
        let path = |(id, _)| self.path("backups").join(FileKind::Pack.file(id).path());
        packs.into_iter().map(path).collect()
    }
}

fn entries(root: &Path) -> Vec<PathBuf> {
    let mut all = vec![root.to_owned()];
    if root.symlink_metadata().expect("it exists").is_dir() {
        let mut below = Vec::from_iter(root.read_dir().expect("listed").flatten());
        below.sort_by_key(fs::DirEntry::file_name);
        all.extend(below.iter().flat_map(|entry| entries(&entry.path())));
    }
    all
}

/// Everything that a copy has to keep, read without this crate's walk.
fn describe(root: &Path) -> Vec<String> {
    let mut first_names = BTreeMap::new();
    let line = |path: PathBuf| {
        let (m, name) = (
            path.symlink_metadata().expect("it exists"),
            path.strip_prefix(root),
        );
        let name = name.expect("it is below").to_owned();
        let first = first_names.entry(m.ino()).or_insert_with(|| name.clone());
        let content = m.is_file().then(|| Id::of(&fs::read(&path).expect("read")));
        let (target, mut note) = (path.read_link().ok(), [0; 8]);
        let xattrs = rustix::fs::lgetxattr(&path, "user.note", &mut note)
            .map(|length| note[..length].to_vec());
        let status = (m.mode(), m.uid(), m.gid(), m.mtime(), m.mtime_nsec());
        format!("{name:?} {first:?} {status:?} {content:?} {target:?} {xattrs:?}")
    };
    entries(root).into_iter().map(line).collect()
}

fn noise(random: &mut StdRng, bytes: u64) -> Vec<u8> {
    let mut data = vec![0; bytes as usize];
    random.fill_bytes(&mut data);
    data
}

/// Tries some changes. Those that the kernel refuses are left out.
fn change(root: &Path, random: &mut StdRng) {
    const NAMES: [&[u8]; 6] = [b"a", b"b", b"c", b"d\"\\\n", b"\xff\xfe", "é".as_bytes()];
    for _ in 0..random.random_range(0..12) {
        let all = entries(root);
        let is_dir = |path: &&PathBuf| path.symlink_metadata().is_ok_and(|m| m.is_dir());
        let directories = Vec::from_iter(all.iter().filter(is_dir));
        let name = OsStr::from_bytes(NAMES.choose(random).expect("a name"));
        let new = directories.choose(random).expect("the root").join(name);
        let old = all.choose(random).expect("the root");
        let is_file = old.symlink_metadata().is_ok_and(|m| m.is_file());
        let is_new = new.symlink_metadata().is_err();
        let (offset, length) = (
            random.random_range(0..4 * BLOCK),
            random.random_range(0..2 * BLOCK),
        );
        let open = || File::options().write(true).open(old);
        let _ = match random.random_range(0..14) {
            0 | 1 if is_new => fs::write(&new, noise(random, offset)),
            2 => fs::create_dir(&new),
            3 => symlink(OsStr::from_bytes(b"/etc/\xff"), &new),
            4 if is_file => fs::hard_link(old, &new),
            5 if old != root => fs::rename(old, &new),
            6 if old != root => fs::remove_file(old).or_else(|_| fs::remove_dir_all(old)),
            7 | 8 if is_file => open().and_then(|f| f.write_all_at(&noise(random, length), offset)),
            9 if is_file => open().and_then(|f| f.write_all_at(&vec![0; length as usize], offset)),
            10 if is_file => open().and_then(|file| file.set_len(offset)),
            11 if is_file => fs::set_permissions(old, Permissions::from_mode(0o4750)),
            12 if is_file && is_new => fs::copy(old, &new).map(drop),
            _ => {
                let value = random.random::<bool>().then_some(&b"\0value"[..]);
                XattrOwner::Path(old)
                    .set("user.note", value)
                    .map_err(Into::into)
            }
        };
    }
}

#[test]
fn a_directory_follows_its_source_through_differences_even_if_each_is_applied_twice() {
    for seed in 0..6 {
        let (bench, random) = (Bench::new(), &mut StdRng::seed_from_u64(seed));
        let source = bench.path("source");
        let (mut sent, mut received) = (None, None::<Manifest>);
        for round in 0..12 {
            let name = format!("difference-{round}");
            let repository = bench.repository(&name);
            let copier = Copier::difference(&source, &repository, sent.take(), &bench.progress);
            let mut copier = copier.expect("opened");
            change(&source, random);
            copier.pass(Priority::Background, false).expect("copied");
            change(&source, random);
            let deadline = Instant::now() + Duration::from_mins(5);
            let capture = copier
                .capture(bench.dir.path(), deadline)
                .expect("captured");
            let wanted = describe(&source);
            change(&source, random);
            let captured = capture.store().expect("stored");
            let (manifest, copy) = copier.finish(Some(captured)).expect("stored");
            let base = received.take();
            for _ in 0..2 {
                let applied = bench.apply(&name, &copy, base.as_ref());
                received = Some(applied.unwrap_or_else(|e| panic!("seed {seed}: {e:?}")));
                assert_eq!(describe(&bench.path("target")), wanted, "seed {seed}");
            }
            manifest.save(&bench.path("manifest")).expect("saved");
            sent = Some(Manifest::load(&bench.path("manifest")).expect("loaded"));
        }
    }
}

#[test]
fn a_backup_stores_only_changed_blocks_and_a_restore_keeps_holes() {
    let (bench, random) = (Bench::new(), &mut StdRng::seed_from_u64(1));
    let file = File::create(bench.path("source/table")).expect("created");
    file.write_all_at(&noise(random, 40 * BLOCK), 1 << 30)
        .expect("written");
    let (manifest, first, _) = bench.back_up(None);
    assert!(first.stored_bytes < 42 * BLOCK, "{first:?}");
    file.write_all_at(b"row", (1 << 30) + 5).expect("written");
    let (_, second, _) = bench.back_up(Some(manifest));
    assert!(second.stored_bytes < 2 * BLOCK, "{second:?}");
    // Without the manifest, the index prevents duplicates.
    assert_eq!(bench.back_up(None).1.stored_bytes, 0);
    bench.apply("backups", &second, None).expect("restored");
    let restored = bench.path("target/table").metadata().expect("it exists");
    assert_eq!(restored.len(), (1 << 30) + 40 * BLOCK);
    assert!(restored.blocks() * 512 < 50 * BLOCK);
}

#[test]
fn pruning_frees_what_only_removed_snapshots_need() {
    let (bench, random) = (Bench::new(), &mut StdRng::seed_from_u64(2));
    fs::write(bench.path("source/kept"), noise(random, 4 * BLOCK)).expect("written");
    fs::write(bench.path("source/gone"), noise(random, 40 * BLOCK)).expect("written");
    let (manifest, first, first_id) = bench.back_up(None);
    fs::remove_file(bench.path("source/gone")).expect("removed");
    let (_, second, _) = bench.back_up(Some(manifest));
    let repository = bench.repository("backups");
    prune(&repository, &bench.progress).expect("pruned");
    bench.apply("backups", &first, None).expect("it is whole");
    (repository.remove(FileKind::Snapshot.file(first_id))).expect("removed");
    prune(&repository, &bench.progress).expect("pruned");
    let sizes = repository.list(FileKind::Pack).expect("listed");
    assert!(sizes.iter().map(|(_, size)| size).sum::<u64>() < 5 * BLOCK);
    bench.apply("backups", &second, None).expect("it is whole");
    assert_eq!(
        describe(&bench.path("target")),
        describe(&bench.path("source"))
    );
}

#[test]
fn damage_is_found_and_the_next_backup_mends_it() {
    let damages: [fn(&Path); 3] = [
        |pack| fs::remove_file(pack).expect("removed"),
        |pack| fs::write(pack, "cut").expect("written"),
        |pack| {
            let file = File::options().write(true).open(pack).expect("opened");
            file.write_all_at(b"noise", 100).expect("written");
        },
    ];
    for (damage, pack) in damages.into_iter().flat_map(|d| [(d, 0), (d, 1)]) {
        let (bench, random) = (Bench::new(), &mut StdRng::seed_from_u64(3));
        fs::write(bench.path("source/table"), noise(random, 4 * BLOCK)).expect("written");
        let (manifest, copy, _) = bench.back_up(None);
        damage(&bench.packs()[pack]);
        let restored = bench.apply("backups", &copy, None);
        assert!(matches!(restored, Err(Error::Damaged(_))), "{restored:?}");
        let repository = bench.repository("backups");
        let trial = || check(&repository, copy.tree, &HashSet::new(), &bench.progress);
        assert!(matches!(trial(), Err(Error::Damaged(_))));
        bench.back_up(Some(manifest));
        trial().expect("it is mended");
        bench.apply("backups", &copy, None).expect("it is mended");
    }
}

#[test]
fn a_damaged_index_is_read_from_the_packs_and_another_key_opens_nothing() {
    let bench = Bench::new();
    fs::write(bench.path("source/table"), "rows").expect("written");
    let (_, copy, id) = bench.back_up(None);
    for file in entries(&bench.path("backups/index")).iter().skip(1) {
        fs::write(file, "noise").expect("written");
    }
    bench.apply("backups", &copy, None).expect("restored");
    let repository = bench.repository("backups");
    prune(&repository, &bench.progress).expect("pruned");
    assert!(!repository.index().expect("an index").is_damaged);
    let other = Repository::new(repository.backend, [8; 64].into());
    let error = other.snapshot(id).expect_err("the key is wrong");
    assert!(error.to_string().contains("another key"), "{error}");
}

#[test]
fn verification_finds_a_changed_byte() {
    let bench = Bench::new();
    fs::create_dir(bench.path("source/base")).expect("created");
    fs::write(bench.path("source/base/table"), "rows").expect("written");
    let (source, repository) = (bench.path("source"), bench.repository("difference"));
    let mut copier = Copier::difference(&source, &repository, None, &bench.progress).expect("open");
    copier.pass(Priority::Normal, true).expect("copied");
    let difference = copier.finish(None).expect("stored").1;
    for (name, copy) in [
        ("backups", bench.back_up(None).1),
        ("difference", difference),
    ] {
        let mut manifest = bench.apply(name, &copy, None).expect("restored");
        fs::write(bench.path("target/base/table"), "rowz").expect("written");
        let target = bench.path("target");
        let verified = verify(
            &target,
            &mut manifest,
            None,
            Priority::Normal,
            &bench.progress,
        );
        assert!(matches!(verified, Err(Error::Differs(path)) if path == *"base/table"));
    }
}

#[test]
fn a_directory_that_is_swapped_for_a_link_never_leads_out_of_the_volume() {
    let bench = Bench::new();
    for (directory, content) in [("source/d", "inside"), ("outside", "secret")] {
        fs::create_dir(bench.path(directory)).expect("created");
        for file in 0..50 {
            fs::write(bench.path(format!("{directory}/{file}")), content).expect("written");
        }
    }
    let (directory, link) = (bench.path("source/d"), bench.path("source/l"));
    symlink(bench.path("outside"), &link).expect("linked");
    let repository = bench.repository("backups");
    std::thread::scope(|scope| {
        let copying = scope.spawn(|| {
            let source = bench.path("source");
            let copier = Copier::difference(&source, &repository, None, &bench.progress);
            let mut copier = copier.expect("opened");
            for _ in 0..20 {
                copier.pass(Priority::Normal, false).expect("copied");
            }
            copier.finish(None).expect("stored");
        });
        while !copying.is_finished() {
            use rustix::fs::{CWD, RenameFlags, renameat_with};
            renameat_with(CWD, &directory, CWD, &link, RenameFlags::EXCHANGE).expect("swapped");
        }
    });
    let index = repository.index().expect("an index");
    assert!(index.keys().all(|(_, id)| !id.is_name_of(b"secret")));
}

#[test]
fn a_tree_cannot_name_a_path_outside_of_its_directory() {
    let node = |name: &str| {
        let time = "2027-01-01T00:00:00Z";
        serde_json::json!({"name": name, "type": "fifo", "uid": 0, "gid": 0,
            "mtime": time, "atime": time, "ctime": time})
    };
    let decode = |names: &[&str]| {
        let tree = serde_json::json!({"nodes": Vec::from_iter(names.iter().map(|n| node(n)))});
        tree::decode(tree.to_string().as_bytes(), |_| Err(Error::Cancelled)).is_ok()
    };
    assert!(decode(&["a", "b"]));
    for names in [&[".."][..], &["a/b"], &["\\x2e\\x2e"], &[""], &["a", "a"]] {
        assert!(!decode(names), "{names:?}");
    }
}

#[test]
fn limits_end_a_copy_with_their_cause() {
    let bench = Bench::new();
    let (source, repository) = (bench.path("source"), bench.repository("backups"));
    fs::create_dir_all(source.join("d/".repeat(129))).expect("created");
    let copier = || Copier::difference(&source, &repository, None, &bench.progress).expect("open");
    let deep = copier().pass(Priority::Normal, true);
    assert!(matches!(deep, Err(Error::Unsupported { .. })), "{deep:?}");
    let (late, past) = (copier(), Instant::now());
    let captured = late.capture(bench.dir.path(), past);
    assert!(matches!(captured, Err(Error::DeadlineExceeded)));
    fs::remove_dir(source.join("d/".repeat(129))).expect("removed");
    let (_, copy, _) = bench.back_up(None);
    bench
        .apply("backups", &copy, None)
        .expect("128 levels are restored");
}

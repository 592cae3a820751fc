use std::fs;
use std::time::Instant;

use kontiki_restic::{Copier, MasterKey};

use super::*;
use crate::host::HookPhase;

const VOLUMES: [&str; 2] = ["pvc-data", "pvc-log"];

/// A node that only keeps second copies.
struct Host;

impl VolumeHost for Host {
    fn standing(&self, _: &str) -> Result<Standing, JobError> {
        Ok(Standing::Foreign)
    }

    fn has_data(&self, _: &str) -> bool {
        false
    }

    fn is_mounted(&self, _: &str) -> bool {
        false
    }

    fn are_pods_stalled(&self) -> bool {
        false
    }

    fn reserved_bytes(&self) -> u64 {
        0
    }

    fn run_hooks(&self, _: &[ClaimName], _: HookPhase) -> Result<bool, JobError> {
        unreachable!("it has no pods")
    }

    fn while_frozen(
        &self,
        _: &[ClaimName],
        _: &mut dyn FnMut(Instant) -> Result<(), JobError>,
    ) -> Result<(), JobError> {
        unreachable!("it has no pods")
    }

    fn create_directory(&self, path: &Path) -> Result<(), JobError> {
        fs::create_dir(path).map_err(file_error("create", path))
    }

    fn retire(&self, _: &Path, _: &str) -> Result<(), JobError> {
        unreachable!("it has no volumes")
    }

    fn install(&self, _: &Path, _: &str, _: &ClaimName) -> Result<(), JobError> {
        unreachable!("it has no volumes")
    }

    fn directories_changed(&self) {}
}

/// Sends a complete copy of each volume, whose only file has this number.
fn send(layout: &Layout, number: u8) -> [Difference; 2] {
    let (source, progress) = (layout.0.join("source"), Progress::default());
    fs::create_dir_all(&source).expect("created");
    fs::write(source.join("file"), [number]).expect("written");
    VOLUMES.map(|volume| {
        let key = MasterKey::from([number; 64]);
        let backend = DirectoryBackend(layout.of(volume).expect("a name").incoming);
        let repository = Repository::new(Arc::new(backend), key.clone());
        let mut copier = Copier::difference(&source, &repository, None, &progress).expect("opened");
        copier.pass(Priority::Normal, true).expect("copied");
        Difference {
            volume: volume.into(),
            key,
            summary: copier.finish(None).expect("stored").1,
            time: None,
        }
    })
}

#[test]
fn an_interrupted_copy_of_two_volumes_advances_both_or_none() {
    // Each pair has the writes before the interruption, and the copy that counts after it.
    for (writes, want) in [(0, 1), (1, 1), (2, 2), (3, 2)] {
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let (layout, progress) = (Layout(dir.path().into()), Progress::default());
        let open =
            || VOLUMES.map(|v| Receiver::open((&Host, &layout), v, &progress).expect("opened"));
        Receiver::receive_all(&mut open(), &send(&layout, 1), Priority::Normal).expect("applied");
        let (differences, mut all) = (send(&layout, 2), open());
        let done = Receiver::accept_all(&mut all, &differences).take(writes);
        done.for_each(|written| written.expect("written"));
        Receiver::prepare_all(&mut open()).expect("prepared");
        for receiver in open() {
            let found = fs::read(receiver.paths.standby.join("file")).expect("it exists");
            assert_eq!(found, [want], "{} after {writes} writes", receiver.volume);
        }
    }
}

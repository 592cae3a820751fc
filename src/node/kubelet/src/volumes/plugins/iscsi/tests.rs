//! Tests of attaching, formatting and detaching iSCSI disks, with fake host tools and fake mounts
//! in a temporary directory.

use async_trait::async_trait;
use kontiki_base::CancellationToken;
use kontiki_host::command::{CommandError, HostProgram};
use kontiki_host::mounts::{BindOptions, FakeMounts, MountError};
use parking_lot::Mutex;

use super::*;
use crate::pod::config_cache::ConfigObjects;
use crate::pod::view::Pod;
use crate::runtime::downward_api::DownwardContext;

/// A fake host whose disk appears at login, and whose mounts are kept in memory.
struct FakeHost {
    device: PathBuf,
    mounts: FakeMounts,
    calls: Mutex<Vec<String>>,
}

#[async_trait]
impl HostTools for FakeHost {
    async fn run(&self, program: HostProgram, args: &[&str]) -> Result<String, CommandError> {
        self.calls
            .lock()
            .push(format!("{} {}", program.name, args.join(" ")));
        let last = args.last().copied().unwrap_or_default();
        match program.name {
            "blkid" => {
                return Err(CommandError::Failed {
                    program: program.name,
                    exit_code: Some(2),
                    stderr: String::new(),
                });
            }
            _ if last == "--rescan" => {
                return Err(CommandError::Failed {
                    program: program.name,
                    exit_code: Some(21),
                    stderr: "iscsiadm: No session found.".into(),
                });
            }
            "mount" => self
                .mounts
                .bind(Path::new("/"), Path::new(last))
                .expect("mounted"),
            "umount" => self.mounts.unmount(Path::new(last)).expect("unmounted"),
            _ if last == "--login" => fs::write(&self.device, [0; 16]).expect("created"),
            _ if last == "--logout" => fs::remove_file(&self.device).expect("removed"),
            _ => {}
        }
        Ok(String::new())
    }
}

impl Mounts for FakeHost {
    fn tmpfs(&self, target: &Path, _: Option<u64>, _: Option<u32>) -> Result<(), MountError> {
        self.mounts.tmpfs(target, None, None)
    }

    fn hugetlbfs(&self, target: &Path, page_bytes: u64, _: Option<u32>) -> Result<(), MountError> {
        self.mounts.hugetlbfs(target, page_bytes, None)
    }

    fn remount(&self, target: &Path, options: BindOptions) -> Result<(), MountError> {
        self.mounts.remount(target, options)
    }

    fn bind(&self, source: &Path, target: &Path) -> Result<(), MountError> {
        self.mounts.bind(source, target)
    }

    fn overlay(&self, layers: &[PathBuf], target: &Path) -> Result<(), MountError> {
        self.mounts.overlay(layers, target)
    }

    fn unmount(&self, target: &Path) -> Result<(), MountError> {
        self.mounts.unmount(target)
    }

    fn mount_points_at_or_below(&self, dir: &Path) -> Result<Vec<PathBuf>, MountError> {
        self.mounts.mount_points_at_or_below(dir)
    }
}

const LINK: &str = "ip-10.0.0.1:3260-iscsi-iqn.x-lun-1";

/// A plugin whose host is in `root`, and has a link with this name after the login.
fn plugin_with_host(root: &Path, link: &str) -> (IscsiPlugin, Arc<FakeHost>) {
    let by_path = root.join("dev/disk/by-path");
    fs::create_dir_all(&by_path).expect("created");
    std::os::unix::fs::symlink("../../sdb", by_path.join(link)).expect("linked");
    let host = Arc::new(FakeHost {
        device: root.join("dev/sdb"),
        mounts: FakeMounts::default(),
        calls: Mutex::default(),
    });
    let mut plugin = IscsiPlugin::new(KubeletRootDir::new(root), host.clone(), host.clone());
    plugin.devices = ScsiDevices::below(root);
    (plugin, host)
}

fn volumes_dir(plugin: &IscsiPlugin, uid: &str) -> PathBuf {
    plugin.root.join("pods").join(uid).join("volumes")
}

async fn set_up(plugin: &IscsiPlugin, uid: &str, is_block: bool) -> PathBuf {
    let mut pod = Pod::default();
    pod.metadata.uid = uid.to_owned();
    let context = VolumeContext {
        pod: &pod,
        volumes_dir: volumes_dir(plugin, uid),
        config_maps_and_secrets: &ConfigObjects::default(),
        downward_api: &DownwardContext::default(),
        terminating: &CancellationToken::new(),
    };
    let volume = IscsiVolume {
        source: IscsiSource {
            target_portal: "10.0.0.1".into(),
            iqn: "iqn.x".into(),
            lun: 1,
            ..IscsiSource::default()
        },
        options: Vec::new(),
        read_only: false,
        is_block,
        secret: HashMap::new(),
    };
    plugin.set_up(&context, "v", &volume).await.expect("set up")
}

#[tokio::test]
async fn a_disk_that_multipathd_holds_is_used_through_its_map_and_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let (plugin, host) = plugin_with_host(dir.path(), &format!("pci-0000:05:00.0-{LINK}"));
    let sys = dir.path().join("sys/block/sdb");
    let map = sys.join("holders/dm-3/dm");
    fs::create_dir_all(&map).expect("created");
    fs::create_dir(sys.join("device")).expect("created");
    fs::write(map.join("uuid"), "mpath-36001405\n").expect("written");
    fs::write(map.join("name"), "mpatha\n").expect("written");
    let device = set_up(&plugin, "a", true).await;
    assert_eq!(device, dir.path().join("dev/mapper/mpatha"));

    host.calls.lock().clear();
    let volumes = volumes_dir(&plugin, "a");
    plugin.tear_down("a", &volumes).await.expect("torn down");
    assert_eq!(host.calls.lock()[0], "multipath -f mpatha");
    assert_eq!(fs::read(sys.join("device/delete")).expect("written"), b"1");
}

#[tokio::test]
async fn a_disk_is_formatted_once_and_detached_after_its_last_pod() {
    let dir = tempfile::tempdir().expect("a directory");
    let (plugin, host) = plugin_with_host(dir.path(), LINK);
    let volumes_dir = |uid: &str| volumes_dir(&plugin, uid);
    let set_up = async |uid: &str| set_up(&plugin, uid, false).await;
    let first = set_up("a").await;
    assert!(host.mounts.is_mounted(&first).expect("listed"));
    set_up("b").await;
    let count = |what: &str| {
        let calls = host.calls.lock();
        calls.iter().filter(|c| c.contains(what)).count()
    };
    assert_eq!((count("--login"), count("mkfs.ext4")), (1, 1));
    plugin
        .tear_down("a", &volumes_dir("a"))
        .await
        .expect("torn down");
    assert_eq!(count("--logout"), 0, "another pod uses the disk");
    plugin
        .tear_down("b", &volumes_dir("b"))
        .await
        .expect("torn down");
    assert_eq!(count("--logout"), 1);
    assert!(
        host.mounts
            .mount_points_at_or_below(dir.path())
            .expect("listed")
            .is_empty()
    );
    assert!(plugin.disk_records_of_all_pods().is_empty());
}

#[tokio::test]
async fn a_disk_with_unknown_data_is_not_formatted() {
    let dir = tempfile::tempdir().expect("a directory");
    let host = FakeHost {
        device: dir.path().join("disk"),
        mounts: FakeMounts::default(),
        calls: Mutex::default(),
    };
    fs::write(&host.device, b"data").expect("written");
    // With the default file system type, and without mount options.
    let refused = disk_mount::mount(&host, &host.device, dir.path(), "", &[]).await;
    let message = refused.expect_err("it has data").to_string();
    assert!(message.contains("refusing to format it"), "{message}");
    assert!(message.contains("run `mkfs.ext4 /"), "{message}");
    assert_eq!(host.calls.lock().len(), 1, "it was only probed");
}

/// A host without any of the programs.
struct NoTools;

#[async_trait]
impl HostTools for NoTools {
    async fn run(&self, program: HostProgram, _: &[&str]) -> Result<String, CommandError> {
        let (program, package) = (program.name, program.package);
        Err(CommandError::Missing { program, package })
    }
}

#[tokio::test]
async fn without_iscsiadm_attach_fails_with_a_message_and_detach_succeeds() {
    let dir = tempfile::tempdir().expect("a directory");
    let (source, secret) = (IscsiSource::default(), HashMap::new());
    let disk = IscsiDisk::new(&source).expect("a disk");
    let refused = disk
        .attach(&NoTools, &ScsiDevices::below(dir.path()), &source, &secret)
        .await;
    let message = refused.expect_err("there is no initiator").to_string();
    assert!(
        message.starts_with("iscsi: iscsiadm is not installed"),
        "{message}"
    );
    disk.detach(&NoTools).await.expect("there is no session");
}

//! Volumes with real servers, tools and kernel drivers. These tests change their machine, so only
//! `tests/vm` runs them, in a virtual one. The *helper* is the program `/sbin/mount.nfs`.

use std::process::Command;

use kontiki_host::cgroups::{CgroupLimits, Cgroups, KernelCgroups};

use super::*;

const TARGET: &str = "iqn.2026-01.dev.kontiki:disks";

/// The kernel's NFS server with the export `/`, which version 3 knows as `/tmp/export`.
const START_NFS: &str = r"
mkdir -p /run/rpcbind /tmp/export /var/lib/nfs/v4recovery
mount -t tmpfs tmpfs /tmp/export
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
modprobe nfsd
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -i -o rw,fsid=0,no_root_squash,no_subtree_check 127.0.0.1:/tmp/export '[::1]:/tmp/export'
echo 127.0.0.1 localhost >>/etc/hosts
echo _rpc:x:101:101::/run/rpcbind:/bin/false >>/etc/passwd
printf 'sunrpc 111/%s portmapper\n' tcp udp >>/etc/services
printf 'tcp 6 TCP\nudp 17 UDP\n' >>/etc/protocols
rpcbind
rpc.mountd -N 2
rpc.nfsd 2
echo Y >/proc/fs/nfsd/v4_end_grace
";

/// udev, the initiator's daemon, and tgt with one disk behind CHAP.
const START_ISCSI: &str = r"
mkdir -p /run/lock /var/run/tgtd /etc/iscsi
modprobe -a iscsi_tcp sd_mod
udevadm control --ping 2>/dev/null || systemd-udevd --daemon --resolve-names=never
echo InitiatorName=iqn.2026-01.dev.kontiki:node >/etc/iscsi/initiatorname.iscsi
touch /etc/iscsi/iscsid.conf
iscsid
tgtd
until tgtadm --op show --mode system >/dev/null 2>&1; do sleep 1; done
truncate -s 16M /tmp/lun1 /tmp/lun2
tgtadm --lld iscsi --op new --mode target --tid 1 --targetname $TARGET
tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun 1 --backing-store /tmp/lun1
tgtadm --lld iscsi --op new --mode account --user node --password secret-secret
tgtadm --lld iscsi --op bind --mode account --tid 1 --user node
tgtadm --lld iscsi --op bind --mode target --tid 1 --initiator-address ALL
";

fn shell(script: &str) {
    assert!(
        std::env::var_os("KONTIKI_TEST_IN_VM").is_some(),
        "tests/vm/tests/kernel.rs runs this test"
    );
    let status = Command::new("/bin/sh")
        .env("TARGET", TARGET)
        .args(["-ec", script])
        .status();
    assert!(status.expect("there is a shell").success(), "{script}");
}

/// Sets up the only volume of a pod, and returns its path.
async fn mount(volumes: &Volumes, uid: &str, mut volume: Value) -> Result<PathBuf, String> {
    volume["name"] = "v".into();
    let container = json!({"name": "c", "resources": {"limits": {"hugepages-2Mi": "2Mi"}}});
    let mut pod = pod(json!({"volumes": [volume], "containers": [container]}));
    pod.metadata.uid = uid.to_owned();
    Ok(set_up(volumes, &pod, &ConfigObjects::default()).await?["v"].clone())
}

async fn unmount(volumes: &Volumes, uid: &str) {
    // The list has the directories to unmount and remove.
    let torn_down = volumes.tear_down(uid, vec![volumes.pod_dir(uid)]).await;
    torn_down.expect("torn down");
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn an_nfs_export_is_shared_and_keeps_its_files_with_and_without_the_helper() {
    shell(START_NFS);
    share_an_nfs_export().await;
    shell("rm /sbin/mount.nfs /tmp/export/file");
    share_an_nfs_export().await;
    mount_nfs_with_options_and_without_the_helper().await;
}

async fn mount_nfs_with_options_and_without_the_helper() {
    let dir = tempfile::tempdir().expect("a directory");
    let plugin = NfsPlugin::new(Arc::new(KernelMounts));
    let context = VolumeContext {
        pod: &Pod::default(),
        volumes_dir: dir.path().to_owned(),
        config_maps_and_secrets: &ConfigObjects::default(),
        downward_api: &DownwardContext::default(),
        terminating: &CancellationToken::new(),
    };
    let mounted_with = async |server: &str, path: &str, options: &str| {
        let source = kontiki_json::from_value(json!({"server": server, "path": path}));
        let volume = NfsVolume {
            source: source.expect("a source"),
            options: vec![options.to_owned()],
        };
        let target = plugin.set_up(&context, "v", &volume).await;
        let target = target.map_err(|e| e.to_string())?;
        assert_eq!(fs::read(target.join("file")).expect("read"), b"shared");
        let mounts = fs::read_to_string("/proc/self/mounts").expect("read");
        KernelMounts.unmount(&target).expect("unmounted");
        Ok::<_, String>(mounts.lines().last().expect("a mount").to_owned())
    };
    for (server, path, options, expected) in [
        (
            "localhost",
            "/",
            "noexec,_netdev",
            "noexec,relatime,vers=4.2",
        ),
        ("::1", "/", "nfsvers=4.1,soft", "soft,proto=tcp6"),
        ("127.0.0.1", "/", "vers=4.0", "vers=4.0"),
        ("127.0.0.1", "/tmp/export", "nfsvers=3,nolock", "vers=3"),
    ] {
        let line = mounted_with(server, path, options).await.expect(options);
        assert!(line.contains(expected), "{line}");
    }
    let refused = mounted_with("127.0.0.1", "/", "hardd").await;
    let message = refused.expect_err("the option is unknown");
    assert!(message.contains("Unknown parameter 'hardd'"), "{message}");
}

async fn share_an_nfs_export() {
    let dir = tempfile::tempdir().expect("a directory");
    let pod_volumes = new_volumes(dir.path(), Arc::new(KernelMounts));
    let nfs = |path: &str, read_only: bool| json!({"nfs": {"server": "127.0.0.1", "path": path, "readOnly": read_only}});
    let writer = mount(&pod_volumes, "writer", nfs("/", false))
        .await
        .expect("mounted");
    let reader = mount(&pod_volumes, "reader", nfs("/", true))
        .await
        .expect("mounted");
    fs::write(writer.join("file"), "shared").expect("written");
    assert_eq!(fs::read(reader.join("file")).expect("read"), b"shared");
    let refused = fs::write(reader.join("other"), "").expect_err("it is read-only");
    assert_eq!(refused.kind(), io::ErrorKind::ReadOnlyFilesystem);
    let message = mount(&pod_volumes, "lost", nfs("/missing", false))
        .await
        .expect_err("it is not exported");
    assert!(message.contains("No such file or directory"), "{message}");
    for uid in ["writer", "reader", "lost"] {
        unmount(&pod_volumes, uid).await;
    }
    assert!(
        KernelMounts
            .mount_points_at_or_below(dir.path())
            .expect("listed")
            .is_empty()
    );
    assert_eq!(fs::read("/tmp/export/file").expect("read"), b"shared");
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn iscsi_disks_share_a_session_and_keep_their_files() {
    shell(START_ISCSI);
    let (dir, api) = (
        tempfile::tempdir().expect("a directory"),
        FakeApi::default(),
    );
    for (name, password) in [
        ("right", "c2VjcmV0LXNlY3JldA=="),
        ("wrong", "d3Jvbmctd3Jvbmctd3Jvbmc="),
    ] {
        let data = json!({"node.session.auth.username": "bm9kZQ==", "node.session.auth.password": password});
        api.put(
            known::secrets(),
            json!({"metadata": {"namespace": "n", "name": name}, "data": data}),
        );
    }
    let disk = |lun: u8, secret: &str| json!({"iscsi": {"targetPortal": "127.0.0.1", "iqn": TARGET, "lun": lun, "chapAuthSession": true, "secretRef": {"name": secret}}});
    let sessions = || dir_entry_names(Path::new("/sys/class/iscsi_session")).len();
    let pod_volumes = new_volumes_with_api(&api, dir.path(), Arc::new(KernelMounts));
    let message = mount(&pod_volumes, "first", disk(1, "wrong"))
        .await
        .expect_err("the target refuses");
    assert!(message.contains("authorization failure"), "{message}");
    let first = mount(&pod_volumes, "first", disk(1, "right"))
        .await
        .expect("mounted");
    fs::write(first.join("file"), "kept").expect("written");

    // This disk is created after the login, so the session has to be rescanned.
    shell(
        "tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun 2 --backing-store /tmp/lun2",
    );
    let second = mount(&pod_volumes, "second", disk(2, "right"))
        .await
        .expect("mounted");
    assert!(!second.join("file").exists());

    // A restarted kubelet finds the disks through the record files in the pods' directories.
    let pod_volumes = new_volumes_with_api(&api, dir.path(), Arc::new(KernelMounts));
    unmount(&pod_volumes, "first").await;
    assert_eq!(sessions(), 1);
    unmount(&pod_volumes, "second").await;
    assert_eq!(sessions(), 0);
    let again = mount(&pod_volumes, "again", disk(1, "right"))
        .await
        .expect("mounted");
    assert_eq!(fs::read(again.join("file")).expect("read"), b"kept");
    unmount(&pod_volumes, "again").await;
    assert!(
        KernelMounts
            .mount_points_at_or_below(dir.path())
            .expect("listed")
            .is_empty()
    );
}

#[tokio::test]
#[ignore = "needs a virtual machine"]
async fn a_control_group_limits_the_huge_pages_of_a_volume() {
    shell("echo 4 >/proc/sys/vm/nr_hugepages");
    let dir = tempfile::tempdir().expect("a directory");
    let pod_volumes = new_volumes(dir.path(), Arc::new(KernelMounts));
    let pages = mount(
        &pod_volumes,
        POD_UID,
        json!({"emptyDir": {"medium": "HugePages"}}),
    )
    .await;
    let limits = CgroupLimits {
        // The limit in bytes by page size: one page of 2 MiB.
        huge_pages_max_bytes: [(2 << 20, 2 << 20)].into(),
        ..CgroupLimits::default()
    };
    KernelCgroups::default()
        .apply("/pods/one", &limits)
        .expect("applied");
    shell(&format!(
        "mkdir /sys/fs/cgroup/pods/one/c; echo $$ >/sys/fs/cgroup/pods/one/c/cgroup.procs; cd {}; fallocate -l 2M first; ! fallocate -l 2M second",
        pages.expect("mounted").display()
    ));
    unmount(&pod_volumes, POD_UID).await;
}

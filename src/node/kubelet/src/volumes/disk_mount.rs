//! Mounts and unmounts block devices with the host's tools, and creates a file system on empty
//! devices.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use kontiki_host::command::{CommandError, HostProgram};

use super::host_tools::HostTools;
use super::{VolumeError, file_error};
use crate::blocking;

const BLKID: HostProgram = HostProgram {
    name: "blkid",
    package: "util-linux",
};
pub(super) const MOUNT: HostProgram = HostProgram {
    name: "mount",
    package: "mount",
};
const UMOUNT: HostProgram = HostProgram {
    name: "umount",
    package: "mount",
};
/// The programs that create file systems, with the arguments that upstream's kubelet gives them.
const MKFS: [(&str, HostProgram, &[&str]); 3] = [
    (
        "ext4",
        HostProgram {
            name: "mkfs.ext4",
            package: "e2fsprogs",
        },
        &["-F", "-m0"],
    ),
    (
        "ext3",
        HostProgram {
            name: "mkfs.ext3",
            package: "e2fsprogs",
        },
        &["-F", "-m0"],
    ),
    (
        "xfs",
        HostProgram {
            name: "mkfs.xfs",
            package: "xfsprogs",
        },
        &["-f"],
    ),
];
const FS_TYPE_DEFAULT: &str = "ext4";
/// The number of bytes at the start of a disk that must be zero before it is formatted.
const PROBED_BYTES: u64 = 1 << 20;

fn command_error(operation: &str, device: &Path, e: &CommandError) -> VolumeError {
    let device = device.display();
    VolumeError::Invalid(format!(
        "{operation} {device} failed: {}",
        kontiki_base::error_chain(e)
    ))
}

/// Mounts a disk on an existing directory. An empty disk is formatted first, unless it is mounted
/// read-only.
pub(super) async fn mount(
    tools: &dyn HostTools,
    device: &Path,
    dir: &Path,
    fs_type: &str,
    options: &[String],
) -> Result<(), VolumeError> {
    let fs_type = if fs_type.is_empty() {
        FS_TYPE_DEFAULT
    } else {
        fs_type
    };
    let path = device.to_string_lossy();
    let probe = ["-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", &path];
    let has_no_signature = match tools.run(BLKID, &probe).await {
        Ok(found) => !found.contains("TYPE="),
        // `blkid` fails without a message if it finds no signature.
        Err(CommandError::Failed { stderr, .. }) if stderr.is_empty() => true,
        Err(e) => return Err(command_error("probing", device, &e)),
    };
    if has_no_signature && !options.iter().any(|o| o == "ro") {
        create_file_system(tools, device, fs_type).await?;
    }
    let options = ["defaults"]
        .into_iter()
        .chain(options.iter().map(String::as_str));
    let options = options.collect::<Vec<_>>().join(",");
    let target = dir.to_string_lossy();
    let args = ["-t", fs_type, "-o", &options, "--", &path, &target];
    let mounted = tools.run(MOUNT, &args).await.map(drop);
    mounted.map_err(|e| command_error("mounting", device, &e))
}

async fn create_file_system(
    tools: &dyn HostTools,
    device: &Path,
    fs_type: &str,
) -> Result<(), VolumeError> {
    let known = MKFS.iter().find(|(name, ..)| *name == fs_type);
    let Some((_, program, args)) = known else {
        let message = format!(
            "{} has no file system, and {fs_type} cannot be created",
            device.display()
        );
        return Err(VolumeError::Invalid(message));
    };
    let probed = device.to_owned();
    let has_data = blocking::run(move || has_data(&probed)).await;
    if has_data.map_err(file_error("read", device))? {
        let message = format!(
            "{} contains unrecognized data; refusing to format it",
            device.display()
        );
        return Err(VolumeError::Invalid(message));
    }
    let path = device.to_string_lossy();
    let created = tools.run(*program, &[args, &[&*path][..]].concat()).await;
    created
        .map(drop)
        .map_err(|e| command_error("formatting", device, &e))
}

fn has_data(device: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(device)?
        .take(PROBED_BYTES)
        .read_to_end(&mut start)?;
    Ok(start.iter().any(|b| *b != 0))
}

/// Unmounts a disk. Fails while the disk is in use, so that no data is lost when it is detached.
pub(super) async fn unmount(tools: &dyn HostTools, dir: &Path) -> Result<(), VolumeError> {
    let unmounted = tools.run(UMOUNT, &["--", &dir.to_string_lossy()]).await;
    unmounted
        .map(drop)
        .map_err(|e| command_error("unmounting", dir, &e))
}

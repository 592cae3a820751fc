//! Mounts and unmounts block devices with the host's tools, creates a file system on empty
//! devices, and checks that of the others.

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
const FSCK: HostProgram = HostProgram {
    name: "fsck",
    package: "util-linux",
};
const E2FSCK: HostProgram = HostProgram {
    name: "e2fsck",
    package: "e2fsprogs",
};
/// Exit codes of fsck(8).
const FSCK_CORRECTED: i32 = 1;
const FSCK_UNCORRECTED: i32 = 4;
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

/// Mounts a disk on an existing directory. Unless it is mounted read-only, an empty disk is
/// formatted first and any other is checked, as by upstream's `SafeFormatAndMount`.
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
    if !options.iter().any(|o| o == "ro") {
        if has_no_signature {
            create_file_system(tools, device, fs_type).await?;
        } else {
            check_file_system(tools, device, fs_type).await?;
        }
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

/// Repairs what is safe to repair. Only damage that remains prevents the mount: the check also
/// fails if its program is missing, or if another pod has the disk mounted.
async fn check_file_system(
    tools: &dyn HostTools,
    device: &Path,
    fs_type: &str,
) -> Result<(), VolumeError> {
    let program = match fs_type {
        // `fsck.xfs` does nothing.
        "xfs" => return Ok(()),
        // The node image has no `fsck`.
        "ext2" | "ext3" | "ext4" => E2FSCK,
        _ => FSCK,
    };
    let disk = &*device.to_string_lossy();
    let Err(error) = tools.run_to_end(program, &["-a", disk]).await else {
        return Ok(());
    };
    match error {
        CommandError::Failed {
            exit_code: Some(FSCK_UNCORRECTED),
            ..
        } => {
            let name = program.name;
            return Err(VolumeError::Invalid(format!(
                "the file system of {disk} is damaged; copy the disk, then repair it with `{name} {disk}`: {error}"
            )));
        }
        CommandError::Failed {
            exit_code: Some(FSCK_CORRECTED),
            ..
        } => tracing::info!(disk, "the file system was repaired"),
        _ => tracing::warn!(disk, %error, "the file system is mounted without a check"),
    }
    Ok(())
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
            "{0} contains unrecognized data; refusing to format it. If you do not need that data, such as the random bytes of a new encrypted disk, run `{1} {0}` on the node",
            device.display(),
            program.name
        );
        return Err(VolumeError::Invalid(message));
    }
    let path = device.to_string_lossy();
    let args = [args, &[&*path][..]].concat();
    let created = tools.run_to_end(*program, &args).await;
    created.map_err(|e| command_error("formatting", device, &e))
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
    let target = dir.to_string_lossy();
    let unmounted = tools.run_to_end(UMOUNT, &["--", &target]).await;
    unmounted.map_err(|e| command_error("unmounting", dir, &e))
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use parking_lot::Mutex;

    use super::*;

    /// A host with a formatted disk, whose check ends with an exit code.
    struct FormattedDisk {
        fsck_exit_code: i32,
        programs: Mutex<Vec<&'static str>>,
    }

    #[async_trait]
    impl HostTools for FormattedDisk {
        async fn run(&self, program: HostProgram, _: &[&str]) -> Result<String, CommandError> {
            self.programs.lock().push(program.name);
            if program.name == E2FSCK.name && self.fsck_exit_code != 0 {
                return Err(CommandError::Failed {
                    program: program.name,
                    exit_code: Some(self.fsck_exit_code),
                    stderr: String::new(),
                });
            }
            Ok("TYPE=ext4".into())
        }
    }

    #[tokio::test]
    async fn a_writable_disk_is_checked_and_only_remaining_damage_prevents_its_mount() {
        for (fsck_exit_code, option, expected) in [
            (0, "rw", "blkid e2fsck mount"),
            (1, "rw", "blkid e2fsck mount"),
            (8, "rw", "blkid e2fsck mount"),
            (4, "rw", "blkid e2fsck"),
            (4, "ro", "blkid mount"),
        ] {
            let host = FormattedDisk {
                fsck_exit_code,
                programs: Mutex::default(),
            };
            let result = mount(&host, "/d".as_ref(), "/m".as_ref(), "", &[option.into()]).await;
            assert_eq!(host.programs.lock().join(" "), expected);
            assert_eq!(result.is_ok(), expected.ends_with("mount"));
        }
    }
}

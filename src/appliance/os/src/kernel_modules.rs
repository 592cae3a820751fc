//! Loads the kernel modules for the hardware of the machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kontiki_host::command::{CommandError, HostProgram};

const MODPROBE: HostProgram = HostProgram {
    name: "modprobe",
    package: "kmod",
};
/// Loaded on every machine.
const MODULES: [&str; 2] = ["evdev", "br_netfilter"];

/// Loads the modules of all devices.
///
/// # Errors
/// `modprobe` cannot be run.
pub async fn load() -> Result<(), CommandError> {
    let mut aliases = BTreeSet::new();
    collect_aliases(Path::new("/sys/devices"), &mut aliases);
    let mut arguments = vec!["--all", "--quiet"];
    arguments.extend(aliases.iter().map(String::as_str));
    arguments.extend(MODULES);
    // The standard input is empty.
    match MODPROBE.run(&arguments, b"").await {
        // modprobe fails if one alias has no module, which is common.
        Ok(_) | Err(CommandError::Failed { .. }) => Ok(()),
        Err(e) => Err(e),
    }
}

/// Collects the module aliases of all devices below a directory.
fn collect_aliases(dir: &Path, aliases: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // Symbolic links are skipped because they form cycles.
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            collect_aliases(&entry.path(), aliases);
        } else if entry.file_name() == "modalias" {
            let text = fs::read_to_string(entry.path()).unwrap_or_default();
            let alias = text.trim();
            if !alias.is_empty() {
                aliases.insert(alias.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_collected_from_all_devices() {
        let dir = tempfile::tempdir().expect("a directory");
        let device = dir.path().join("pci0/usb1");
        fs::create_dir_all(&device).expect("made");
        fs::write(device.join("modalias"), "usb:v1\n").expect("written");
        fs::write(dir.path().join("pci0/modalias"), "\n").expect("written");
        std::os::unix::fs::symlink("..", device.join("up")).expect("linked");
        let mut found = BTreeSet::new();
        collect_aliases(dir.path(), &mut found);
        assert_eq!(found, BTreeSet::from(["usb:v1".to_owned()]));
    }
}

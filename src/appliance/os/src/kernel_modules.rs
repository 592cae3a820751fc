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

/// Loads the modules of all devices, also of those that a driver creates.
///
/// # Errors
/// `modprobe` cannot be run.
pub async fn load() -> Result<(), CommandError> {
    let (mut seen, mut names) = (BTreeSet::new(), MODULES.map(str::to_owned).to_vec());
    loop {
        let mut found = aliases(Path::new("/sys/bus"));
        found.retain(|alias| seen.insert(alias.clone()));
        names.append(&mut found);
        if names.is_empty() {
            return Ok(());
        }
        let mut arguments = vec!["--all", "--quiet"];
        arguments.extend(names.iter().map(String::as_str));
        match MODPROBE.run(&arguments, b"").await {
            // modprobe fails if one alias has no module, which is common.
            Ok(_) | Err(CommandError::Failed { .. }) => names.clear(),
            Err(e) => return Err(e),
        }
    }
}

/// The module aliases of the devices on all buses. Not every device has a file `modalias`.
fn aliases(buses: &Path) -> Vec<String> {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let devices = list(buses).flat_map(|bus| list(&bus.path().join("devices")));
    let aliases = devices.filter_map(|device| {
        let text = fs::read_to_string(device.path().join("uevent")).ok()?;
        let alias = text.lines().find_map(|l| l.strip_prefix("MODALIAS="))?;
        Some(alias.to_owned())
    });
    aliases.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_collected_from_all_devices() {
        let dir = tempfile::tempdir().expect("a directory");
        for (device, text) in [
            ("mmc/devices/0", "A=b\nMODALIAS=mmc:block\n"),
            ("pci/devices/0", ""),
        ] {
            let device = dir.path().join(device);
            fs::create_dir_all(&device).expect("made");
            fs::write(device.join("uevent"), text).expect("written");
        }
        assert_eq!(aliases(dir.path()), ["mmc:block"]);
    }
}

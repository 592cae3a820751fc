//! Checks the text of the terraform modules, without terraform.
//! `tests/vm` runs terraform itself.

use std::path::Path;

/// Templates of instance groups and the temporary files of libvirt are exempt: they apply to
/// new machines only.
#[test]
fn a_new_image_or_token_replaces_no_machine() {
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../terraform/modules");
    let mut checked = 0;
    for dir in std::fs::read_dir(modules).expect("modules") {
        let dir = dir.expect("a directory").path();
        if dir.is_file() {
            continue;
        }
        let text = std::fs::read_to_string(dir.join("main.tf")).expect("read");
        // `terraform fmt` has laid out the blocks.
        for block in text.split("\nresource ").skip(1) {
            let lines = block.lines().take_while(|line| *line != "}");
            let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
            let lines = lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
            let text = Vec::from_iter(lines).join("\n");
            let labels = Vec::from_iter(text.split('"').skip(1).step_by(2).take(2));
            let (arguments, ignored) = text.split_once("ignore_changes").unwrap_or((&text, ""));
            let ignored = ignored
                .split("replace_triggered_by")
                .next()
                .expect("a part");
            let uses = arguments.lines().filter(|l| {
                l.ends_with("= var.image")
                    || l.contains("local.image")
                    || l.contains("url = ")
                    || l.contains(".user_data")
            });
            let kind = labels[0];
            let is_temporary = kind == "libvirt_cloudinit_disk" || labels[1] == "private_directory";
            let is_exempt = kind.ends_with("_template") || is_temporary;
            for line in uses.filter(|_| !is_exempt) {
                let name = line.split_whitespace().next().expect("a name");
                let is_ignored = ignored.contains(name)
                    || name == "uuid" && ignored.contains("block_device")
                    || name == "url" && ignored.contains("create")
                    || name == "data" && ignored.contains("source_raw")
                    || name == "image" && ignored.contains("initialize_params")
                    || name.contains("user-data") && ignored.contains("metadata");
                assert!(is_ignored, "{}: {text}", dir.display());
                checked += 1;
            }
        }
    }
    assert!(checked >= 10, "only {checked} arguments were found");
}

//! Checks the text of the terraform modules, without terraform.
//! `tests/vm` runs terraform itself.

// Parses a terraform module, and checks its declarations and references.
mod module;

use std::path::PathBuf;

use module::Module;

fn terraform_directory(name: &str) -> PathBuf {
    let top = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../terraform");
    top.join(name).canonicalize().expect(name)
}

fn terraform_subdirectories(kind: &str) -> Vec<PathBuf> {
    let dirs = std::fs::read_dir(terraform_directory(kind)).expect("modules");
    let mut dirs: Vec<PathBuf> = dirs.map(|d| d.expect("a directory").path()).collect();
    dirs.sort();
    dirs
}

#[test]
fn all_references_resolve_and_all_declarations_are_used() {
    let (modules, examples) = (
        terraform_subdirectories("modules"),
        terraform_subdirectories("examples"),
    );
    assert!(modules.len() >= 12 && examples.len() >= 7);
    let problems: Vec<String> = modules
        .iter()
        .chain(&examples)
        .flat_map(|dir| Module::read(dir).problems())
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Templates of instance groups and the temporary files of libvirt are exempt: they apply to
/// new machines only.
#[test]
fn a_new_image_or_token_replaces_no_machine() {
    for dir in terraform_subdirectories("modules") {
        let text = std::fs::read_to_string(dir.join("main.tf")).expect("read");
        let body = hcl::parse(&text).expect("valid");
        for block in body.blocks().filter(|b| b.identifier() == "resource") {
            let text = hcl::format::to_string(block).expect("formatted");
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
            let kind = block.labels[0].as_str();
            let is_temporary =
                kind == "libvirt_cloudinit_disk" || block.labels[1].as_str() == "private_directory";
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
            }
        }
    }
}

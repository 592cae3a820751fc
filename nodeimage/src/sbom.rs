//! Generates the image's software bill of materials as SPDX 2.3: Debian packages and crates with
//! versions, licences and checksums. Runs `cargo tree`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use kontiki_json::{Value, json};

use crate::FileTree;
use crate::command::run;
use crate::lock::PackageLock;

/// Creates the document. `root` contains the packages' copyright files; `fingerprint` identifies
/// the image.
///
/// # Errors
/// `cargo tree` fails.
pub(crate) fn document(lock: &PackageLock, root: &FileTree, fingerprint: &str) -> Result<Value> {
    let mut packages = vec![json!({
        "SPDXID": "SPDXRef-image",
        "name": "kontiki-image",
        "versionInfo": env!("CARGO_PKG_VERSION"),
        "downloadLocation": "NOASSERTION",
        "filesAnalyzed": false,
        "licenseDeclared": "NOASSERTION",
    })];
    for locked in &lock.packages {
        let licences = debian_licences(&locked.name, root);
        packages.push(json!({
            "SPDXID": spdx_id("deb", &locked.name, ""),
            "name": locked.name,
            "versionInfo": locked.version,
            "downloadLocation": locked.url(),
            "filesAnalyzed": false,
            "checksums": [{"algorithm": "SHA256", "checksumValue": locked.sha256}],
            "licenseDeclared": "NOASSERTION",
            "licenseComments": format!("Debian's copyright file names: {}", licences.join(", ")),
            "externalRefs": [{
                "referenceCategory": "PACKAGE-MANAGER",
                "referenceType": "purl",
                "referenceLocator": format!("pkg:deb/debian/{}@{}", locked.name, locked.version),
            }],
        }));
    }
    packages.extend(crate_packages()?);
    let contains = packages[1..].iter().map(|p| {
        json!({
            "spdxElementId": "SPDXRef-image",
            "relationshipType": "CONTAINS",
            "relatedSpdxElement": p["SPDXID"],
        })
    });
    let describes = json!({
        "spdxElementId": "SPDXRef-DOCUMENT",
        "relationshipType": "DESCRIBES",
        "relatedSpdxElement": "SPDXRef-image",
    });
    let relationships: Vec<Value> = [describes].into_iter().chain(contains).collect();
    Ok(json!({
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": "kontiki-image",
        "documentNamespace": format!("https://kontiki.dev/spdx/{fingerprint}"),
        "creationInfo": {
            "created": spdx_time(&lock.snapshot_time)?,
            "creators": [concat!("Tool: kontiki-image-", env!("CARGO_PKG_VERSION"))],
        },
        "packages": packages,
        "relationships": relationships,
    }))
}

/// The short names of the licences in a package's copyright file.
fn debian_licences(name: &str, root: &FileTree) -> Vec<String> {
    let path = format!("/usr/share/doc/{name}/copyright");
    let Ok(text) = root.contents(Path::new(&path)) else {
        // The copyright file is a link to the file of another package from the same source.
        return vec!["none of its own".into()];
    };
    let text = String::from_utf8_lossy(text);
    let names = text.lines().filter_map(|l| l.strip_prefix("License:"));
    let mut names: Vec<String> = names
        .map(|n| n.trim().to_owned())
        .filter(|n| !n.is_empty())
        .collect();
    names.sort();
    names.dedup();
    if names.is_empty() {
        names.push("no short names; see the file in the image".into());
    }
    names
}

/// The crates that the program `kontiki` contains.
fn crate_packages() -> Result<Vec<Value>> {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(env!("CARGO_MANIFEST_DIR")).args([
        "tree",
        "--locked",
        "--package=kontiki",
        "--edges=normal",
        "--prefix=none",
        "--format={p}|{l}",
    ]);
    // cargo marks the packages that it has printed before.
    let text = run(&mut cargo)?.replace(" (*)", "");
    let mut lines: Vec<&str> = text.lines().filter(|l| !l.is_empty()).collect();
    lines.sort_unstable();
    lines.dedup();
    let parts = lines.into_iter().map(|line| {
        let (package, licence) = line.split_once('|')?;
        // Name, version, and for crates of the workspace their path.
        let (name, version) = package.split_once(' ')?;
        let version = version.split(' ').next()?.trim_start_matches('v');
        let licence = if licence.is_empty() {
            "NOASSERTION".to_owned()
        } else {
            // Converts Cargo's deprecated `/` syntax.
            licence.replace('/', " OR ")
        };
        Some(json!({
            "SPDXID": spdx_id("crate", name, version),
            "name": name,
            "versionInfo": version,
            "downloadLocation": "NOASSERTION",
            "filesAnalyzed": false,
            "licenseDeclared": licence,
            "externalRefs": [{
                "referenceCategory": "PACKAGE-MANAGER",
                "referenceType": "purl",
                "referenceLocator": format!("pkg:cargo/{name}@{version}"),
            }],
        }))
    });
    parts
        .collect::<Option<_>>()
        .context("cannot parse the output of cargo tree")
}

/// An SPDX ID, which may contain letters, digits, dots and dashes.
fn spdx_id(kind: &str, name: &str, version: &str) -> String {
    let text = format!("SPDXRef-{kind}-{name}-{version}");
    let text = text.trim_end_matches('-');
    text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-")
}

/// `20260131T000000Z` as `2026-01-31T00:00:00Z`.
fn spdx_time(time: &str) -> Result<String> {
    let part = |from, to| time.get(from..to);
    let read = || {
        let (date, clock) = (
            [part(0, 4)?, part(4, 6)?, part(6, 8)?].join("-"),
            [part(9, 11)?, part(11, 13)?, part(13, 15)?].join(":"),
        );
        Some(format!("{date}T{clock}Z"))
    };
    read().with_context(|| format!("the lock file's time {time} is invalid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_times_have_the_format_of_spdx() {
        assert_eq!(spdx_id("deb", "libstdc++6", ""), "SPDXRef-deb-libstdc--6");
        assert_eq!(
            spdx_id("crate", "tokio", "1.2.3"),
            "SPDXRef-crate-tokio-1.2.3"
        );
        let time = spdx_time("20260131T101112Z").expect("a time");
        assert_eq!(time, "2026-01-31T10:11:12Z");
        assert!(spdx_time("today").is_err());
    }
}

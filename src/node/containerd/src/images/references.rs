//! The names of imported images. An archive has what its tool wrote, but the CRI plugin looks for
//! the full name, and for `REPOSITORY@DIGEST` if a pod names a digest, as many charts do.

use std::path::Path;
use std::{fs, io};

use kontiki_base::files;
use sha2::{Digest, Sha256};

/// A row of `ctr images ls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference<'a> {
    pub(super) name: &'a str,
    pub(super) digest: &'a str,
}

/// Parses the table, without the IDs that the CRI plugin adds.
pub(super) fn parse(table: &str) -> Vec<Reference<'_>> {
    let rows = table.lines().skip(1).filter_map(|line| {
        let mut cells = line.split_whitespace();
        let (name, digest) = (cells.next()?, cells.nth(1)?);
        (!name.starts_with("sha256:")).then_some(Reference { name, digest })
    });
    rows.collect()
}

impl Reference<'_> {
    /// The names that a pull would have given the image, as far as `all` lacks them.
    pub(super) fn missing_aliases(&self, all: &[Reference<'_>]) -> Vec<String> {
        let name = self.name.split('@').next().unwrap_or_default();
        let name = match name.split_once('/') {
            None => format!("docker.io/library/{name}"),
            Some(("docker.io", rest)) if !rest.contains('/') => format!("docker.io/library/{rest}"),
            Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => name.to_owned(),
            Some(_) => format!("docker.io/{name}"),
        };
        let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let repository = tagged.map_or(&*name, |(repository, _)| repository);
        let mut aliases = vec![format!("{repository}@{}", self.digest)];
        if tagged.is_some() {
            aliases.push(name.clone());
        } else if !self.name.contains('@') {
            aliases.push(format!("{name}:latest"));
        }
        aliases.retain(|name| {
            !all.iter()
                .any(|r| r.name == name && r.digest == self.digest)
        });
        aliases
    }

    /// Records the import for the kubelet's garbage collection. The image that had this name before
    /// loses its record.
    pub(super) fn record(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join(hex::encode(Sha256::digest(self.name)));
        let name = self.name.split('@').next().unwrap_or_default();
        let text = format!("{name}@{}", self.digest);
        // The disk may be full when archives are imported again at a start.
        if fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        fs::create_dir_all(dir)?;
        files::replace(&path, text, 0o644)
    }
}

/// Removes the records of other images than these.
pub(super) fn retain_records(dir: &Path, images: &[Reference<'_>]) -> io::Result<()> {
    for file in fs::read_dir(dir).into_iter().flatten().flatten() {
        let text = fs::read_to_string(file.path())?;
        if !images.iter().any(|image| text.ends_with(image.digest)) {
            fs::remove_file(file.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_imported_image_gets_the_names_of_a_pulled_one() {
        for (name, expected) in [
            ("web:1", "docker.io/library/web@d docker.io/library/web:1"),
            ("team/web", "docker.io/team/web@d docker.io/team/web:latest"),
            ("example.com/web:1", "example.com/web@d"),
            ("localhost:5000/web@d", ""),
            ("example.com/web:1@d", "example.com/web@d example.com/web:1"),
        ] {
            let image = Reference { name, digest: "d" };
            assert_eq!(image.missing_aliases(&[image]).join(" "), expected);
        }
    }
}

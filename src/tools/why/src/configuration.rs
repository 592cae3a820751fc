//! Which keys of Secrets and ConfigMaps a container reads, and how.

use kontiki_api::Resource;
use kontiki_api::catalogue::known;
use kontiki_api::pod::InitContainer;
use kontiki_model::core_v1::{Container, KeyToPath, Volume};
use kontiki_model::{Field, List};

use crate::objects::Pod;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConfigKind {
    Secret,
    ConfigMap,
}

impl ConfigKind {
    pub(crate) fn resource(self) -> &'static Resource {
        match self {
            ConfigKind::Secret => known::secrets(),
            ConfigKind::ConfigMap => known::configmaps(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConfigAccess {
    /// With the name of the variable.
    Variable(String),
    /// `envFrom`, with its prefix.
    AllVariables(String),
    /// With the path in the container.
    SubPath(String),
    /// An init container, or the start of the container's script, reads a file under this path.
    ReadAtStart(String),
    /// The only one that follows changes while the container runs.
    Volume,
}

#[derive(Clone, Debug)]
pub(crate) struct ConfigReference {
    pub(crate) kind: ConfigKind,
    pub(crate) name: String,
    /// `None` for all.
    pub(crate) key: Option<String>,
    pub(crate) access: ConfigAccess,
    pub(crate) is_optional: bool,
}

type VolumeSource<'a> = (ConfigKind, &'a str, Field<'a, List<KeyToPath>>, bool);

fn volume_sources(volume: Field<'_, Volume>) -> Vec<VolumeSource<'_>> {
    use ConfigKind::{ConfigMap, Secret};
    let secret = volume.secret();
    let map = volume.config_map();
    let mut all = vec![
        (
            Secret,
            secret.secret_name().get(),
            secret.items(),
            secret.optional().get(),
        ),
        (
            ConfigMap,
            map.name().get(),
            map.items(),
            map.optional().get(),
        ),
    ];
    for source in volume.projected().sources().iter() {
        let secret = source.secret();
        let map = source.config_map();
        all.push((
            Secret,
            secret.name().get(),
            secret.items(),
            secret.optional().get(),
        ));
        all.push((
            ConfigMap,
            map.name().get(),
            map.items(),
            map.optional().get(),
        ));
    }
    all
}

/// Whether it is an init container that prepares files for the others, and then ends.
pub(crate) fn prepares_files(pod: &Pod, container: Field<'_, Container>) -> bool {
    let mut init_containers = pod.spec().init_containers().iter();
    let is_init = init_containers.any(|c| c.name().get() == container.name().get());
    let mut written = container
        .volume_mounts()
        .iter()
        .filter(|m| !m.read_only().get());
    is_init
        && !container.is_sidecar()
        && written.any(|mount| {
            let name = mount.name().get();
            let volume = pod.spec().volumes().find(|v| v.name().get() == name);
            volume.empty_dir().is_set() && is_mounted_later(pod, name)
        })
}

fn is_mounted_later(pod: &Pod, volume: &str) -> bool {
    let containers = pod.spec().containers().iter();
    let mut mounts = containers.flat_map(|c| c.volume_mounts().iter());
    mounts.any(|mount| mount.name().get() == volume)
}

/// The files in a directory that a shell script reads before its first loop, and does not name
/// again. An empty name stands for all.
fn read_by_script<'a>(script: &'a str, directory: &str) -> Vec<&'a str> {
    const READERS: [&str; 6] = ["cp", "cat", ".", "source", "envsubst", "sed"];
    // What follows one of these may run again, or is the text of another script.
    const ENDS: [&str; 7] = ["while ", "until ", "for ", "<<", "()", "'", "\\$"];
    let end = ENDS.iter().filter_map(|end| script.find(end)).min();
    let (start, rest) = script.split_at(end.unwrap_or(script.len()));
    let directory = directory.trim_end_matches('/');
    let mut files = Vec::new();
    for command in start.split([';', '&', '|', '\n', '(', ')', '`']) {
        let mut words = command
            .split([' ', '"', '<', '>'])
            .filter(|word| !word.is_empty());
        if !words.next().is_some_and(|word| READERS.contains(&word)) {
            continue;
        }
        for path in words.filter_map(|word| word.strip_prefix(directory)) {
            files.extend(match path {
                "" | "/" | "/." | "/*" => Some(""),
                path => path.strip_prefix('/'),
            });
        }
    }
    // A script that another script writes, or that runs in the background, may read again.
    files.retain(|_| !rest.contains(directory) && !start.contains("#!"));
    files
}

/// The references of `envFrom` come first, in their order.
pub(crate) fn references(pod: &Pod, container: Field<'_, Container>) -> Vec<ConfigReference> {
    use ConfigKind::{ConfigMap, Secret};
    let mut all = Vec::new();
    let mut add = |kind, name: &str, key: Option<&str>, access, is_optional| {
        if !name.is_empty() {
            all.push(ConfigReference {
                kind,
                name: name.to_owned(),
                key: key.map(str::to_owned),
                access,
                is_optional,
            });
        }
    };
    for from in container.env_from().iter() {
        let access = || ConfigAccess::AllVariables(from.prefix().get().to_owned());
        let secret = from.secret_ref();
        let map = from.config_map_ref();
        add(
            Secret,
            secret.name().get(),
            None,
            access(),
            secret.optional().get(),
        );
        add(
            ConfigMap,
            map.name().get(),
            None,
            access(),
            map.optional().get(),
        );
    }
    for variable in container.env().iter() {
        let access = || ConfigAccess::Variable(variable.name().get().to_owned());
        let secret = variable.value_from().secret_key_ref();
        let map = variable.value_from().config_map_key_ref();
        add(
            Secret,
            secret.name().get(),
            secret.key().opt(),
            access(),
            secret.optional().get(),
        );
        add(
            ConfigMap,
            map.name().get(),
            map.key().opt(),
            access(),
            map.optional().get(),
        );
    }
    for mount in container.volume_mounts().iter() {
        let volumes = pod.spec().volumes();
        let volume = volumes.find(|v| v.name().get() == mount.name().get());
        let sub_path = mount.sub_path().get().trim_start_matches("./");
        let path = mount.mount_path().get();
        let mut reads = vec![match sub_path {
            "" if prepares_files(pod, container) && !is_mounted_later(pod, mount.name().get()) => {
                ("", ConfigAccess::ReadAtStart(path.to_owned()))
            }
            "" => ("", ConfigAccess::Volume),
            _ => (sub_path, ConfigAccess::SubPath(path.to_owned())),
        }];
        if reads[0].1 == ConfigAccess::Volume {
            let scripts = container.command().texts().chain(container.args().texts());
            let files = scripts.flat_map(|script| read_by_script(script, path));
            reads.extend(files.map(|file| (file, ConfigAccess::ReadAtStart(path.to_owned()))));
        }
        for (kind, name, items, is_optional) in volume_sources(volume) {
            for (file, access) in &reads {
                if items.is_empty() {
                    let key = Some(*file).filter(|key| !key.is_empty());
                    add(kind, name, key, access.clone(), is_optional);
                }
                for item in items.iter() {
                    if std::path::Path::new(item.path().get()).starts_with(file) {
                        add(kind, name, item.key().opt(), access.clone(), is_optional);
                    }
                }
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_straight_start_of_a_script_reads_once() {
        for (script, want) in [
            ("cp /config/page /www/ && httpd -f", &["page"][..]),
            ("echo \"$(cat /config/a)\" > /www/a; exec httpd", &["a"]),
            ("cp -rL /config/. /www; while true; do sleep 9; done", &[""]),
            (". /config/env\nserver", &["env"]),
            ("httpd -f -h /config", &[]),
            ("cp /configs/a /www", &[]),
            ("while true; do cp /config/a /www; done", &[]),
            (
                "cp /config/a /www; while true; do cp /config/a /www; done",
                &[],
            ),
            ("cat > /www/cgi <<EOF\ncat /config/a\nEOF", &[]),
            ("echo 'true; cat /config/a' > /www/cgi", &[]),
        ] {
            assert_eq!(read_by_script(script, "/config"), want, "{script}");
        }
    }
}

//! Which keys of Secrets and ConfigMaps a container reads, and how.

use kontiki_api::Resource;
use kontiki_api::catalogue::known;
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
        let access = || match sub_path {
            "" => ConfigAccess::Volume,
            _ => ConfigAccess::SubPath(mount.mount_path().get().to_owned()),
        };
        for (kind, name, items, is_optional) in volume_sources(volume) {
            if items.is_empty() {
                let key = Some(sub_path).filter(|key| !key.is_empty());
                add(kind, name, key, access(), is_optional);
            }
            for item in items.iter() {
                if std::path::Path::new(item.path().get()).starts_with(sub_path) {
                    add(kind, name, item.key().opt(), access(), is_optional);
                }
            }
        }
    }
    all
}

//! ConfigMaps, Secrets and ClusterTrustBundles that pods refer to, fetched from the API server on
//! demand and cached.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kontiki_api::catalogue::known;
use kontiki_api::view;
use kontiki_json::Value;
use kontiki_model::certificates_v1::ClusterTrustBundle;
use kontiki_pki::trust_bundle;
use kontiki_reconcile::{CallError, Client, ListParams};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::pod::view::Pod;
use crate::pod::view::volume::{ClusterTrustBundleProjection, VolumeSource};

/// The maximum age of a cached object. Changes reach the volumes of running pods within about this
/// time.
pub const CACHE_AGE_MAX: Duration = Duration::from_secs(50);
/// The maximum age for a new volume or container, and after a change of the pod.
pub const RECENT_AGE_MAX: Duration = Duration::from_secs(1);
/// When the cache holds this many objects, the objects that were not fetched recently are dropped.
const CACHED_MAX: usize = 4096;
/// The same happens when the cached data has this size.
const CACHED_BYTES_MAX: usize = 16 << 20;
/// The only key in the data of a [`BundleQuery`].
const ANCHORS_KEY: &str = "anchors";

/// The data of a ConfigMap or Secret.
pub type ConfigData = BTreeMap<String, Vec<u8>>;

/// The ConfigMaps and Secrets that a pod refers to, by name; `None` for objects that do not exist.
#[derive(Clone, Debug, Default)]
pub struct ConfigObjects {
    config_maps: HashMap<String, Option<Arc<ConfigData>>>,
    secrets: HashMap<String, Option<Arc<ConfigData>>>,
    trust_bundles: HashMap<BundleQuery, Option<Arc<ConfigData>>>,
}

/// The selectors of the ClusterTrustBundles of one file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BundleQuery {
    fields: String,
    labels: String,
}

impl BundleQuery {
    /// `None` for a signer without a label selector, which matches nothing.
    fn of(source: &ClusterTrustBundleProjection) -> Option<BundleQuery> {
        Some(match &source.name {
            Some(name) => BundleQuery {
                fields: format!("metadata.name={name}"),
                labels: String::new(),
            },
            None => BundleQuery {
                fields: format!("spec.signerName={}", source.signer_name),
                labels: source
                    .label_selector
                    .as_ref()?
                    .to_selector()
                    .ok()?
                    .to_string(),
            },
        })
    }
}

impl ConfigObjects {
    /// The merged certificates of the bundles that a source selects, as PEM, if there are any.
    pub fn trust_anchors(&self, source: &ClusterTrustBundleProjection) -> Option<&[u8]> {
        let data = self.trust_bundles.get(&BundleQuery::of(source)?)?;
        data.as_ref()?.get(ANCHORS_KEY).map(Vec::as_slice)
    }

    /// The data of a ConfigMap, if it exists.
    pub fn config_map(&self, name: &str) -> Option<&ConfigData> {
        self.config_maps.get(name).and_then(|d| d.as_deref())
    }

    /// The data of a Secret, if it exists.
    pub fn secret(&self, name: &str) -> Option<&ConfigData> {
        self.secrets.get(name).and_then(|d| d.as_deref())
    }

    /// Adds a ConfigMap; `None` records that it does not exist.
    pub fn insert_config_map(&mut self, name: &str, data: Option<ConfigData>) {
        self.config_maps.insert(name.to_owned(), data.map(Arc::new));
    }

    /// Adds a Secret; `None` records that it does not exist.
    pub fn insert_secret(&mut self, name: &str, data: Option<ConfigData>) {
        self.secrets.insert(name.to_owned(), data.map(Arc::new));
    }
}

/// The names of the ConfigMaps and Secrets that a pod refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigReferences {
    /// ConfigMaps.
    pub config_maps: BTreeSet<String>,
    /// Secrets.
    pub secrets: BTreeSet<String>,
    pub(crate) trust_bundles: BTreeSet<BundleQuery>,
}

impl ConfigReferences {
    /// Collects the references in the environment variables of the pod's containers.
    pub fn from_env(pod: &Pod) -> ConfigReferences {
        let (mut config_maps, mut secrets) = (BTreeSet::new(), BTreeSet::new());
        for c in pod.containers_with_ephemeral() {
            for f in &c.env_from {
                config_maps.extend(f.config_map_ref.iter().map(|x| x.name.clone()));
                secrets.extend(f.secret_ref.iter().map(|x| x.name.clone()));
            }
            for s in c.env.iter().filter_map(|e| e.value_from.as_ref()) {
                config_maps.extend(s.config_map_key_ref.iter().map(|x| x.name.clone()));
                secrets.extend(s.secret_key_ref.iter().map(|x| x.name.clone()));
            }
        }
        ConfigReferences {
            config_maps,
            secrets,
            trust_bundles: BTreeSet::new(),
        }
    }

    /// Collects the references in the pod's volumes.
    pub fn from_volumes(pod: &Pod) -> ConfigReferences {
        let (mut config_maps, mut secrets) = (BTreeSet::new(), BTreeSet::new());
        let mut trust_bundles = BTreeSet::new();
        for v in &pod.spec.volumes {
            match &v.source {
                VolumeSource::ConfigMap(s) => config_maps.extend([s.name.clone()]),
                VolumeSource::Secret(s) => secrets.extend([s.secret_name.clone()]),
                VolumeSource::Projected(s) => {
                    for p in &s.sources {
                        config_maps.extend(p.config_map.iter().map(|s| s.name.clone()));
                        secrets.extend(p.secret.iter().map(|s| s.secret_name.clone()));
                        trust_bundles
                            .extend(p.cluster_trust_bundle.as_deref().and_then(BundleQuery::of));
                    }
                }
                _ => {}
            }
        }
        ConfigReferences {
            config_maps,
            secrets,
            trust_bundles,
        }
    }
}

/// A ConfigMap or a Secret.
#[view(of = [core_v1::ConfigMap, core_v1::Secret])]
pub(crate) struct DataObject {
    pub(crate) data: BTreeMap<String, String>,
    binary_data: BTreeMap<String, String>,
}

impl DataObject {
    fn into_data(self, kind: ObjectKind) -> ConfigData {
        if kind == ObjectKind::Secret {
            return decode(self.data).collect();
        }
        let text = self.data.into_iter().map(|(k, v)| (k, v.into_bytes()));
        text.chain(decode(self.binary_data)).collect()
    }
}

fn decode(encoded: BTreeMap<String, String>) -> impl Iterator<Item = (String, Vec<u8>)> {
    // The API server has validated the base64.
    encoded
        .into_iter()
        .filter_map(|(k, v)| Some((k, BASE64.decode(v).ok()?)))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ObjectKind {
    ConfigMap,
    Secret,
    TrustBundles,
}

/// Kind, namespace and name; for trust bundles the label selector and the field selector.
type ObjectKey = (ObjectKind, String, String);

struct CachedObject {
    fetched_at: Instant,
    size_bytes: usize,
    data: Option<Arc<ConfigData>>,
}

/// Drops the objects that were not fetched recently, if the cache is full.
fn prune(objects: &mut HashMap<ObjectKey, CachedObject>, now: Instant) {
    let size_bytes: usize = objects.values().map(|o| o.size_bytes).sum();
    if objects.len() >= CACHED_MAX || size_bytes >= CACHED_BYTES_MAX {
        objects.retain(|_, o| now.duration_since(o.fetched_at) < CACHE_AGE_MAX * 2);
    }
}

/// The cache for all pods.
pub struct ConfigCache {
    client: Client,
    objects: Mutex<HashMap<ObjectKey, CachedObject>>,
}

impl ConfigCache {
    /// An empty cache.
    pub fn new(client: Client) -> ConfigCache {
        ConfigCache {
            client,
            objects: Mutex::default(),
        }
    }

    /// The referenced objects, not older than `age_max`. While the API server is unavailable,
    /// cached objects of any age are returned, so that running pods are not affected.
    ///
    /// # Errors
    /// An object that is not cached cannot be fetched.
    pub async fn get(
        &self,
        namespace: &str,
        refs: &ConfigReferences,
        age_max: Duration,
    ) -> Result<ConfigObjects, CallError> {
        let mut objects = ConfigObjects::default();
        for name in &refs.config_maps {
            let data = self.object(ObjectKind::ConfigMap, namespace, name, age_max);
            objects.config_maps.insert(name.clone(), data.await?);
        }
        for name in &refs.secrets {
            let data = self.object(ObjectKind::Secret, namespace, name, age_max);
            objects.secrets.insert(name.clone(), data.await?);
        }
        for query in &refs.trust_bundles {
            let data = self.object(
                ObjectKind::TrustBundles,
                &query.labels,
                &query.fields,
                age_max,
            );
            objects.trust_bundles.insert(query.clone(), data.await?);
        }
        Ok(objects)
    }

    async fn fetch(&self, key: &ObjectKey) -> Result<Option<ConfigData>, CallError> {
        let (kind, namespace, name) = key;
        let resource = match kind {
            ObjectKind::ConfigMap => known::configmaps(),
            ObjectKind::Secret => known::secrets(),
            ObjectKind::TrustBundles => return self.fetch_trust_anchors(key).await,
        };
        let object = self.client.get_opt::<DataObject>(resource, namespace, name);
        Ok(object.await?.map(|object| object.into_data(*kind)))
    }

    async fn fetch_trust_anchors(
        &self,
        (_, labels, fields): &ObjectKey,
    ) -> Result<Option<ConfigData>, CallError> {
        let params = ListParams {
            label_selector: labels.clone(),
            field_selector: fields.clone(),
            ..ListParams::default()
        };
        let bundles: Vec<Value> = self
            .client
            .list(known::clustertrustbundles(), params)
            .await?;
        let texts = bundles
            .iter()
            .map(|b| ClusterTrustBundle::of(b).spec().trust_bundle().get());
        let pem = trust_bundle::merge(texts).into_bytes();
        Ok((!pem.is_empty()).then(|| [(ANCHORS_KEY.to_owned(), pem)].into()))
    }

    async fn object(
        &self,
        kind: ObjectKind,
        ns: &str,
        name: &str,
        age_max: Duration,
    ) -> Result<Option<Arc<ConfigData>>, CallError> {
        let key = (kind, ns.to_owned(), name.to_owned());
        let cached = self
            .objects
            .lock()
            .get(&key)
            .map(|o| (o.fetched_at, o.data.clone()));
        if let Some((fetched_at, data)) = &cached
            && fetched_at.elapsed() < age_max
        {
            return Ok(data.clone());
        }
        let data = match (self.fetch(&key).await, cached) {
            (Ok(data), _) => data.map(Arc::new),
            (Err(CallError::Unavailable { .. }), Some((_, data))) => return Ok(data),
            (Err(e), _) => return Err(e),
        };
        let mut objects = self.objects.lock();
        prune(&mut objects, Instant::now());
        objects.insert(
            key,
            CachedObject {
                fetched_at: Instant::now(),
                size_bytes: data.iter().flat_map(|d| d.values()).map(Vec::len).sum(),
                data: data.clone(),
            },
        );
        Ok(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_objects_are_kept_until_the_cache_is_large() {
        let start = Instant::now();
        let now = start + CACHE_AGE_MAX * 3;
        let mut objects = HashMap::new();
        for (name, fetched_at) in [("old", start), ("new", now)] {
            let key = (ObjectKind::ConfigMap, String::new(), name.to_owned());
            objects.insert(
                key.clone(),
                CachedObject {
                    fetched_at,
                    size_bytes: CACHED_BYTES_MAX / 2,
                    data: None,
                },
            );
            prune(&mut objects, now);
            assert_eq!(objects.keys().collect::<Vec<_>>(), [&key]);
        }
    }
}

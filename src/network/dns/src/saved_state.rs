//! Saves the DNS server's watch caches to a file, and loads them. A node that starts while no
//! master is reachable answers from this file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::files;
use kontiki_base::{CancellationToken, error_chain};
use kontiki_reconcile::views::{EndpointSliceView, NamespaceView, ServiceView};
use kontiki_reconcile::{Informer, View};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::cluster_cache::ClusterCache;
use crate::views::ConfigMapView;

/// The version of the file format. Files of other versions are ignored.
const VERSION: u32 = 1;
/// The shortest time between two writes, to spare the disk. After a crash the file can be this old.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);

/// The file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateError {
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{path} is not a saved state of the cluster DNS")]
    Malformed {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("{path} has version {version}, expected {VERSION}")]
    Version { path: PathBuf, version: u32 },
}

#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
}

/// The content of the file. The objects are owned when read and shared when written.
#[derive(Serialize, Deserialize)]
struct SavedState<S, E, N, C> {
    version: u32,
    services: Vec<S>,
    slices: Vec<E>,
    namespaces: Vec<N>,
    config: Vec<C>,
}

type LoadedState = SavedState<ServiceView, EndpointSliceView, NamespaceView, ConfigMapView>;

/// Loads the file into the caches. Returns whether the file existed.
pub(crate) fn load(path: &Path, cluster: &ClusterCache) -> Result<bool, StateError> {
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(false),
        Err(e) => return Err(file_error("read", path)(e)),
    };
    let malformed = |source| StateError::Malformed {
        path: path.to_owned(),
        source,
    };
    let Header { version } = serde_json::from_slice(&text).map_err(malformed)?;
    if version != VERSION {
        return Err(StateError::Version {
            path: path.to_owned(),
            version,
        });
    }
    let state: LoadedState = serde_json::from_slice(&text).map_err(malformed)?;
    insert_all(&cluster.services, state.services);
    insert_all(&cluster.slices, state.slices);
    insert_all(&cluster.namespaces, state.namespaces);
    insert_all(&cluster.settings_config_map, state.config);
    Ok(true)
}

fn insert_all<V: View>(cache: &Informer<V>, objects: Vec<V>) {
    for object in objects {
        cache.insert(object);
    }
}

/// Writes the caches to the file.
pub(crate) fn save(path: &Path, cluster: &ClusterCache) -> Result<(), StateError> {
    let state = SavedState {
        version: VERSION,
        services: cluster.services.list(),
        slices: cluster.slices.list(),
        namespaces: cluster.namespaces.list(),
        config: cluster.settings_config_map.list(),
    };
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(file_error("make", dir))?;
    }
    let write = || files::replace(path, serde_json::to_vec(&state)?, 0o644);
    write().map_err(file_error("write", path))
}

fn file_error<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl FnOnce(std::io::Error) -> StateError + 'a {
    move |source| StateError::File {
        action,
        path: path.to_owned(),
        source,
    }
}

/// Once the caches are synced, saves them after changes, and one last time when the token is
/// cancelled.
pub(crate) async fn save_on_changes(
    path: PathBuf,
    cluster: ClusterCache,
    token: CancellationToken,
) {
    if token
        .run_until_cancelled(cluster.wait_for_sync())
        .await
        .is_none()
    {
        return;
    }
    let changed = Arc::new(Notify::new());
    let on_change = || {
        let changed = changed.clone();
        move || changed.notify_one()
    };
    let (a, b, c, d) = (on_change(), on_change(), on_change(), on_change());
    cluster.services.add_event_handler(move |_| a());
    cluster.slices.add_event_handler(move |_| b());
    cluster.namespaces.add_event_handler(move |_| c());
    cluster.settings_config_map.add_event_handler(move |_| d());
    // The first events come from the objects that are already in the caches.
    while token
        .run_until_cancelled(changed.notified())
        .await
        .is_some()
    {
        write(&path, &cluster).await;
        let pause = tokio::time::sleep(SAVE_INTERVAL);
        if token.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
    write(&path, &cluster).await;
}

async fn write(path: &Path, cluster: &ClusterCache) {
    let (path, cluster) = (path.to_owned(), cluster.clone());
    let written = tokio::task::spawn_blocking(move || save(&path, &cluster)).await;
    if let Ok(Err(e)) = written {
        tracing::warn!(
            error = error_chain(&e),
            "the state of the cluster DNS cannot be saved for the next start"
        );
    }
}

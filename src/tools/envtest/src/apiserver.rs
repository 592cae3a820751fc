//! The stand-in for kube-apiserver: Kontiki's API server on a store with one member.

use std::sync::Arc;

use kontiki_apiserver::ApiServer;
use kontiki_base::BuildInfo;
use kontiki_base::{Metrics, Tasks};
use kontiki_raft::{Member, RaftStore, Store, StoreConfig};

use crate::{ApiServerFlags, Error, etcd};

/// Serves until the tasks are cancelled.
///
/// # Errors
/// A component does not start, or has failed.
pub async fn run_apiserver(
    flags: ApiServerFlags,
    build: BuildInfo,
    tasks: &Tasks,
) -> Result<(), Error> {
    let data_dir = etcd::data_dir_of(&flags.etcd_url).await?;
    let store = RaftStore::open(StoreConfig {
        member: Member::new("envtest".to_owned(), "127.0.0.1:0".to_owned()),
        // As envtest runs etcd.
        fsync: false,
        ..StoreConfig::new(data_dir.join("kontiki"), "envtest")
    });
    let store = Arc::new(store.await.map_err(Error::cannot("open the store"))?);
    let served = tokio::select! {
        served = Box::pin(serve(flags, build, &store, tasks)) => served,
        failure = store.wait_for_failure() => {
            Err(Error::Failed(format!("the store has failed: {}", failure.reason)))
        }
    };
    tasks.stop().await;
    store.shutdown().await;
    served
}

async fn serve(
    mut flags: ApiServerFlags,
    build: BuildInfo,
    store: &Arc<RaftStore>,
    tasks: &Tasks,
) -> Result<(), Error> {
    let metrics = Metrics::default();
    flags.config.build = build;
    if flags.extras.needs_untainted_nodes() {
        let disabled = flags
            .config
            .admission
            .set_plugin_enabled("TaintNodesByCondition", false);
        disabled.expect("the plugin exists");
    }
    let apiserver = ApiServer::start(flags.config, store.clone(), &metrics, tasks).await;
    let apiserver = Arc::new(apiserver.map_err(Error::cannot("start the API server"))?);
    apiserver.wait_ready().await;
    let root_ca_pem = flags.serving_certificate_pem;
    flags
        .extras
        .start(&apiserver, root_ca_pem, &metrics, tasks)
        .await?;
    tasks.token().cancelled().await;
    tasks.failure().map_or(Ok(()), |e| Err(Error::Failed(e)))
}

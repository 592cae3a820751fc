//! Configures the upstream resolvers of the DNS forwarder from the ConfigMap `kube-dns` and the
//! host's `resolv.conf`, at startup and on every change. Creates an Event if the ConfigMap is
//! invalid.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::Name;
use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_base::{Clock, SystemClock, error_chain};
use kontiki_reconcile::{Client, Informer};
use tokio::sync::{Notify, watch};

use crate::cluster_cache::{CONFIG_NAME, CONFIG_NAMESPACE};
use crate::forward::Forwarder;
use crate::forward_routes::ForwardRoutes;
use crate::resolv_conf::ResolvConf;
use crate::settings::{DnsSettings, SettingsError};
use crate::views::ConfigMapView;

/// How often the host's `resolv.conf` is checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the ConfigMap before names are forwarded without it.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// The host's resolvers.
#[derive(Debug)]
pub(crate) enum HostResolvers {
    /// The resolvers in a `resolv.conf`, which is read again when it changes.
    File(ResolvConf),
    /// A fixed list.
    List(Vec<SocketAddr>),
}

/// Computes the routes of the forwarder: which resolvers serve which domain.
pub(crate) struct ForwarderConfigurator {
    pub(crate) settings_config_map: Informer<ConfigMapView>,
    pub(crate) cluster_domain: Name,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) host_resolvers: HostResolvers,
    /// The addresses of this server, which are never used as resolvers.
    pub(crate) own_addresses: Vec<SocketAddr>,
    /// Set once the first settings have been applied.
    pub(crate) configured_sender: watch::Sender<bool>,
    /// The API client for Events about invalid settings.
    pub(crate) client: Client,
}

/// The settings in use.
#[derive(Default)]
struct ActiveSettings {
    /// The resourceVersion of the ConfigMap that was read last, valid or not; empty without one.
    resource_version: String,
    settings: DnsSettings,
    host_resolvers: Vec<SocketAddr>,
}

impl ForwarderConfigurator {
    /// Applies the settings now and on every change.
    pub(crate) async fn run(mut self) {
        let changed = Arc::new(Notify::new());
        let notify = changed.clone();
        let config = self.settings_config_map.clone();
        config.add_event_handler(move |_| notify.notify_one());
        let mut active = ActiveSettings::default();
        let mut pause = SYNC_TIMEOUT;
        loop {
            let is_synced = config.has_synced();
            self.apply(&mut active).await;
            // `pause` becomes `CHECK_INTERVAL` when `SYNC_TIMEOUT` has passed without the
            // ConfigMap.
            if is_synced || pause == CHECK_INTERVAL {
                self.configured_sender.send_replace(true);
            }
            tokio::select! {
                () = changed.notified() => {}
                () = config.wait_for_sync(), if !is_synced => {}
                () = tokio::time::sleep(pause) => pause = CHECK_INTERVAL,
            }
        }
    }

    async fn apply(&mut self, active: &mut ActiveSettings) {
        let map = self.settings_config_map.get(CONFIG_NAMESPACE, CONFIG_NAME);
        let version = map.as_ref().map(|m| m.metadata.resource_version.clone());
        let version = version.unwrap_or_default();
        let mut settings = None;
        if version != active.resource_version {
            active.resource_version = version;
            let data = map.as_ref().map(|m| &m.data);
            let empty = Default::default();
            match DnsSettings::parse(data.unwrap_or(&empty), &self.cluster_domain) {
                Ok(new) => settings = Some(new).filter(|new| *new != active.settings),
                Err(e) => self.report_invalid(map.as_deref(), &e).await,
            }
        }
        let mut host_resolvers = match &mut self.host_resolvers {
            HostResolvers::File(file) => file.resolvers().to_vec(),
            HostResolvers::List(list) => list.clone(),
        };
        host_resolvers.retain(|a| !self.own_addresses.contains(a));
        if settings.is_none() && host_resolvers == active.host_resolvers {
            return;
        }
        active.settings = settings.unwrap_or_else(|| std::mem::take(&mut active.settings));
        active.host_resolvers = host_resolvers;
        // Resolvers that are also in the old routes keep their health.
        let old_routes = self.forwarder.routes();
        let routes = ForwardRoutes::new(&active.settings, &active.host_resolvers, &old_routes);
        tracing::info!(routes = %routes, "resolvers of names outside of the cluster");
        self.forwarder.set_routes(routes);
    }

    /// Logs invalid settings and creates an Event. The Event's name is the same on every node, so
    /// that there is only one.
    async fn report_invalid(&self, map: Option<&ConfigMapView>, error: &SettingsError) {
        tracing::warn!(
            configmap = format!("{CONFIG_NAMESPACE}/{CONFIG_NAME}"),
            error = %error,
            "the DNS settings are invalid; the previous ones stay in use"
        );
        let Some(map) = map else { return };
        let (m, now) = (&map.metadata, object::time_text(SystemClock.now()));
        let event = model!(core_v1::Event, {
            "apiVersion": "v1", "kind": "Event", "type": "Warning", "reason": "InvalidSettings",
            "metadata": {
                "namespace": m.namespace, "name": format!("{}.{}", m.name, m.resource_version),
            },
            "involvedObject": {
                "apiVersion": "v1", "kind": "ConfigMap", "namespace": m.namespace, "name": m.name,
                "uid": m.uid, "resourceVersion": m.resource_version,
            },
            "message": format!("invalid, the previous settings stay in use: {error}"),
            "source": {"component": "kontiki-dns"}, "reportingComponent": "kontiki-dns",
            "reportingInstance": "",
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        });
        match self
            .client
            .create(known::events(), &m.namespace, &event)
            .await
        {
            Err(e) if !e.is_already_exists() => {
                tracing::debug!(error = error_chain(&e), "an Event could not be created");
            }
            _ => {}
        }
    }
}

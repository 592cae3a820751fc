//! Watches Ingresses, Gateway API objects and the objects that they refer to, and keeps a
//! [`GatewayPlan`] up to date with them: the proxy configuration that is computed from these
//! objects. Both the gateway of each node and the controllers on the leader (the master that runs
//! the controllers) use this module. It does not write to the API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{join, join_all};
use kontiki_api::Resource;
use kontiki_api::catalogue::{self, known};
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_base::{Clock, Tasks};
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{ChangeTracker, Informer, InformerEvent, Selection, View};

use crate::gateway_api;
use crate::ingress::class::ServedClasses;
use crate::node;
use crate::views::service_of;

use crate::objects::GatewayObjects;
use crate::plan::{GatewayObjectChange, GatewayPlan, PlanOptions};
use crate::referenced_objects::ReferencedObjects;
use crate::views::gateway_api::{
    BackendTlsPolicyView, GatewayClassView, GatewayView, ReferenceGrantView, RouteKind, RouteView,
};
use crate::views::{
    EndpointSliceView, IngressClassView, IngressView, NamespaceView, ObjectName,
    ReferencedObjectState, ServiceView,
};

/// How often certificates are checked for expiry, and the Secrets and ConfigMaps that exceed the
/// limit of watches are read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long startup waits for the Gateway API resources, whose CRDs may be missing.
const CRD_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The resource `ingresses`.
pub(crate) fn ingresses() -> &'static Resource {
    let resource = catalogue::by_name("networking.k8s.io", "v1", "ingresses");
    resource.expect("the resource is in the catalogue")
}

/// The resource `ingressclasses`.
pub(crate) fn ingress_class_resource() -> &'static Resource {
    let resource = catalogue::by_name("networking.k8s.io", "v1", "ingressclasses");
    resource.expect("the resource is in the catalogue")
}

/// The plan after it has been updated for changed objects.
pub(crate) struct PlanUpdate<'a> {
    pub(crate) plan: &'a GatewayPlan,
    pub(crate) objects: &'a CachedObjects,
    pub(crate) changes: &'a BTreeSet<GatewayObjectChange>,
    /// Whether the proxy configuration may have changed.
    pub(crate) may_change_proxy_config: bool,
}

/// Receives the plan after each update.
#[async_trait]
pub(crate) trait PlanObserver: Send + 'static {
    async fn observe(&mut self, update: PlanUpdate<'_>);

    /// Called, possibly repeatedly, while it is certain that there is nothing to serve.
    async fn observe_nothing_to_serve(&mut self) {}
}

/// The informers that determine whether there is anything to serve. They always run.
#[derive(Clone, Default)]
struct RootInformers {
    classes: Informer<IngressClassView>,
    ingresses: Informer<IngressView>,
    gateway_classes: Informer<GatewayClassView>,
    gateways: Informer<GatewayView>,
    /// The local Node. The leader has none, and sees all classes.
    node: Option<Informer<NodeView>>,
}

impl RootInformers {
    /// The classes that are not restricted to nodes with another role.
    fn local_classes<V: View>(&self, classes: &Informer<V>) -> Vec<Arc<V>> {
        let mut all = classes.list();
        if let Some(informer) = &self.node {
            let node = informer.list().pop().unwrap_or_default();
            all.retain(|class| node::serves(&node, class.metadata()));
        }
        all
    }

    /// Whether there is an Ingress or a Gateway of a class that this gateway serves.
    fn has_objects_to_serve(&self) -> bool {
        let classes = ServedClasses::from_classes(&self.local_classes(&self.classes));
        let gateway_classes = self.local_classes(&self.gateway_classes);
        let is_served = |g: &GatewayView| {
            let mut all = gateway_classes.iter();
            all.any(|c| {
                c.metadata.name == g.spec.gateway_class_name
                    && c.spec.controller_name == GATEWAY_CONTROLLER_NAME
            })
        };
        self.ingresses.list().iter().any(|i| classes.serves(i))
            || self.gateways.list().iter().any(|g| is_served(g))
    }
}

/// The current state of the objects.
pub(crate) struct CachedObjects {
    roots: RootInformers,
    services: Informer<ServiceView>,
    slices: Informer<EndpointSliceView>,
    namespaces: Informer<NamespaceView>,
    grants: Informer<ReferenceGrantView>,
    routes: BTreeMap<RouteKind, Informer<RouteView>>,
    tls_policies: Informer<BackendTlsPolicyView>,
    secrets: ReferencedObjects,
    config_maps: ReferencedObjects,
}

impl GatewayObjects for CachedObjects {
    fn gateway_classes(&self) -> Vec<Arc<GatewayClassView>> {
        self.roots.local_classes(&self.roots.gateway_classes)
    }

    fn gateways(&self) -> Vec<Arc<GatewayView>> {
        self.roots.gateways.list()
    }

    fn routes(&self, kind: RouteKind) -> Vec<Arc<RouteView>> {
        self.routes[&kind].list()
    }

    fn route(&self, kind: RouteKind, name: &ObjectName) -> Option<Arc<RouteView>> {
        self.routes[&kind].get(&name.namespace, &name.name)
    }

    fn reference_grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrantView>> {
        self.grants.in_namespace(namespace)
    }

    fn tls_policies(&self, namespace: &str) -> Vec<Arc<BackendTlsPolicyView>> {
        if namespace.is_empty() {
            return self.tls_policies.list();
        }
        self.tls_policies.in_namespace(namespace)
    }

    fn config_map(&self, name: &ObjectName) -> ReferencedObjectState {
        self.config_maps.get(name)
    }

    fn namespace(&self, name: &str) -> Option<Arc<NamespaceView>> {
        self.namespaces.get("", name)
    }

    fn ingress(&self, name: &ObjectName) -> Option<Arc<IngressView>> {
        self.roots.ingresses.get(&name.namespace, &name.name)
    }

    fn ingresses(&self) -> Vec<Arc<IngressView>> {
        self.roots.ingresses.list()
    }

    fn ingress_classes(&self) -> Vec<Arc<IngressClassView>> {
        self.roots.local_classes(&self.roots.classes)
    }

    fn service(&self, name: &ObjectName) -> Option<Arc<ServiceView>> {
        self.services.get(&name.namespace, &name.name)
    }

    fn endpoint_slices(&self, service: &ObjectName) -> Vec<Arc<EndpointSliceView>> {
        self.slices.of_service(&service.to_string())
    }

    fn secret(&self, name: &ObjectName) -> ReferencedObjectState {
        self.secrets.get(name)
    }
}

/// Watches the objects, and keeps the plan up to date.
pub(crate) struct PlanUpdater {
    pub(crate) informers: SharedInformerFactory,
    pub(crate) tasks: Tasks,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: PlanOptions,
    /// The name of the local Node; `None` on the leader.
    pub(crate) node_name: Option<String>,
    pub(crate) changes: Arc<ChangeTracker<GatewayObjectChange>>,
}

/// Records the [`GatewayObjectChange`] that `change` returns for each event of the informer, if
/// any.
fn track_changes<V: View>(
    informer: &Informer<V>,
    changes: &Arc<ChangeTracker<GatewayObjectChange>>,
    change: impl Fn(&InformerEvent<V>) -> Option<GatewayObjectChange> + Send + Sync + 'static,
) {
    let changes = changes.clone();
    informer.add_event_handler(move |e| {
        if let Some(change) = change(e) {
            changes.add(change);
        }
    });
}

/// Waits briefly for a resource whose CRD may be missing. The informer picks up its objects
/// whenever the CRD exists.
async fn wait_for_sync_with_timeout<V: View>(informer: &Informer<V>) {
    let _ = tokio::time::timeout(CRD_SYNC_TIMEOUT, informer.wait_for_sync()).await;
}

impl PlanUpdater {
    /// Runs until the task group stops. While there is nothing to serve, only Ingresses, Gateways
    /// and their classes are watched.
    pub(crate) async fn run(self, mut observer: impl PlanObserver) {
        let changes = &self.changes;
        let roots = RootInformers {
            node: self.watch_local_node().await,
            ..RootInformers::default()
        };
        track_changes(&roots.classes, changes, |_| {
            Some(GatewayObjectChange::IngressClasses)
        });
        track_changes(&roots.ingresses, changes, |e| {
            let is_same = |old: &IngressView, new: &IngressView| {
                (&old.spec, &old.metadata.annotations) == (&new.spec, &new.metadata.annotations)
            };
            let is_unchanged =
                matches!(e, InformerEvent::Updated { old, new } if is_same(old, new));
            let name = ObjectName::of(&e.object().metadata);
            (!is_unchanged).then_some(GatewayObjectChange::Ingress(name))
        });
        track_changes(&roots.gateway_classes, changes, |_| {
            Some(GatewayObjectChange::GatewaysOrGrants)
        });
        // Status-only changes count too, because the leader compares the status with the one that
        // it computes.
        track_changes(&roots.gateways, changes, |_| {
            Some(GatewayObjectChange::GatewaysOrGrants)
        });
        let select_all = Selection::default;
        let (api, tasks) = (self.informers.api(), &self.tasks);
        let classes = &roots.gateway_classes;
        classes.run(tasks, api, gateway_api::gateway_classes(), select_all());
        roots
            .gateways
            .run(tasks, api, gateway_api::gateways(), select_all());
        roots
            .classes
            .run(tasks, api, ingress_class_resource(), select_all());
        roots.ingresses.run(tasks, api, ingresses(), select_all());
        tokio::join!(
            roots.classes.wait_for_sync(),
            roots.ingresses.wait_for_sync(),
            wait_for_sync_with_timeout(&roots.gateway_classes),
            wait_for_sync_with_timeout(&roots.gateways)
        );
        loop {
            loop {
                // Cleared before the check, so that no later change is lost.
                changes.take();
                // An empty cache that has not synced must not stop a proxy that serves Gateways.
                let is_synced = roots.gateway_classes.has_synced() && roots.gateways.has_synced();
                if roots.has_objects_to_serve() {
                    break;
                }
                if is_synced {
                    observer.observe_nothing_to_serve().await;
                }
                let synced = join(
                    roots.gateway_classes.wait_for_sync(),
                    roots.gateways.wait_for_sync(),
                );
                tokio::select! {
                    () = changes.changed() => {}
                    _ = synced, if !is_synced => {}
                }
            }
            let watches = self.tasks.child();
            let cluster = self.start_informers(&roots, changes, &watches).await;
            self.update_until_idle(cluster, &mut observer).await;
            watches.stop().await;
        }
    }

    /// Watches the roles of the local Node, which decide the classes that it serves.
    async fn watch_local_node(&self) -> Option<Informer<NodeView>> {
        let node = self
            .informers
            .own_node(self.node_name.as_ref()?, &self.tasks);
        for change in [
            GatewayObjectChange::IngressClasses,
            GatewayObjectChange::GatewaysOrGrants,
        ] {
            track_changes(&node, &self.changes, move |e| {
                e.changes(node::roles).then(|| change.clone())
            });
        }

        node.wait_for_sync().await;
        Some(node)
    }

    /// Starts watching the objects that routes refer to, and waits for the caches to sync.
    async fn start_informers(
        &self,
        roots: &RootInformers,
        changes: &Arc<ChangeTracker<GatewayObjectChange>>,
        tasks: &Tasks,
    ) -> CachedObjects {
        let services = self.informers.services(tasks);
        track_changes(&services, changes, |e| {
            let is_same = matches!(e, InformerEvent::Updated { old, new } if old.spec == new.spec);
            let name = ObjectName::of(&e.object().metadata);
            (!is_same).then_some(GatewayObjectChange::Service(name))
        });
        let slices = self.informers.endpoint_slices(Selection::default(), tasks);
        track_changes(&slices, changes, |e| {
            let is_same = |old: &EndpointSliceView, new: &EndpointSliceView| {
                (&old.endpoints, &old.ports) == (&new.endpoints, &new.ports)
                    && service_of(old) == service_of(new)
            };
            let is_unchanged =
                matches!(e, InformerEvent::Updated { old, new } if is_same(old, new));
            let service = service_of(e.object()).filter(|_| !is_unchanged);
            service.map(GatewayObjectChange::Endpoints)
        });
        // A slice whose label changes leaves its former Service.
        track_changes(&slices, changes, |e| match e {
            InformerEvent::Updated { old, new } if service_of(old) != service_of(new) => {
                service_of(old).map(GatewayObjectChange::Endpoints)
            }
            _ => None,
        });
        let select_all = Selection::default;

        let namespaces = self.informers.namespaces(tasks);
        track_changes(&namespaces, changes, |e| {
            let is_same = |old: &NamespaceView, new: &NamespaceView| {
                old.metadata.labels == new.metadata.labels
            };
            let is_unchanged =
                matches!(e, InformerEvent::Updated { old, new } if is_same(old, new));
            (!is_unchanged).then_some(GatewayObjectChange::Namespaces)
        });

        let grants = Informer::<ReferenceGrantView>::default();
        track_changes(&grants, changes, |_| {
            Some(GatewayObjectChange::GatewaysOrGrants)
        });
        grants.run(
            tasks,
            self.informers.api(),
            gateway_api::reference_grants(),
            select_all(),
        );
        let tls_policies = Informer::<BackendTlsPolicyView>::default();
        track_changes(&tls_policies, changes, |_| {
            Some(GatewayObjectChange::TlsPolicies)
        });
        let resource = gateway_api::backend_tls_policies();
        tls_policies.run(tasks, self.informers.api(), resource, select_all());
        let routes = RouteKind::ALL.map(|kind| {
            let informer = Informer::<RouteView>::default();
            track_changes(&informer, changes, move |e| {
                let name = ObjectName::of(&e.object().metadata);
                Some(GatewayObjectChange::Route((kind, name)))
            });
            informer.run(
                tasks,
                self.informers.api(),
                gateway_api::route_resource(kind),
                select_all(),
            );
            (kind, informer)
        });
        tokio::join!(
            services.wait_for_sync(),
            slices.wait_for_sync(),
            namespaces.wait_for_sync(),
            wait_for_sync_with_timeout(&grants),
            wait_for_sync_with_timeout(&tls_policies),
            join_all(
                routes
                    .iter()
                    .map(|(_, informer)| wait_for_sync_with_timeout(informer))
            )
        );
        CachedObjects {
            roots: roots.clone(),
            services,
            slices,
            namespaces,
            grants,
            routes: routes.into(),
            tls_policies,
            secrets: ReferencedObjects::new(
                (known::secrets(), GatewayObjectChange::Secret),
                self.informers.api(),
                tasks,
                changes,
            ),
            config_maps: ReferencedObjects::new(
                (known::configmaps(), GatewayObjectChange::ConfigMap),
                self.informers.api(),
                tasks,
                changes,
            ),
        }
    }

    /// Keeps the plan current until there is nothing to serve.
    async fn update_until_idle(
        &self,
        mut objects: CachedObjects,
        observer: &mut impl PlanObserver,
    ) {
        let changes = &self.changes;
        let mut plan = GatewayPlan::new(self.options.clone());
        // Changes from before the plan was created are already reflected in the caches that it is
        // built from.
        let mut pending: BTreeSet<GatewayObjectChange> = [
            GatewayObjectChange::IngressClasses,
            GatewayObjectChange::GatewaysOrGrants,
            GatewayObjectChange::TlsPolicies,
        ]
        .into();
        let mut checked_at = tokio::time::Instant::now();
        loop {
            pending.extend(changes.take().0);
            let mut is_changed = plan.update(&pending, &objects, self.clock.now());
            let mut newly_read = objects
                .secrets
                .set_tracked_and_read_new(&plan.secrets())
                .await;
            newly_read.extend(
                objects
                    .config_maps
                    .set_tracked_and_read_new(plan.referenced_config_maps())
                    .await,
            );
            if !newly_read.is_empty() {
                is_changed |= plan.update(&newly_read, &objects, self.clock.now());
            }
            let update = PlanUpdate {
                plan: &plan,
                objects: &objects,
                changes: &pending,
                may_change_proxy_config: is_changed,
            };
            observer.observe(update).await;
            if plan.is_empty() {
                return;
            }
            pending.clear();
            let next_check = checked_at + CHECK_INTERVAL;
            if tokio::time::timeout_at(next_check, changes.changed())
                .await
                .is_err()
            {
                checked_at = tokio::time::Instant::now();
                pending.extend(objects.secrets.poll_unwatched().await);
                pending.extend(objects.config_maps.poll_unwatched().await);
                pending.insert(GatewayObjectChange::TimeElapsed);
            }
        }
    }
}

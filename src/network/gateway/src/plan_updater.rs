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
use kontiki_api::well_known::{GATEWAY_CONTROLLER_NAME, GATEWAY_SERVICE_LABEL};
use kontiki_base::{Clock, Tasks};
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{ChangeTracker, Informer, InformerEvent, Selection, View};

use crate::change::{GatewayObjectChange, ParentKind};
use crate::gateway_api;
use crate::gateway_api::gateways::gateway_of;
use crate::ingress::class::ServedClasses;
use crate::node;
use crate::views::service_of;

use crate::objects::GatewayObjects;
use crate::plan::{GatewayPlan, PlanOptions, Touched};
use crate::referenced_objects::ReferencedObjects;
use crate::views::gateway_api::{
    BackendTlsPolicyView, GatewayClassView, GatewayView, ListenerSetView, ReferenceGrantView,
    RouteKind, RouteView,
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

/// The index of BackendTLSPolicies by the namespace and name of their targets.
const TARGET_INDEX: &str = "target";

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
    pub(crate) touched: Touched,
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
#[derive(Clone)]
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
    listener_sets: Informer<ListenerSetView>,
    routes: BTreeMap<RouteKind, Informer<RouteView>>,
    tls_policies: Informer<BackendTlsPolicyView>,
    secrets: ReferencedObjects,
    config_maps: ReferencedObjects,
}

impl CachedObjects {
    /// Whether the ListenerSets have been listed. The plan does not wait for that for long.
    pub(crate) fn has_synced_listener_sets(&self) -> bool {
        self.listener_sets.has_synced()
    }
}

impl GatewayObjects for CachedObjects {
    fn gateway_classes(&self) -> Vec<Arc<GatewayClassView>> {
        self.roots.local_classes(&self.roots.gateway_classes)
    }

    fn gateway(&self, name: &ObjectName) -> Option<Arc<GatewayView>> {
        self.roots.gateways.get(&name.namespace, &name.name)
    }

    fn listener_set(&self, name: &ObjectName) -> Option<Arc<ListenerSetView>> {
        self.listener_sets.get(&name.namespace, &name.name)
    }

    fn gateways(&self) -> Vec<Arc<GatewayView>> {
        self.roots.gateways.list()
    }

    fn listener_sets(&self) -> Vec<Arc<ListenerSetView>> {
        self.listener_sets.list()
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

    fn all_tls_policies(&self) -> Vec<Arc<BackendTlsPolicyView>> {
        self.tls_policies.list()
    }

    fn tls_policy(&self, name: &ObjectName) -> Option<Arc<BackendTlsPolicyView>> {
        self.tls_policies.get(&name.namespace, &name.name)
    }

    fn tls_policies(&self, target: &ObjectName) -> Vec<Arc<BackendTlsPolicyView>> {
        (self.tls_policies).by_index(TARGET_INDEX, &target.to_string())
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
    /// Has the informers of Ingresses, Gateways and their classes.
    pub(crate) roots: SharedInformerFactory,
    pub(crate) tasks: Tasks,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: PlanOptions,
    /// The name of the local Node; `None` on the leader.
    pub(crate) node_name: Option<String>,
    pub(crate) changes: Arc<ChangeTracker<GatewayObjectChange>>,
}

/// Whether an event is an update in which the part that `is_same` compares has not changed.
fn is_unchanged<V>(event: &InformerEvent<V>, is_same: impl Fn(&V, &V) -> bool) -> bool {
    matches!(event, InformerEvent::Updated { old, new } if is_same(old, new))
}

/// The change of a Gateway or a ListenerSet. The leader compares even a status with its own.
fn of_parent<V: View, S: PartialEq>(
    kind: ParentKind,
    spec: fn(&V) -> &S,
) -> impl Fn(&InformerEvent<V>) -> Option<GatewayObjectChange> {
    move |event| {
        let id = (kind, ObjectName::of(event.object().metadata()));
        let is_same = is_unchanged(event, |old, new| {
            let (before, now) = (old.metadata(), new.metadata());
            (spec(old), &before.uid, &before.annotations) == (spec(new), &now.uid, &now.annotations)
        });
        Some(match is_same {
            true => GatewayObjectChange::ParentStatus(id),
            false => GatewayObjectChange::Parent(id),
        })
    }
}

/// The change of the Gateway to which a Service gives its address.
fn of_gateway_service(service: &ServiceView) -> Option<GatewayObjectChange> {
    service.metadata.labels.get(GATEWAY_SERVICE_LABEL)?;
    let gateway = gateway_of(service).map(|name| (ParentKind::Gateway, name));
    Some(gateway.map_or(
        GatewayObjectChange::GatewayClasses,
        GatewayObjectChange::Parent,
    ))
}

/// Waits briefly for a resource whose CRD may be missing. The informer picks up its objects
/// whenever the CRD exists.
async fn wait_for_sync_with_timeout<V: View>(informer: &Informer<V>) {
    let _ = tokio::time::timeout(CRD_SYNC_TIMEOUT, informer.wait_for_sync()).await;
}

impl PlanUpdater {
    /// Runs until the task group stops. The group is also stopped when this future is dropped, so
    /// that its informers do not accumulate when the updater is restarted.
    pub(crate) async fn run(self, observer: impl PlanObserver) {
        let token = self.tasks.token().clone();
        let _cancel_on_drop = token.clone().drop_guard();
        tokio::select! {
            () = token.cancelled() => {}
            () = self.watch_and_update(observer) => {}
        }
    }

    /// Records the [`GatewayObjectChange`] that `change` returns for each event of the informer, if
    /// any.
    fn track_changes<V: View>(
        &self,
        informer: &Informer<V>,
        change: impl Fn(&InformerEvent<V>) -> Option<GatewayObjectChange> + Send + Sync + 'static,
    ) {
        let changes = self.changes.clone();
        informer.add_event_handler(move |e| {
            if let Some(change) = change(e) {
                changes.add(change);
            }
        });
    }

    /// Tracks the changes of all objects of a resource.
    fn watch<V: View>(
        &self,
        resource: &'static Resource,
        factory: &SharedInformerFactory,
        change: impl Fn(&InformerEvent<V>) -> Option<GatewayObjectChange> + Send + Sync + 'static,
    ) -> Informer<V> {
        let informer = factory.get(resource, Selection::default(), self.tasks.token());
        self.track_changes(&informer, change);
        informer
    }

    /// While there is nothing to serve, only Ingresses, Gateways and their classes are watched.
    async fn watch_and_update(self, mut observer: impl PlanObserver) {
        let (changes, factory) = (&self.changes, &self.roots);
        let roots = RootInformers {
            node: self.watch_local_node().await,
            gateway_classes: self.watch(gateway_api::gateway_classes(), factory, |_| {
                Some(GatewayObjectChange::GatewayClasses)
            }),
            gateways: self.watch(
                gateway_api::gateways(),
                factory,
                of_parent(ParentKind::Gateway, |g: &GatewayView| &g.spec),
            ),
            classes: self.watch(ingress_class_resource(), factory, |_| {
                Some(GatewayObjectChange::IngressClasses)
            }),
            ingresses: self.watch::<IngressView>(ingresses(), factory, |e| {
                let is_same = is_unchanged(e, |old, new| {
                    old.spec == new.spec && old.metadata.annotations == new.metadata.annotations
                });
                let name = ObjectName::of(&e.object().metadata);
                (!is_same).then_some(GatewayObjectChange::Ingress(name))
            }),
        };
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
            let cluster = self.start_informers(&roots, &watches).await;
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
            GatewayObjectChange::GatewayClasses,
        ] {
            self.track_changes(&node, move |e| {
                e.changes(node::roles).then(|| change.clone())
            });
        }

        node.wait_for_sync().await;
        Some(node)
    }

    /// Starts watching the objects that routes refer to, and waits for the caches to sync.
    async fn start_informers(&self, roots: &RootInformers, tasks: &Tasks) -> CachedObjects {
        let services = self.informers.services(tasks);
        self.track_changes(&services, |e| {
            let is_same = is_unchanged(e, |old, new| {
                old.spec == new.spec && old.metadata.annotations == new.metadata.annotations
            });
            let name = ObjectName::of(&e.object().metadata);
            (!is_same).then_some(GatewayObjectChange::Service(name))
        });
        self.track_changes(&services, |e| of_gateway_service(e.object()));
        self.track_changes(&services, |e| match e {
            InformerEvent::Updated { old, .. } => of_gateway_service(old),
            _ => None,
        });
        let slices = self.informers.endpoint_slices(Selection::default(), tasks);
        self.track_changes(&slices, |e| {
            let is_same = is_unchanged(e, |old, new| {
                (&old.endpoints, &old.ports) == (&new.endpoints, &new.ports)
                    && service_of(old) == service_of(new)
            });
            let service = service_of(e.object()).filter(|_| !is_same);
            service.map(GatewayObjectChange::Endpoints)
        });
        // A slice whose label changes leaves its former Service.
        self.track_changes(&slices, |e| match e {
            InformerEvent::Updated { old, new } if service_of(old) != service_of(new) => {
                service_of(old).map(GatewayObjectChange::Endpoints)
            }
            _ => None,
        });

        let namespaces = self.informers.namespaces(tasks);
        self.track_changes(&namespaces, |e| {
            let is_same = is_unchanged(e, |old, new| old.metadata.labels == new.metadata.labels);
            (!is_same).then(|| GatewayObjectChange::Namespace(e.object().metadata.name.clone()))
        });

        // These informers end when there is nothing to serve.
        let factory = &SharedInformerFactory::new(self.informers.api().clone(), tasks.clone());
        let grants =
            self.watch::<ReferenceGrantView>(gateway_api::reference_grants(), factory, |e| {
                Some(GatewayObjectChange::Grants(
                    e.object().metadata.namespace.clone(),
                ))
            });
        let of_set = of_parent(ParentKind::ListenerSet, |s: &ListenerSetView| &s.spec);
        let listener_sets = self.watch(gateway_api::listener_sets(), factory, of_set);
        let resource = gateway_api::backend_tls_policies();
        let tls_policies = self.watch::<BackendTlsPolicyView>(resource, factory, |e| {
            Some(GatewayObjectChange::TlsPolicy(ObjectName::of(
                &e.object().metadata,
            )))
        });
        tls_policies.add_indexer(TARGET_INDEX, |policy| {
            let targets = policy.spec.target_refs.iter();
            let names = targets.map(|t| ObjectName::new(&policy.metadata.namespace, &t.name));
            names.map(|name| name.to_string()).collect()
        });
        let routes = RouteKind::ALL.map(|kind| {
            let informer =
                self.watch::<RouteView>(gateway_api::route_resource(kind), factory, move |e| {
                    let name = ObjectName::of(&e.object().metadata);
                    Some(GatewayObjectChange::Route((kind, name)))
                });
            (kind, informer)
        });
        tokio::join!(
            services.wait_for_sync(),
            slices.wait_for_sync(),
            namespaces.wait_for_sync(),
            wait_for_sync_with_timeout(&grants),
            wait_for_sync_with_timeout(&listener_sets),
            wait_for_sync_with_timeout(&tls_policies),
            join_all(
                routes
                    .iter()
                    .map(|(_, informer)| wait_for_sync_with_timeout(informer))
            )
        );
        let referenced = |resource, to_change: fn(ObjectName) -> GatewayObjectChange| {
            let api = self.informers.api();
            ReferencedObjects::new((resource, to_change), api, tasks, &self.changes)
        };
        CachedObjects {
            roots: roots.clone(),
            services,
            slices,
            namespaces,
            grants,
            listener_sets,
            routes: routes.into(),
            tls_policies,
            secrets: referenced(known::secrets(), GatewayObjectChange::Secret),
            config_maps: referenced(known::configmaps(), GatewayObjectChange::ConfigMap),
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
            GatewayObjectChange::GatewayClasses,
        ]
        .into();
        let mut checked_at = tokio::time::Instant::now();
        loop {
            pending.extend(changes.take().0);
            let mut is_changed = plan.update(&pending, &objects, self.clock.now());
            let (mut secrets, mut config_maps) = (Vec::new(), Vec::new());
            for (object, is_used) in plan.take_references() {
                match object {
                    GatewayObjectChange::Secret(name) => secrets.push((name, is_used)),
                    GatewayObjectChange::ConfigMap(name) => config_maps.push((name, is_used)),
                    _ => {}
                }
            }
            let mut newly_read = objects.secrets.track_and_read_new(secrets).await;
            newly_read.extend(objects.config_maps.track_and_read_new(config_maps).await);
            if !newly_read.is_empty() {
                is_changed |= plan.update(&newly_read, &objects, self.clock.now());
            }
            let update = PlanUpdate {
                touched: plan.take_touched(),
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

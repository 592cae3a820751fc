//! Serves the PodResources API on a Unix socket, from which monitoring agents read the devices,
//! CPUs and memory of each container, as in
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/#monitoring-device-plugin-resources>.

use std::path::Path;
use std::sync::Arc;

use kontiki_base::Tasks;
use tonic::{Request, Response, Status};

use crate::grpc_server;
use crate::pod::view::{Container, NodePods, Pod};
use crate::resources::cpu_manager::{CpuManager, CpuSet};
use crate::resources::dra::DraManager;
use crate::resources::resource_manager::ResourceManager;
use crate::resources::topology_manager::NumaMask;

crate::generated::generated_module! {
    /// The generated messages and the service.
    pub(crate) mod v1 = "v1";
}

use v1::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};

/// The directory of the socket below the kubelet's root directory.
pub(crate) const DIR: &str = "pod-resources";

/// Starts to serve the API.
pub(crate) fn serve(
    root_dir: &Path,
    pods: NodePods,
    manager: Arc<ResourceManager>,
    dra: Arc<DraManager>,
    tasks: &Tasks,
) {
    let service = PodResourcesListerServer::new(PodResourcesService { pods, manager, dra });
    grpc_server::serve(&root_dir.join(DIR), service, tasks);
}

struct PodResourcesService {
    pods: NodePods,
    manager: Arc<ResourceManager>,
    dra: Arc<DraManager>,
}

fn topology(mask: NumaMask) -> Option<v1::TopologyInfo> {
    let nodes = mask.nodes().map(|n| v1::NumaNode { id: n.into() });
    (!mask.is_empty()).then(|| v1::TopologyInfo {
        nodes: nodes.collect(),
    })
}

fn device(resource: &str, id: &str, nodes: NumaMask) -> v1::ContainerDevices {
    v1::ContainerDevices {
        resource_name: resource.to_owned(),
        device_ids: vec![id.to_owned()],
        topology: topology(nodes),
    }
}

fn memory(bytes: i64, nodes: NumaMask) -> v1::ContainerMemory {
    v1::ContainerMemory {
        memory_type: "memory".to_owned(),
        size: u64::try_from(bytes).unwrap_or(0),
        topology: topology(nodes),
    }
}

fn cpu_ids(cpus: CpuSet) -> Vec<i64> {
    cpus.into_iter().map(i64::from).collect()
}

impl PodResourcesService {
    fn container(&self, pod: &Pod, container: &Container) -> v1::ContainerResources {
        let assignment = self
            .manager
            .container_assignment(&pod.metadata.uid, &container.name);
        let mut devices = Vec::new();
        for (name, assigned) in &assignment.devices {
            let resource = self.manager.device_manager.resource(name);
            let listed = resource.map_or_default(|r| r.devices);
            let nodes = |id: &str| listed.get(id).map_or_default(|d| d.numa_nodes);
            devices.extend(assigned.ids.iter().map(|id| device(name, id, nodes(id))));
        }
        v1::ContainerResources {
            name: container.name.clone(),
            devices,
            cpu_ids: cpu_ids(assignment.cpus),
            memory: Vec::from_iter(assignment.memory.map(|m| memory(m.bytes, m.nodes))),
            dynamic_resources: self.dynamic_resources(pod, container),
        }
    }

    /// Returns the container's DRA devices; empty until its claims are prepared.
    fn dynamic_resources(&self, pod: &Pod, container: &Container) -> Vec<v1::DynamicResource> {
        let claims = self
            .dra
            .container_devices(pod, container)
            .unwrap_or_default()
            .into_iter();
        let all = claims.map(|(claim_name, devices)| {
            let devices = devices.into_iter().map(|d| v1::ClaimResource {
                cdi_devices: d
                    .cdi_devices
                    .into_iter()
                    .map(|name| v1::CdiDevice { name })
                    .collect(),
                driver_name: d.driver,
                pool_name: d.pool,
                device_name: d.device,
                share_id: d.share_id,
            });
            v1::DynamicResource {
                claim_name,
                claim_namespace: pod.metadata.namespace.clone(),
                claim_resources: devices.collect(),
            }
        });
        all.collect()
    }

    /// Returns the resources of a pod's main containers and sidecars.
    fn pod(&self, pod: &Pod) -> v1::PodResources {
        let containers = pod.lasting_containers();
        v1::PodResources {
            name: pod.metadata.name.clone(),
            namespace: pod.metadata.namespace.clone(),
            containers: containers.map(|c| self.container(pod, c)).collect(),
        }
    }
}

#[tonic::async_trait]
impl PodResourcesLister for PodResourcesService {
    async fn list(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::ListPodResourcesResponse>, Status> {
        let pods = self.pods.list();
        let active = pods.iter().filter(|p| !p.is_terminal());
        Ok(Response::new(v1::ListPodResourcesResponse {
            pod_resources: active.map(|p| self.pod(p)).collect(),
        }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::AllocatableResourcesResponse>, Status> {
        let manager = &self.manager;
        let mut devices = Vec::new();
        for (name, resource) in manager.device_manager.resources() {
            devices.extend(
                resource
                    .healthy()
                    .map(|(id, d)| device(&name, id, d.numa_nodes)),
            );
        }
        let cpus = manager.cpu_manager.as_ref().map(CpuManager::allocatable);
        // The bytes of each NUMA node that containers can be bound to; only the static memory
        // policy has any.
        let nodes = manager.bindable_memory.iter().flatten();
        let nodes = nodes.filter(|(_, bytes)| **bytes > 0);
        Ok(Response::new(v1::AllocatableResourcesResponse {
            devices,
            cpu_ids: cpu_ids(cpus.unwrap_or_default()),
            memory: nodes.map(|(n, b)| memory(*b, NumaMask::of([*n]))).collect(),
        }))
    }

    async fn get(
        &self,
        request: Request<v1::GetPodResourcesRequest>,
    ) -> Result<Response<v1::GetPodResourcesResponse>, Status> {
        let r = request.into_inner();
        let (name, namespace) = (&r.pod_name, &r.pod_namespace);
        let mut pods = self.pods.list().into_iter();
        let found = pods.find(|p| p.metadata.name == *name && p.metadata.namespace == *namespace);
        let missing = || Status::unknown(format!("pod {name} in namespace {namespace} not found"));
        let pod = found.ok_or_else(missing)?;
        Ok(Response::new(v1::GetPodResourcesResponse {
            pod_resources: Some(self.pod(&pod)),
        }))
    }
}

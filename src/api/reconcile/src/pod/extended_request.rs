//! [`ExtendedRequest`]: a container's request for an extended resource, for which the scheduler may
//! have to create a ResourceClaim.

use crate::devices::RequestMapping;

use super::resources::{ResourceList, Resources};

/// The request of one container for one extended resource.
#[derive(Clone, Debug)]
pub struct ExtendedRequest {
    /// The name of the container.
    pub container: String,
    /// The position of the container, with init containers first.
    pub container_index: usize,
    /// Whether the container is an init container that exits before the next container starts.
    pub is_regular_init_container: bool,
    /// The name of the resource.
    pub resource: String,
    /// The position of the resource among the container's requests.
    pub resource_index: usize,
    /// The number of devices.
    pub count: i64,
}

impl ExtendedRequest {
    /// Collects the extended requests of a pod's containers. Each container is given by its name,
    /// its requests and whether it is an init container that exits before the next container
    /// starts.
    pub fn from_containers<'a>(
        containers: impl Iterator<Item = (&'a str, &'a ResourceList, bool)>,
    ) -> Vec<ExtendedRequest> {
        let mut extended = Vec::new();
        for (container_index, (name, requests, is_regular_init_container)) in containers.enumerate()
        {
            if !requests.keys().any(|resource| resource.contains('/')) {
                continue;
            }
            let amounts = Resources::from_list(requests).extended;
            for (resource_index, resource) in requests.keys().enumerate() {
                let count = amounts.get(resource).copied().unwrap_or(0);
                if count > 0 && resource.contains('/') {
                    extended.push(ExtendedRequest {
                        container: name.to_owned(),
                        container_index,
                        is_regular_init_container,
                        resource: resource.clone(),
                        resource_index,
                        count,
                    });
                }
            }
        }
        extended
    }

    /// The name of its request in the claim.
    pub fn request_name(&self) -> String {
        let (container, resource) = (self.container_index, self.resource_index);
        format!("container-{container}-request-{resource}")
    }

    /// Maps this request to the one in the claim whose devices it uses.
    pub fn container_mapping_to(&self, provider: &ExtendedRequest) -> RequestMapping {
        RequestMapping {
            container_name: self.container.clone(),
            resource_name: self.resource.clone(),
            request_name: provider.request_name(),
        }
    }
}

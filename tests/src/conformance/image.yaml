# The set for the node image: the specs under `included`, without those under `excluded`. It has to
# fit into two hours on two cores without KVM.
# `specs` is a regular expression for the names of specs; the first entry that matches counts.
included:
  - specs: '^\[sig-network\] (Services|Conntrack|Connectivity Pod Lifecycle|Traffic Distribution|Networking Granular Checks: Services) '
    reason: Services
  - specs: '^\[sig-network\] LoadBalancers '
    reason: load balancers
  - specs: '^\[sig-network\] (Networking Granular Checks: Pods|HostPort|NoSNAT|Networking should allow creating a Pod) '
    reason: the pod network
  - specs: '^\[sig-network\] DNS '
    reason: DNS
  - specs: '^\[sig-network\] Netpol .*(default-deny-all|(SCTP|UDP) should enforce policy based on Ports|on one named port|except clause|updated policy|Ingress, Egress specified together)'
    reason: network policies
  - specs: '^\[sig-node\] (Pod Level Resources|Downward API .*pod level resources|PodRejectionStatus)'
    reason: resources
  - specs: '^\[sig-node\] .*InPlace Resize'
    reason: resizing

excluded:
  - specs: '\[Disruptive\]|\[Provider:|DNS configMap|load balancer cleanup finalizer'
    reason: need SSH to the nodes, a cloud or the DNS pods of upstream's test clusters
  - specs: 'invalid resize|\((limit-ranger|resource-quota|deferred-resizes|scheduler-focused)\)'
    reason: test which resizes are admitted, and not their effect
  - specs: '1 container with .* resizing (only )?(pod-level )?(cpu|mem|cpu & mem in the same direction|(cpu|mem) (requests|limits)|requests & limits in opposite directions|all resources in the same direction)$|1 container with .*(policy|\]) (cpu|mem) restart resizing'
    reason: are variants of the resize of one container. Those with CPU and memory in opposite directions run, with and without a restart
  - specs: 'PLR Pod InPlace Resize .*(resize initContainers|3 containers|PLR guaranteed qos .* resizing cpu)'
    reason: resize the containers of a pod with pod-level resources in further ways

# Their pods have limits of some hundredths of a processor, in which an emulated `exec` takes 20 s. They run last, many at a time.
throttled: 'InPlace Resize|Pod Level Resources'

# Why specs of the set fail. Any other failure fails the run.
failures:
  - specs: 'ExternalTrafficPolicy: Local .* should work for type=LoadBalancer'
    reason: The spec takes any client in the /16 of the nodes for a translated one, and the client is there. The pod saw the client's own address.
  - specs: 'should not have connectivity disruption during rolling update'
    reason: The pods have no readiness probe, and under emulation their server listens only 2 to 7 s after the start. Requests are refused in these seconds.

# The extended set: every spec that is not a conformance spec, without those under `excluded`.
# `specs` is a regular expression for the names of specs; the first entry that matches counts.
excluded:
  - specs: '\[sig-(windows|cloud-provider|testing)|gce-localssd|Driver: (pd|azure|vsphere|cinder)|Multi-AZ|\[Feature:(Windows|Cluster(Size|Scale)|CloudProvider|GKE|GPU|StorageProvider|KubeletCredentialProviders)|load balancer cleanup finalizer'
    reason: need Windows, a cloud or special hardware
  - specs: '\[Feature:OffByDefault\]|\[Alpha\]|\[Feature:(CBOR|StorageVersionAPI|NodeLogQuery|Flexvolumes|volumegroupsnapshot|snapshotmetadata)\]|\[DRA\].* with v1beta[12] API'
    reason: test a feature that is off by default
  - specs: '\[Disruptive\]|\[Feature:([A-Za-z]*(Upgrade|Downgrade|Migration)|BoundServiceAccountTokenVolume|Reboot|HAMaster|KubeDNSAutoscaler|NodeProblemDetector|Kind|Example|RuntimeHandler)\]|SSH should|crictl should|DNS configMap|Flexvolumes should|RuntimeClass with scheduling'
    reason: need SSH to the nodes, or the system pods, runtime handlers and scripts of upstream's test clusters
  - specs: '\[Flaky\]|\[Feature:([A-Za-z]*ResourceUsageTracking|PerformanceDNS|Networking-Performance|ComprehensiveNamespaceDraining|PodGarbageCollector)\]|Logging soak|at scale within performance constraints'
    reason: are marked as flaky, or are load tests
  - specs: '\[Feature:(Networking-(IPv4|IPv6|DNS)|IPv6DualStack|SELinux[A-Za-z]*|DownwardAPIHugePages)\]'
    reason: need the internet, dual stack, SELinux or huge pages
  - specs: 'Driver: (hostPath|hostPathSymlink|emptydir)\] \[Testpattern: [^I]|Driver: local\].*\[Testpattern: [^P]|csi-hostpath\] \[Testpattern: (Inline|Pre-provisioned PV)|In-tree.*(\((ntfs|xfs|ext3|ext4)\)|Snapshot)|\(ntfs\)'
    reason: combine a volume type with a pattern that it does not have, or with another file system

# Why specs of the set fail. Any other failure fails the run.
failures:
  - specs: 'ExternalTrafficPolicy: Local .* should work for type=LoadBalancer'
    reason: The spec takes any client in the /16 of the nodes for a translated one, and the lab has its client there. The pod saw the client's own address.
  - specs: 'PrivilegedPod .* should enable privileged commands'
    reason: The kernel of the run had no `dummy` links.
  - specs: 'should not set default value if no default IngressClass'
    reason: The spec expects a cluster without a default IngressClass, and the built-in gateway has one.
  - specs: '\[Feature:SCTPConnectivity\]'
    reason: The kernel of the run had no SCTP.
  - specs: '(?i)InPlace Resize.*guaranteed.*(cpu|mem) restart'
    reason: The host of the run lacked `CAP_SYS_RESOURCE`, so that containers of Guaranteed pods got no negative `oom_score_adj`.
  - specs: 'provision storage with any volume data source|\[Feature:StatefulSet\]'
    reason: The run lacked the images of the volume populator and of the databases.

# The extended set: every spec that is not a conformance spec, without those under `excluded`.
# `specs` is a regular expression for the names of specs; the first entry that matches counts.
excluded:
  - specs: '\[sig-(windows|cloud-provider|testing)|gce-localssd|Driver: (pd|azure|vsphere|cinder)|Multi-AZ|\[Feature:(Windows|Cluster(Size|Scale)|CloudProvider|GKE|GPU|StorageProvider|KubeletCredentialProviders)'
    reason: need Windows, a cloud or special hardware
  - specs: '\[Feature:OffByDefault\]|\[Alpha\]|\[Feature:(CBOR|StorageVersionAPI|NodeLogQuery|Flexvolumes|volumegroupsnapshot|snapshotmetadata)\]'
    reason: test a feature that is off by default
  - specs: '\[Disruptive\]|\[Feature:([A-Za-z]*(Upgrade|Downgrade|Migration)|Reboot|HAMaster|KubeDNSAutoscaler|NodeProblemDetector|Kind|Example|RuntimeHandler)\]|SSH should|crictl should|DNS configMap|Flexvolumes should|RuntimeClass with scheduling'
    reason: need SSH to the nodes, or the system pods, runtime handlers and scripts of upstream's test clusters
  - specs: '\[Flaky\]|\[Feature:([A-Za-z]*ResourceUsageTracking|PerformanceDNS|Networking-Performance|ComprehensiveNamespaceDraining|PodGarbageCollector)\]|Logging soak|at scale within performance constraints'
    reason: are marked as flaky, or are load tests
  - specs: '\[Feature:(Networking-(IPv4|IPv6|DNS)|IPv6DualStack|SELinux[A-Za-z]*|DownwardAPIHugePages)\]'
    reason: need the internet, dual stack, SELinux or huge pages
  - specs: 'Driver: (hostPath|hostPathSymlink|emptydir)\] \[Testpattern: [^I]|Driver: local\].*\[Testpattern: [^P]|csi-hostpath\] \[Testpattern: (Inline|Pre-provisioned PV)|In-tree.*(\((ntfs|xfs|ext3|ext4)\)|Snapshot)|\(ntfs\)'
    reason: combine a volume type with a pattern that it does not have, or with another file system

# Why specs of the set fail. Any other failure fails the run.
failures:
  - specs: 'kubectl kuberc commands'
    reason: The kubectl of the run was older than the command `kuberc`, which does not contact the cluster.
  - specs: 'PrivilegedPod .* should enable privileged commands'
    reason: The kernel of the run had no `dummy` links.

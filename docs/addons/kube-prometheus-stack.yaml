# Values of the chart kube-prometheus-stack for Kontiki.

# The scheduler and the controllers are in the process of the API server, the service proxy and the
# DNS in that of the kubelet. They need no targets of their own; their rules and dashboards remain.
kubeScheduler:
  jobNameOverride: apiserver
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeControllerManager:
  jobNameOverride: apiserver
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeProxy:
  jobNameOverride: kubelet
  service: {enabled: false}
  serviceMonitor: {enabled: false}
coreDns:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeEtcd:
  enabled: false

# The chart's defaults, and Kontiki's directories of pods: their mounts are no disks of the node.
prometheus-node-exporter:
  extraArgs:
  - --collector.filesystem.mount-points-exclude=^/(dev|proc|sys|(run|var/lib)/(kontiki/)?(containerd|docker|kubelet)/.+)($|/)
  - --collector.filesystem.fs-types-exclude=^(autofs|binfmt_misc|bpf|cgroup2?|configfs|debugfs|devpts|devtmpfs|erofs|fusectl|hugetlbfs|iso9660|mqueue|nsfs|overlay|proc|procfs|pstore|rpc_pipefs|securityfs|selinuxfs|squashfs|sysfs|tracefs)$

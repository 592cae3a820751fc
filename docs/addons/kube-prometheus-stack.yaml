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

# Alerts about the store, in place of those about etcd, and about parts that fail while their
# process runs.
additionalPrometheusRulesMap:
  kontiki:
    groups:
    - name: kontiki
      rules:
      - alert: KontikiStoreHasNoLeader
        expr: kontiki_store_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The master {{ $labels.instance }} knows no leader."}
      - alert: KontikiMasterUnhealthy
        expr: min by (member) (kontiki_store_member_healthy) == 0
        for: 3m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.member }} is unhealthy; `kontiki status` says why."}
      - alert: KontikiLeaderChangesOften
        expr: max(increase(kontiki_store_leader_changes_total[1h])) > 3
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The leader has changed more than three times in an hour."}
      - alert: KontikiStoreDiskSlow
        expr: histogram_quantile(0.99, rate(kontiki_store_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The disk of the master {{ $labels.instance }} is slow."}
      - alert: KontikiStoreAlmostFull
        expr: max(kontiki_store_size_bytes / kontiki_store_quota_bytes) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The store has {{ $value | humanizePercentage }} of its quota."}
      - alert: KontikiStoreFull
        expr: max(kontiki_store_is_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The store refuses new objects."}
      - alert: KontikiStoresDiffer
        expr: increase(kontiki_store_hash_mismatches_total[1h]) > 0
        labels: {severity: critical}
        annotations: {summary: "The store of {{ $labels.instance }} has differed from another."}
      - alert: KontikiControllersNotRunning
        expr: max by (name) (leader_election_master_status{job="apiserver"}) == 0
        for: 3m
        labels: {severity: critical}
        annotations: {summary: "No master runs {{ $labels.name }}."}
      - alert: KontikiServiceProxyFails
        expr: increase(kubeproxy_sync_proxy_rules_failures_total[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations: {summary: "The node {{ $labels.node }} cannot program Services."}
      - alert: KontikiDNSFails
        expr: |
          sum by (node) (rate(coredns_dns_responses_total{rcode="SERVFAIL"}[5m]))
            / sum by (node) (rate(coredns_dns_responses_total[5m])) > 0.03
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The DNS of the node {{ $labels.node }} answers with SERVFAIL."}
      - alert: KontikiPanicked
        expr: increase(kontiki_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "A task of {{ $labels.instance }} has panicked; see its log."}

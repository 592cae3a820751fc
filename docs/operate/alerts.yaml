# Alerts for what only Kontiki has. alerts.md has a section for each.
groups:
- name: kontiki
  rules:
  - alert: KontikiMasterUnhealthy
    expr: min by (member) (kontiki_store_member_healthy) == 0
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "The master {{ $labels.member }} does not answer, or has a problem."}
  - alert: KontikiMastersAbsent
    expr: absent(kontiki_store_has_leader)
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "No master can be scraped."}
  - alert: KontikiStoreHasNoLeader
    expr: kontiki_store_has_leader == 0
    for: 1m
    labels: {severity: critical}
    annotations: {summary: "The master {{ $labels.instance }} knows no leader."}
  - alert: KontikiLeaderChangesOften
    expr: max(increase(kontiki_store_leader_changes_total[1h])) > 5
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "The leader has changed more than five times in an hour."}
  - alert: KontikiStoreDiskSlow
    expr: histogram_quantile(0.99, rate(kontiki_store_fsync_duration_seconds_bucket[5m])) > 0.5
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "The disk of the master {{ $labels.instance }} is slow."}
  - alert: KontikiStoreAlmostFull
    expr: max(kontiki_store_size_bytes / kontiki_store_quota_bytes) > 0.8
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "The store has more than 80 % of its quota."}
  - alert: KontikiMasterMemoryAlmostFull
    expr: max(kontiki_store_memory_bytes / kontiki_store_memory_quota_bytes) > 0.8
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "The objects take more than 80 % of the memory that the smallest master has for them."}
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
  - alert: KontikiMachineNotReady
    expr: min by (machine) (kontiki_machine_ready) == 0
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "The machine {{ $labels.machine }} does not work."}
  - alert: KontikiChecksFail
    expr: min by (reason) (kontiki_cluster_condition{type="Healthy", reason=~"ChecksFailed|NotRefreshed"}) == 0
    for: 5m
    labels: {severity: critical}
    annotations: {summary: "A node fails its health checks, or they do not run: {{ $labels.reason }}."}
  - alert: KontikiRolloutStuck
    expr: min by (reason) (kontiki_cluster_condition{type="UpToDate", reason=~"Blocked|RolledBack|MachinesBehind"}) == 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The cluster does not run what its ClusterConfig says: {{ $labels.reason }}."}
  - alert: KontikiBackupFails
    expr: min by (reason) (kontiki_cluster_condition{type="BackedUp", reason=~"Failing|Outdated"}) == 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The cluster has no recent snapshot that is proven: {{ $labels.reason }}."}
  - alert: KontikiNotBackedUp
    expr: min by (reason) (kontiki_cluster_condition{type="BackedUp", reason=~"LocalOnly|RecoveryFileNotSaved"}) == 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The loss of one machine could not be undone: {{ $labels.reason }}."}
  - alert: KontikiVolumeNotBackedUp
    expr: min by (claim) (kontiki_volume_backed_up) == 0
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The volume of {{ $labels.claim }} has no recent backup outside of its node."}
  - alert: KontikiStandbyLags
    expr: time() - max by (claim) (kontiki_volume_standby_timestamp_seconds) > 2 * max by (claim) (kontiki_volume_standby_interval_seconds) + 120
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "The standby of {{ $labels.claim }} is missing or far behind."}
  - alert: KontikiVolumeLost
    expr: min(kontiki_cluster_condition{type="VolumesIntact"}) == 0
    for: 5m
    labels: {severity: critical}
    annotations: {summary: "A local volume has lost its data or its node."}
  - alert: KontikiCertificateExpires
    expr: min by (certificate, machine) (kontiki_certificate_expiration_timestamp_seconds) - time() < 7 * 86400
    for: 15m
    labels: {severity: warning}
    annotations: {summary: "A certificate expires within a week."}
  - alert: KontikiAddonFails
    expr: min(kontiki_cluster_condition{type="AddonsApplied", reason!="SkippedFile"}) == 0
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "An Addon or a file in the directory addons is not applied."}
  - alert: KontikiStaticPodInvalid
    expr: kubelet_node_config_error == 1
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "A manifest of a static pod on {{ $labels.instance }} is not valid."}
  - alert: KontikiServiceProxyFails
    expr: increase(kubeproxy_sync_proxy_rules_failures_total[5m]) > 0
    for: 10m
    labels: {severity: critical}
    annotations: {summary: "The node {{ $labels.instance }} cannot program Services."}
  - alert: KontikiDNSFails
    expr: sum by (instance) (rate(coredns_dns_responses_total{rcode="SERVFAIL"}[5m])) / sum by (instance) (rate(coredns_dns_responses_total[5m])) > 0.03
    for: 10m
    labels: {severity: warning}
    annotations: {summary: "The DNS of the node {{ $labels.instance }} answers with SERVFAIL."}
  - alert: KontikiPanicked
    expr: increase(kontiki_panics_total[1h]) > 0
    labels: {severity: warning}
    annotations: {summary: "A task of {{ $labels.instance }} has panicked."}

# For each alert, series with one value a minute that make it fire.
KontikiMasterUnhealthy:
  'kontiki_store_member_healthy{member="m"}': '0x30'
KontikiMastersAbsent:
  up: '0x30'
KontikiStoreHasNoLeader:
  'kontiki_store_has_leader': '0x30'
KontikiLeaderChangesOften:
  'kontiki_store_leader_changes_total': '0+1x30'
KontikiStoreDiskSlow:
  'kontiki_store_fsync_duration_seconds_bucket{le="0.5"}': '0x30'
  'kontiki_store_fsync_duration_seconds_bucket{le="1"}': '0+9x30'
  'kontiki_store_fsync_duration_seconds_bucket{le="+Inf"}': '0+9x30'
KontikiStoreAlmostFull:
  'kontiki_store_size_bytes': '9x30'
  'kontiki_store_quota_bytes': '10x30'
KontikiMasterMemoryAlmostFull:
  'kontiki_store_memory_bytes': '9x30'
  'kontiki_store_memory_quota_bytes': '10x30'
KontikiStoreFull:
  'kontiki_store_is_full': '1x30'
KontikiStoresDiffer:
  'kontiki_store_hash_mismatches_total': '0 1x30'
KontikiControllersNotRunning:
  'leader_election_master_status{job="apiserver",name="n"}': '0x30'
KontikiMachineNotReady:
  'kontiki_machine_ready{machine="m"}': '0x30'
KontikiChecksFail:
  'kontiki_cluster_condition{type="Healthy",reason="ChecksFailed"}': '0x30'
KontikiRolloutStuck:
  'kontiki_cluster_condition{type="UpToDate",reason="Blocked"}': '0x30'
KontikiBackupFails:
  'kontiki_cluster_condition{type="BackedUp",reason="Failing"}': '0x30'
KontikiNotBackedUp:
  'kontiki_cluster_condition{type="BackedUp",reason="LocalOnly"}': '0x30'
KontikiVolumeNotBackedUp:
  'kontiki_volume_backed_up{claim="shop/db"}': '0x30'
KontikiStandbyLags:
  'kontiki_volume_standby_timestamp_seconds{claim="shop/db"}': '60x30'
  'kontiki_volume_standby_interval_seconds{claim="shop/db"}': '60x30'
KontikiVolumeLost:
  'kontiki_cluster_condition{type="VolumesIntact",reason="DataLost"}': '0x30'
KontikiCertificateExpires:
  'kontiki_certificate_expiration_timestamp_seconds{certificate="ca"}': '9000x30'
KontikiAddonFails:
  'kontiki_cluster_condition{type="AddonsApplied",reason="Failed"}': '0x30'
KontikiStaticPodInvalid:
  'kubelet_node_config_error': '1x30'
KontikiServiceProxyFails:
  'kubeproxy_sync_proxy_rules_failures_total': '0+1x30'
KontikiDNSFails:
  'coredns_dns_responses_total{rcode="SERVFAIL"}': '0+9x30'
KontikiPanicked:
  'kontiki_panics_total': '0 1x30'

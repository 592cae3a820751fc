# The pools of generated values. The first two values of a pool are drawn more often.
# Times stay outside the years 2025 to 2099, which the comparison takes for the present.

# Values that fields often have, by a regular expression for the end of `Type.field`. The first match counts.
fields:
  - ['fieldPath', [metadata.name, metadata.namespace, "metadata.labels['a']", "metadata.annotations['A/b']", metadata.labels, metadata.uid, spec.nodeName, spec.host, status.podIPs, status.hostIP]]
  - ['ResourceFieldSelector.resource', [limits.cpu, requests.memory, limits.ephemeral-storage, requests.hugepages-2Mi, limits.a]]
  - ['resourceName|(ResourceMetric\w+|ResourceStatus)\.name', [cpu, memory, example.com/a, "claim:a", "claim:a/b", deviceclass.resource.kubernetes.io/a]]
  - ['Sysctl.name', [net.ipv4.ip_forward, kernel.shm_rmid_forced, kernel/msgmax, fs.mqueue.a, vm.swappiness]]
  - ['PodOS.name', [linux, windows]]
  - ['Webhook.name', [a.example.com, b.example.com, example.com]]
  - ['Condition.type|conditionType', [Ready, Complete, Failed, FailureTarget, SuccessCriteriaMet, Suspended, Approved, Denied, DisruptionTarget, example.com/a]]
  - ['(Condition|Pattern)\.status', ["True", "False", Unknown]]
  - ['LimitRangeItem.type', [Container, Pod, PersistentVolumeClaim, example.com/a]]
  - ['Secret.type', [Opaque, kubernetes.io/tls, kubernetes.io/basic-auth, kubernetes.io/ssh-auth, kubernetes.io/dockercfg, kubernetes.io/dockerconfigjson, kubernetes.io/service-account-token]]
  - ['Event.type', [Normal, Warning]]
  - ['(JSONSchemaProps|ColumnDefinition)\.type', [string, object, integer, array, boolean, number, date]]
  - ['Metric(Spec|Status).type', [Resource, Pods, Object, External, ContainerResource]]
  - ['MetricTarget.type', [Utilization, AverageValue, Value]]
  - ['HPAScalingPolicy.type', [Pods, Percent]]
  - ['(Label|Field)SelectorRequirement.operator|ExitCodes.operator', [In, NotIn, Exists, DoesNotExist]]
  - ['Container(Common)?.restartPolicy', [Always, Never, OnFailure]]
  - ['ContainerRestartRule.action', [Restart, RestartAllContainers]]
  - ['format', [date-time, int32, byte, uuid, ipv4, duration, a]]
  - ['list-type', [atomic, set, map]]
  - ['map-type', [atomic, granular]]
  - ['jsonPath|ReplicasPath|SelectorPath', [.a, .spec.a, .status.a, ".a[0]"]]
  - ['messageExpression|valueExpression', ["'a'", "string(1)", "1"]]
  - ['CELDeviceSelector.expression', ["true", "device.driver == 'a'", "device.a", "1"]]
  - ['expression|\.rule', ["true", "object.a == 1", "self == oldSelf", "self.size() > 1", "has(self.a)", "params.a", "variables.a", "Object{}", "[JSONPatch{op: 'remove', path: '/a'}]", "1", "1 +"]]
  - ['clusterIPs?', [10.96.0.50, None, 10.96.0.51, 10.1.2.3, "fd00::1"]]
  - ['IPs?|nameservers|addresses|\.address', [10.1.2.3, 10.1.2.4, "fd00::1", 127.0.0.1, 169.254.0.1, 10.1.2.3/24]]
  - ['CIDRs?|except|SourceRanges', [10.1.0.0/16, 10.1.2.0/24, "fd00::/64", 10.1.2.3/16, 0.0.0.0/0]]
  - ['\.url', ["https://example.com", "https://example.com:8443/a", "http://example.com", "https://a@example.com", "https://example.com?a#b"]]
  - ['(KeyToPath|File|Projection|FileKeySelector)\.path|subPath(Expr)?|directory|localhostProfile', [a, b, a/b, ..a, a/../b]]
  - ['path|Dir|nonResourceURLs', [/a, /b, /, /a/b, /a/*, "*", /a/../b]]
  - ['hosts?|externalName|searches', [example.com, a.example.com, "*.example.com", example.com., a_b.example.com, .]]
  - ['apiVersion', [v1, apps/v1, example.com/v1, a/b/c]]
  - ['(api|Review|stored)Versions', [v1, v1beta1, "*"]]
  - ['\.version', [v1, 1.0.0, 1.0.0-a+b, v1beta1]]
  - ['apiGroups?|\.group', ["", rbac.authorization.k8s.io, apps, example.com, snapshot.storage.k8s.io, "*"]]
  - ['kind', [PersistentVolumeClaim, User, Group, ServiceAccount, Role, ClusterRole, Node, Pod, Event, Deployment, Shared]]
  - ['resources', [pods, a, pods/status, "*", "*/*", "pods/*", "*/status"]]
  - ['verbs?', [get, list, create, "*"]]
  - ['finalizers', [example.com/a, example.com/b, orphan, foregroundDeletion, kubernetes, a]]
  - ['namespaces?', [apidiff, a, default, "*"]]
  - ['signerName|controller|managedBy|provisioner|conditions', [example.com/a, example.com/b, kubernetes.io/kube-apiserver-client, kubernetes.io/legacy-unknown, kubernetes.io/job-controller]]
  - ['key|keys|matchAttribute|distinctAttribute', [a, b, example.com/a, kubernetes.io/hostname, metadata.name, beta.kubernetes.io/os]]
  - ['schedule', ["* * * * *", "@hourly", "*/5 1-3 ? JAN mon", "TZ=UTC * * * * *", "@every 1h", "60 * * * *", "* * * *"]]
  - ['timeZone', [UTC, Europe/Berlin, Local, utc]]
  - ['Indexes', ["0", "0-1", "0,2", "1,0", "0-9"]]
  - ['iqn|initiatorName', ["iqn.2001-04.com.example:a", eui.0123456789abcdef, naa.a]]
  - ['uid|shareID|Pods.(failed|succeeded)', [a, b, 11111111-2222-3333-4444-555555555555]]
  - ['image|reference', [a, "example.com/a:1", "a:latest", "a@sha256:0", " a"]]
  - ['\.(add|drop)', [NET_ADMIN, ALL, CAP_SYS_ADMIN]]
  - ['runAsUserName', [a, 'a\b', 'a\b\c']]
  - ['medium', [Memory, HugePages, HugePages-2Mi]]
  - ['trafficDistribution', [PreferSameZone, PreferSameNode, PreferClose]]
  - ['nodePort', [30001, 30002, 80]]
  - ['port|number', [80, 443, 8080]]
  - ['mode', [420, 256, 511, 512]]
  - ['expirationSeconds', [3600, 600, 599]]
  - ['Seconds', [1, 30, 10, 600, 0]]

# The keys of maps.
keys:
  - - annotations
    - [a, example.com/a, kubernetes.io/config.mirror, kubernetes.io/service-account.name, kubernetes.io/ingress.class, kubernetes.io/enforce-mountable-secrets,
       controller.kubernetes.io/pod-deletion-cost, scheduler.alpha.kubernetes.io/tolerations, scheduler.alpha.kubernetes.io/taints, scheduler.alpha.kubernetes.io/critical-pod,
       scheduler.alpha.kubernetes.io/preferAvoidPods, seccomp.security.alpha.kubernetes.io/pod, container.seccomp.security.alpha.kubernetes.io/a,
       container.apparmor.security.beta.kubernetes.io/a, service.beta.kubernetes.io/load-balancer-source-ranges, service.kubernetes.io/topology-mode,
       service.kubernetes.io/topology-aware-hints, volume.beta.kubernetes.io/storage-class, volume.beta.kubernetes.io/mount-options, deprecated.daemonset.template.generation]
  - ['labels|selector', [a, b, example.com/a, kubernetes.io/os, beta.kubernetes.io/arch, kubernetes.io/metadata.name, job-name]]
  - ['hard|used', [pods, cpu, requests.memory, limits.cpu, count/pods, services, requests.storage, requests.example.com/a, hugepages-2Mi, a]]
  - ['(VolumeResourceRequirements|PersistentVolume\w+)\.\w+', [storage, storage, cpu, example.com/a]]
  - ['core.v1.\w+\.(limits|requests|overhead|capacity|allocatable|allocatedResources|max|min|default|defaultRequest|maxLimitRequestRatio)|podFixed', [cpu, memory, ephemeral-storage, hugepages-2Mi, example.com/a, storage, pods]]
  - ['data', [a, b, a.b, ..a, tls.crt, username, ssh-privatekey, .dockercfg, .dockerconfigjson]]
  - ['properties', [a, b, metadata, spec, status, kind]]

# By type.
plausible:
  String: [a, b, c, a-b, a.b, "1"]
  Int32: &integers [1, 2, 0, 3, 10, 100]
  Int64: *integers
  Number: [1, 0, 1.5, -1]
  Boolean: [true, false]
  Bytes:
    - YQ==
    - e30=
    - LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJMakNCNGFBREFnRUNBaFEzL3ZFSlBnQW5HUHZoMkRoYU1rV2NQTHFJK2pBRkJnTXJaWEF3RERFS01BZ0cKQTFVRUF3d0JZVEFnRncweU5qRXlNamt4T0RRd05EUmFHQTh5TVRJMk1USXdOVEU0TkRBME5Gb3dEREVLTUFnRwpBMVVFQXd3QllUQXFNQVVHQXl0bGNBTWhBSVc2aXFrcDIvTFNqUmtKOUV4UkQxc01Tb1Y1a3V0ai84QnBLQ1hGCm9keUZvMU13VVRBZEJnTlZIUTRFRmdRVVFicFNoNDE2cnlhUmtRVEdqYmJsQnovSUJyRXdId1lEVlIwakJCZ3cKRm9BVVFicFNoNDE2cnlhUmtRVEdqYmJsQnovSUJyRXdEd1lEVlIwVEFRSC9CQVV3QXdFQi96QUZCZ01yWlhBRApRUUNFT25vaEZGWWJLbXJ3SUQ1WFl2RDEydGZRSUJRV3p6ejhDTFpmcHBsQWJyWGRscVErSWc1YkRCSnlGRC9kCm9aZVJmcFRJeHpHZlRMcW8rSzl4RUMwRQotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCg==
  Time: ["2020-01-02T03:04:05Z", "2021-01-02T03:04:05Z", "2100-01-02T03:04:05+01:00"]
  MicroTime: ["2020-01-02T03:04:05.000006Z", "2021-01-02T03:04:05.000000Z"]
  Quantity: ["1", 1Gi, "2", 100m, 2Mi, 2Gi]
  IntOrString: [1, 80, 0, 25%, http]
  RawObject: [{a: a}, {}, {apiVersion: v1, kind: A}]
  Any: [a, 1, {a: a}, [a], true, {}]

hostile:
  String: [A, a_b, -a, a-, a b, " a", a/b, a/b/c, /, ., .., ../a, /a/.., a., "a:b", a=b, "*", "%", "0", "-1", 1a, é, "a\nb", "{}", "[]", runtime/default, localhost/a, unconfined,
           system-a, kubernetes.io/a, requests.a/b, 1.2.3.4, 01.2.3.4, 0.0.0.0, 224.0.0.1, "::ffff:1.2.3.4", "FD00:0::1", 1.2.3.4/33, 01.2.3.0/24]
  Int32: [-1, 0, 31, 101, 256, 1801, 3601, 65535, 65536, 86401, 100001, 1000000001, 2147483647, -2147483648]
  Int64: [-1, 0, 2147483647, 2147483648, 4294967297, 9223372036854775807]
  Bytes: ["", a]
  Time: ["0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z", "2020-01-02"]
  Quantity: ["-1", "0", 1m, 1500m, 1n, "0.0001", "1e3", 1.5Gi, 3Mi, 8Ei, 1K, 1, "1Gi "]
  IntOrString: [-1, 0, 65536, 0%, 100%, 101%, -1%, "1", "", A, a--b, aaaaaaaaaaaaaaaa]
  RawObject: [a, [], 1]

# The cases of `make bench ONLY=changes`. Each has:
#   object  what is created, updated and deleted, and the others beside it; its default name is o$N
#   patch   the update, as a merge patch; by default it adds a label
#   once    objects that are created first
#   each    objects that are created first for each number
#   count   N, if it is not 100
# $N is the number of an object. $PORT and $HOST, the last two bytes of an address, follow from it.
# $IMAGE is on every node. $CERTIFICATE, $KEY, $CA and $REQUEST are generated.
parts:
- &labels {app: o$N}
- &selector {matchLabels: *labels}
- &fake {kontiki.dev/fake-node: 'true'}
- &containers [{name: c, image: $IMAGE}]
- &template {metadata: {labels: *labels}, spec: {containers: *containers, nodeSelector: *fake}}
- &ending {spec: {restartPolicy: Never, nodeSelector: *fake, containers: [{name: c, image: $IMAGE, command: [exit, '0']}]}}
- &workload {replicas: 1, selector: *selector, template: *template}
- &rollout {spec: {template: {metadata: {annotations: {changed: 'yes'}}}}}
- &pod {apiVersion: v1, kind: Pod, metadata: {labels: *labels}, spec: {containers: *containers, nodeSelector: *fake}}
- &local {containers: *containers, nodeName: worker-1, terminationGracePeriodSeconds: 0}
- &web {apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: *local}
- &service {apiVersion: v1, kind: Service, spec: {selector: *labels, ports: [{port: 80}]}}
- &bare {apiVersion: v1, kind: Service, spec: {ports: [{port: 80}]}}
- &new_port {spec: {ports: [{port: 81}]}}
- &namespace {apiVersion: v1, kind: Namespace}
- &storage {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
- &claim {apiVersion: v1, kind: PersistentVolumeClaim, spec: {<<: *storage, storageClassName: manual}}
- &volume {apiVersion: v1, kind: PersistentVolume, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, storageClassName: manual, csi: {driver: example.com, volumeHandle: v$N}}}
- &devices {devices: {requests: [{name: r, exactly: {deviceClassName: gpu}}]}}
- &rules [{apiGroups: [''], resources: [pods], verbs: [get], resourceNames: [o$N]}]
- &subjects [{kind: User, name: u$N}]
- &view {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
- &unused [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [things$N]}]
- &webhooks [{name: w.example.com, rules: *unused, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: none}}}]
- &policy {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, spec: {matchConstraints: {resourceRules: *unused}, validations: [{expression: object.spec.size < $N}]}}
- &mutating {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicy, spec: {reinvocationPolicy: Never, matchConstraints: {resourceRules: *unused}, mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "add", path: "/size", value: $N}]'}}]}}
- &definition
  apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: things.g$N.example.com}
  spec:
    group: g$N.example.com
    scope: Namespaced
    names: {kind: Thing, plural: things}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
- &paths {paths: [{path: /, pathType: Prefix, backend: {service: {name: o$N, port: {number: 80}}}}]}
- &ingress {apiVersion: networking.k8s.io/v1, kind: Ingress, spec: {rules: [{host: o$N.example.com, http: *paths}], tls: [{hosts: [o$N.example.com], secretName: o$N}]}}
- &certificate {apiVersion: v1, kind: Secret, type: kubernetes.io/tls, stringData: {tls.crt: $CERTIFICATE, tls.key: $KEY}}
- &gateway
  apiVersion: gateway.networking.k8s.io/v1
  kind: Gateway
  metadata: {name: web}
  spec:
    gatewayClassName: kontiki
    allowedListeners: {namespaces: {from: Same}}
    listeners: [{name: http, port: 80, protocol: HTTP}, {name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}}]
- &backends [{backendRefs: [{name: o$N, port: 80}]}]
- &route {parentRefs: [{name: web}], hostnames: [o$N.example.com], rules: *backends}
- &http_route {apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, spec: *route}
- &new_hostname {spec: {hostnames: [new$N.example.com]}}
- &new_listener {spec: {listeners: [{name: http, port: 80, protocol: HTTP, hostname: new$N.example.com}]}}

cases:
  # Workloads
  pod: {object: *pod}
  pod-of-one-service:
    once: [{apiVersion: v1, kind: Service, spec: {selector: {app: web}, ports: [{port: 80}]}}]
    object: {<<: *pod, metadata: {labels: {app: web}}}
  pod-of-own-service: {each: [*service], object: *pod}
  pod-on-the-worker: {count: 9, object: {apiVersion: v1, kind: Pod, spec: *local}}
  deployment: {object: {apiVersion: apps/v1, kind: Deployment, spec: *workload}, patch: *rollout}
  replicaset: {object: {apiVersion: apps/v1, kind: ReplicaSet, spec: *workload}, patch: {spec: {replicas: 2}}}
  replicationcontroller: {object: {apiVersion: v1, kind: ReplicationController, spec: {template: *template}}, patch: {spec: {replicas: 2}}}
  statefulset: {object: {apiVersion: apps/v1, kind: StatefulSet, spec: *workload}, patch: *rollout}
  daemonset:
    object: {apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, template: {metadata: {labels: *labels}, spec: {containers: *containers, nodeSelector: {none: x}}}}}
    patch: *rollout
  controllerrevision: {object: {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {a: b}}}
  job: {object: {apiVersion: batch/v1, kind: Job, spec: {ttlSecondsAfterFinished: 3600, template: *ending}}}
  cronjob:
    object: {apiVersion: batch/v1, kind: CronJob, spec: {schedule: 0 0 29 2 *, jobTemplate: {spec: {template: *ending}}}}
    patch: {spec: {schedule: 1 0 29 2 *}}
  horizontalpodautoscaler:
    each: [{apiVersion: apps/v1, kind: Deployment, spec: {<<: *workload, replicas: 0}}]
    object: {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: o$N}}}
    patch: {spec: {maxReplicas: 3}}
  poddisruptionbudget:
    each: [{apiVersion: apps/v1, kind: ReplicaSet, spec: *workload}]
    object: {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: *selector, maxUnavailable: 1}}
    patch: {spec: {maxUnavailable: 0}}

  # Network
  service: {each: [*pod], object: *service, patch: *new_port}
  service-nodeport: {each: [*pod], object: {apiVersion: v1, kind: Service, spec: {type: NodePort, selector: *labels, ports: [{port: 80}]}}, patch: *new_port}
  service-loadbalancer: {each: [*pod], object: {apiVersion: v1, kind: Service, spec: {type: LoadBalancer, selector: *labels, ports: [{port: 80}]}}, patch: *new_port}
  endpoints:
    each: [*bare]
    object: {apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 10.9.$HOST}], ports: [{port: 80}]}]}
    patch: {subsets: [{addresses: [{ip: 10.8.$HOST}], ports: [{port: 80}]}]}
  endpointslice:
    each: [*bare]
    object: {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {labels: {kubernetes.io/service-name: o$N}}, addressType: IPv4, endpoints: [{addresses: [10.9.$HOST]}], ports: [{port: 80}]}
    patch: {endpoints: [{addresses: [10.8.$HOST]}]}
  ipaddress: {object: {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 10.9.$HOST}, spec: {parentRef: {group: example.com, resource: things, name: o$N}}}}
  servicecidr: {count: 10, object: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [10.112.$N.0/24]}}}
  networkpolicy:
    once: [*web]
    object: {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: *selector}], ports: [{port: $PORT}]}]}}
    patch: {spec: {ingress: [{from: [{ipBlock: {cidr: 10.9.$HOST/32}}], ports: [{port: $PORT}]}]}}
  networkpolicy-of-own-pod:
    once: [*web]
    each: [*pod]
    object: {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: *selector, ingress: [{from: [{podSelector: {}}]}]}}
    patch: {spec: {ingress: []}}
  pod-of-own-networkpolicy:
    once: [*web]
    each: [{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: *selector}]}]}}]
    object: *pod
  ingress:
    each: [*service, *certificate]
    object: *ingress
    patch: {spec: {rules: [{host: new$N.example.com, http: *paths}]}}
  secret-of-own-ingress: {each: [*service, *ingress], object: *certificate, patch: {stringData: {ca.crt: $CA}}}
  pod-of-own-ingress: {each: [*service, *certificate, *ingress], object: *pod}
  ingressclass: {object: {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/other}}}
  # A namespace has at most 256 listeners.
  gateway:
    count: 25
    object: {apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, spec: {gatewayClassName: kontiki, listeners: [{name: http, port: 80, protocol: HTTP, hostname: o$N.example.com}]}}
    patch: *new_listener
  listenerset:
    count: 25
    once: [*gateway]
    object: {apiVersion: gateway.networking.k8s.io/v1, kind: ListenerSet, spec: {parentRef: {name: web}, listeners: [{name: http, port: 80, protocol: HTTP, hostname: o$N.example.com}]}}
    patch: *new_listener
  httproute: {once: [*gateway], each: [*service], object: *http_route, patch: *new_hostname}
  grpcroute: {once: [*gateway], each: [*service], object: {<<: *http_route, kind: GRPCRoute}, patch: *new_hostname}
  tlsroute: {once: [*gateway], each: [*service], object: {<<: *http_route, kind: TLSRoute}, patch: *new_hostname}
  referencegrant:
    once: [*gateway]
    each: [*service, *http_route]
    object: {apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: n$N}], to: [{group: '', kind: Service}]}}
  backendtlspolicy:
    once: [*gateway]
    each: [*service, *http_route]
    object: {apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, spec: {targetRefs: [{group: '', kind: Service, name: o$N}], validation: {hostname: o$N.example.com, wellKnownCACertificates: System}}}
    patch: {spec: {validation: {hostname: new$N.example.com}}}

  # Storage and devices
  persistentvolumeclaim: {each: [*volume], object: *claim}
  persistentvolumeclaim-pending: {object: {apiVersion: v1, kind: PersistentVolumeClaim, spec: *storage}}
  persistentvolume: {object: *volume}
  volumeattachment:
    each: [*volume]
    object: {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: example.com, nodeName: n$N, source: {persistentVolumeName: o$N}}}
  # The status of a Node lists its volumes. Clouds attach fewer than 256 to one.
  volumeattachment-of-one-node:
    count: 25
    each: [*volume]
    object: {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: example.com, nodeName: elsewhere, source: {persistentVolumeName: o$N}}}
  volumesnapshot:
    each: [*claim]
    object: {apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, spec: {source: {persistentVolumeClaimName: o$N}}}
  storageclass: {object: {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: example.com}}
  volumeattributesclass: {object: {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: example.com, parameters: {a: b}}}
  csidriver: {object: {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}}
  csinode: {object: {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: example.com, nodeID: o$N}]}}}
  csistoragecapacity: {object: {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: o$N, capacity: 1Gi}, patch: {capacity: 2Gi}}
  deviceclass: {object: {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {selectors: [{cel: {expression: device.driver == "d$N.example.com"}}]}}}
  resourceclaim: {object: {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, spec: *devices}}
  resourceclaimtemplate: {object: {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *devices}}}
  resourceslice:
    object: {apiVersion: resource.k8s.io/v1, kind: ResourceSlice, spec: {driver: example.com, allNodes: true, pool: {name: o$N, generation: 1, resourceSliceCount: 1}, devices: [{name: a}]}}
    patch: {spec: {devices: [{name: b}]}}
  devicetaintrule: {object: {apiVersion: resource.k8s.io/v1, kind: DeviceTaintRule, spec: {deviceSelector: {pool: o$N}, taint: {key: broken, effect: NoExecute}}}}

  # Namespaces, nodes and access
  namespace: {object: *namespace}
  node: {count: 15, object: {apiVersion: v1, kind: Node, status: {addresses: [{type: InternalIP, address: 10.9.$HOST}]}}}
  lease: {object: {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {namespace: kube-node-lease}}, patch: {spec: {holderIdentity: o$N}}}
  configmap: {object: {apiVersion: v1, kind: ConfigMap, data: {a: b}}, patch: {data: {a: c}}}
  secret: {object: {apiVersion: v1, kind: Secret, stringData: {a: b}}, patch: {stringData: {a: c}}}
  secret-of-service-account:
    each: [{apiVersion: v1, kind: ServiceAccount}]
    object: {apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token, metadata: {annotations: {kubernetes.io/service-account.name: o$N}}}
  serviceaccount: {object: {apiVersion: v1, kind: ServiceAccount}}
  resourcequota: {each: [*namespace], object: {apiVersion: v1, kind: ResourceQuota, metadata: {namespace: o$N}, spec: {hard: {pods: '1'}}}, patch: {spec: {hard: {pods: '2'}}}}
  pod-under-a-quota: {once: [{apiVersion: v1, kind: ResourceQuota, spec: {hard: {pods: '5000'}}}], object: *pod}
  limitrange: {each: [*namespace], object: {apiVersion: v1, kind: LimitRange, metadata: {namespace: o$N}, spec: {limits: [{type: Container, max: {cpu: '1'}}]}}}
  role: {object: {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: *rules}, patch: {rules: []}}
  clusterrole: {object: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: *rules}, patch: {rules: []}}
  rolebinding: {object: {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: *view, subjects: *subjects}, patch: {subjects: []}}
  clusterrolebinding: {object: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: *view, subjects: *subjects}, patch: {subjects: []}}
  certificatesigningrequest: {object: {apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, spec: {request: $REQUEST, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth]}}}
  clustertrustbundle: {object: {apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, spec: {trustBundle: $CA}}}
  revocation: {object: {apiVersion: kontiki.dev/v1, kind: Revocation, spec: {user: u$N}}}

  # Extensions and policies
  customresourcedefinition: {object: *definition, patch: {spec: {names: {shortNames: [t$N]}}}}
  custom-resource: {once: [*definition], object: {apiVersion: g0.example.com/v1, kind: Thing}, patch: {size: 2}}
  apiservice: {object: {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.g$N.example.com}, spec: {group: g$N.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1}}}
  storageversionmigration: {object: {apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, spec: {resource: {resource: podtemplates}}}}
  addon:
    count: 20
    object: {apiVersion: kontiki.dev/v1, kind: Addon, spec: {manifests: [{inline: '{apiVersion: v1, kind: ConfigMap, metadata: {name: o$N, namespace: default}}'}]}}
    patch: {spec: {manifests: [{inline: '{apiVersion: v1, kind: ConfigMap, metadata: {name: o$N, namespace: default}, data: {a: b}}'}]}}
  validatingadmissionpolicy: {object: *policy, patch: {spec: {validations: [{expression: object.spec.size > $N}]}}}
  validatingadmissionpolicybinding: {each: [*policy], object: {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, spec: {policyName: o$N, validationActions: [Deny]}}}
  mutatingadmissionpolicy: {object: *mutating}
  mutatingadmissionpolicybinding: {each: [*mutating], object: {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: o$N}}}
  validatingwebhookconfiguration: {object: {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, webhooks: *webhooks}}
  mutatingwebhookconfiguration: {object: {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, webhooks: *webhooks}}
  flowschema:
    object:
      apiVersion: flowcontrol.apiserver.k8s.io/v1
      kind: FlowSchema
      spec: {priorityLevelConfiguration: {name: workload-low}, rules: [{subjects: [{kind: User, user: {name: u$N}}], nonResourceRules: [{verbs: ['*'], nonResourceURLs: ['*']}]}]}
  prioritylevelconfiguration: {count: 20, object: {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, spec: {type: Limited, limited: {nominalConcurrencyShares: 1, limitResponse: {type: Reject}}}}}
  priorityclass: {object: {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: $PORT}}
  runtimeclass: {object: {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: h$N}}

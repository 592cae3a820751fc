# Valid objects from which the generated ones grow. A kind has several if its variants exclude one another.
- {apiVersion: v1, kind: Binding, metadata: &a {name: a}, target: {name: a}}
- {apiVersion: v1, kind: ConfigMap, metadata: *a, data: {a: a}}
- {apiVersion: v1, kind: Endpoints, metadata: *a, subsets: [{addresses: [{ip: 10.1.2.3}], ports: [{name: a, port: 80}]}]}
- {apiVersion: v1, kind: Event, metadata: *a, involvedObject: {kind: Pod, name: a, namespace: apidiff}}
- {apiVersion: v1, kind: Event, metadata: *a, involvedObject: {kind: Pod, name: a, namespace: apidiff}, eventTime: "2020-01-02T03:04:05.000006Z", action: a, reason: a, reportingComponent: a, reportingInstance: a}
- {apiVersion: v1, kind: LimitRange, metadata: *a, spec: {limits: [{type: Container, max: {cpu: "2"}}]}}
- {apiVersion: v1, kind: LimitRange, metadata: *a, spec: {limits: [{type: PersistentVolumeClaim, min: {storage: 1Gi}}, {type: Pod}]}}
- {apiVersion: v1, kind: Namespace, metadata: *a}
- {apiVersion: v1, kind: Node, metadata: *a}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: *a, spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: *a, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /a}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: *a, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: a, volumeHandle: a}}}
# Valid with any source that is added.
- {apiVersion: v1, kind: PersistentVolume, metadata: *a, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}}}
- {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, containers: &containers [{name: a, image: a}]}}
- apiVersion: v1
  kind: Pod
  metadata: *a
  spec:
    automountServiceAccountToken: false
    nodeName: a
    initContainers: [{name: b, image: a, restartPolicy: Always}]
    containers: [{name: a, image: a, resources: {limits: {cpu: "1", memory: 1Gi}}, volumeMounts: [{name: a, mountPath: /a}]}]
    volumes: [{name: a, persistentVolumeClaim: {claimName: a}}, {name: b}]
    resourceClaims: [{name: a, resourceClaimName: a}]
- {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, containers: *containers, hostNetwork: true, os: {name: windows}}}
- {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, containers: *containers, hostUsers: false, os: {name: linux}, schedulingGates: [{name: a}]}}
- {apiVersion: v1, kind: PodTemplate, metadata: *a, template: &template {metadata: {labels: {a: a}}, spec: {containers: *containers}}}
- {apiVersion: v1, kind: ReplicationController, metadata: *a, spec: {template: *template}}
- {apiVersion: v1, kind: ResourceQuota, metadata: *a, spec: {hard: {pods: "1"}}}
- {apiVersion: v1, kind: Secret, metadata: *a, data: {a: YQ==}}
- {apiVersion: v1, kind: Secret, metadata: *a, type: kubernetes.io/tls, data: {tls.crt: YQ==, tls.key: YQ==}}
- {apiVersion: v1, kind: ServiceAccount, metadata: *a}
- {apiVersion: v1, kind: Service, metadata: *a, spec: {ports: &ports [{name: a, port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: *a, spec: {ports: *ports, clusterIP: None}}
- {apiVersion: v1, kind: Service, metadata: *a, spec: {ports: *ports, type: NodePort}}
- {apiVersion: v1, kind: Service, metadata: *a, spec: {ports: *ports, type: LoadBalancer, externalTrafficPolicy: Local}}
- {apiVersion: v1, kind: Service, metadata: *a, spec: {type: ExternalName, externalName: example.com}}

- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  metadata: *a
  spec:
    matchConstraints: &constraints {resourceRules: &rules [{apiGroups: [a], apiVersions: [v1], operations: [CREATE], resources: [a]}]}
    reinvocationPolicy: Never
    mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, metadata: *a, spec: {policyName: a}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: *a
  webhooks: [{name: a.example.com, admissionReviewVersions: [v1], sideEffects: None, rules: *rules, clientConfig: {url: "https://example.com"}}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: *a, spec: {matchConstraints: *constraints, validations: [{expression: "true"}]}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: *a, spec: {policyName: a, validationActions: [Deny]}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: *a
  webhooks: [{name: a.example.com, admissionReviewVersions: [v1], sideEffects: None, rules: *rules, clientConfig: {service: {name: a, namespace: a}}}]
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: as.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: A, plural: as}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: string}}}}}]
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: as.example.com}
  spec:
    group: example.com
    scope: Cluster
    names: {kind: A, plural: as}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: array, items: {type: object}}}}}}]
- {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.a.example.com}, spec: {group: a.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1}}

- {apiVersion: apps/v1, kind: ControllerRevision, metadata: *a, revision: 1, data: {a: a}}
- {apiVersion: apps/v1, kind: DaemonSet, metadata: *a, spec: &workload {selector: &selector {matchLabels: {a: a}}, template: *template}}
- {apiVersion: apps/v1, kind: Deployment, metadata: *a, spec: *workload}
- {apiVersion: apps/v1, kind: ReplicaSet, metadata: *a, spec: *workload}
- {apiVersion: apps/v1, kind: StatefulSet, metadata: *a, spec: *workload}
- {apiVersion: apps/v1, kind: StatefulSet, metadata: *a, spec: {selector: *selector, template: *template, serviceName: a, volumeClaimTemplates: [{metadata: *a, spec: *claim}]}}
- {apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview}
- {apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {token: a}}
- {apiVersion: authorization.k8s.io/v1, kind: LocalSubjectAccessReview, spec: {user: a, resourceAttributes: {namespace: apidiff}}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, spec: {nonResourceAttributes: {path: /a}}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectRulesReview, spec: {namespace: a}}
- {apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, spec: {user: a, resourceAttributes: {verb: get}}}
- {apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: *a, spec: &scaler {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}
- {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: *a, spec: *scaler}
- {apiVersion: batch/v1, kind: Job, metadata: *a, spec: &job {template: &once {spec: {restartPolicy: Never, containers: *containers}}}}
- {apiVersion: batch/v1, kind: Job, metadata: *a, spec: {template: *once, completionMode: Indexed, completions: 3, backoffLimitPerIndex: 1}}
- {apiVersion: batch/v1, kind: Job, metadata: *a, spec: {template: *once, suspend: true}}
- {apiVersion: batch/v1, kind: CronJob, metadata: *a, spec: {schedule: "* * * * *", jobTemplate: {spec: *job}}}
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  metadata: *a
  spec:
    signerName: example.com/a
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTE1EOENBUUF3RERFS01BZ0dBMVVFQXd3QllUQXFNQVVHQXl0bGNBTWhBUGxlWXBjTG9FaFNYaXBLRGNVYwpSNXhHV0RhOHNEejBURWUrcmZNNjRUUy9vQUF3QlFZREsyVndBMEVBckpDOVBFaFFjaXFoWUltTFZBcUVoTnhRCmlOSUd0L0V4b2x4dkNrazA4dUtFU0dSbXg0NmZobWRJUXVPbWRzaTJvbk42WVlRdjJhSWFRczhSMTNXMER3PT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- {apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, metadata: *a, spec: {trustBundle: "-----BEGIN CERTIFICATE-----\nMIIBLjCB4aADAgECAhQv7RFLqqyIl1fgFe1kjpBCaS42xzAFBgMrZXAwDDEKMAgG\nA1UEAwwBYTAgFw0yNzAxMDUwNDUwNTRaGA8yMTI2MTIxMjA0NTA1NFowDDEKMAgG\nA1UEAwwBYTAqMAUGAytlcAMhAIdA7rGZCu6uvS/Q+AqqT13VN6M1fJo6E6YBd11G\nwj2Fo1MwUTAdBgNVHQ4EFgQU/t/dcNNKSWsOhvvsZIAcf+PQhEwwHwYDVR0jBBgw\nFoAU/t/dcNNKSWsOhvvsZIAcf+PQhEwwDwYDVR0TAQH/BAUwAwEB/zAFBgMrZXAD\nQQAJ430MVv/Q/OwhXoRIisl3gtUD7SaueG8tf5btQrMdFQ4H7jgWYahtx2dN2ngc\nGeOwZX09oXNfFlDlhSx/140D\n-----END CERTIFICATE-----\n"}}
- apiVersion: certificates.k8s.io/v1
  kind: PodCertificateRequest
  metadata: *a
  spec:
    {signerName: example.com/a, podName: a, podUID: a, serviceAccountName: a, serviceAccountUID: a, nodeName: a, nodeUID: a,
     stubPKCS10Request: "MIGLMD8CAQAwDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMhAPleYpcLoEhSXipKDcUcR5xGWDa8sDz0TEe+rfM64TS/oAAwBQYDK2VwA0EArJC9PEhQciqhYImLVAqEhNxQiNIGt/ExolxvCkk08uKESGRmx46fhmdIQuOmdsi2onN6YYQv2aIaQs8R13W0Dw=="}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: *a}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: *a, addressType: IPv4, endpoints: [{addresses: [10.1.2.3]}]}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: *a, addressType: IPv6, endpoints: [{addresses: ["fd00::1"]}]}
- {apiVersion: events.k8s.io/v1, kind: Event, metadata: *a, regarding: {kind: Pod, name: a, namespace: apidiff}, eventTime: "2020-01-02T03:04:05.000006Z", type: Normal, action: a, reason: a, reportingController: a, reportingInstance: a}
- {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: *a, spec: {priorityLevelConfiguration: {name: a}}}
- {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: *a, spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}}

- {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: *a, spec: {controller: example.com/a}}
- {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: *a, spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]}}
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 10.1.2.3}, spec: {parentRef: {resource: a, name: a}}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: *a, spec: {podSelector: {}}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: *a, spec: {cidrs: [10.200.0.0/24]}}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: *a, handler: a}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: *a, spec: {selector: *selector}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: *a, roleRef: {kind: ClusterRole, name: a}, subjects: [{kind: User, name: a}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: *a, rules: &rights [{apiGroups: [a], resources: [a], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: *a, roleRef: {kind: Role, name: a}, subjects: [{kind: ServiceAccount, name: a}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: *a, rules: *rights}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: *a, spec: {}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: *a, spec: &devices {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: *a, spec: {devices: {requests: [{name: a, firstAvailable: [{name: b, deviceClassName: a}]}]}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: *a, spec: {spec: *devices}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceTaintRule, metadata: *a, spec: {taint: {key: a, effect: NoSchedule}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: *a, spec: {driver: a, nodeName: a, pool: &pool {name: a, resourceSliceCount: 1}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: *a, spec: {driver: a, perDeviceNodeSelection: true, pool: *pool, devices: [{name: a, allNodes: true, allowMultipleAllocations: true}]}}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: *a, value: 1}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: *a, spec: {}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: *a, spec: {drivers: [{name: a, nodeID: a}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: *a, storageClassName: a}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: *a, provisioner: example.com/a}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: *a, spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: *a, driverName: a, parameters: {a: a}}
- {apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, metadata: *a, spec: {resource: {group: example.com, resource: a}}}

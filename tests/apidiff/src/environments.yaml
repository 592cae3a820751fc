# The environments in which objects meet admission plugins: a namespace with policies, a user, or objects that they refer to.
# `fixtures` are created before all cases, and those without a namespace are there for all other objects, too.
- name: with classes
  namespace: classes
  focus: [spec.priority, spec.preemptionPolicy, spec.runtimeClassName, spec.overhead, spec.nodeSelector, spec.tolerations, spec.serviceAccount, spec.imagePullSecrets,
          spec.automountServiceAccountToken, spec.containers.volumeMounts, spec.containers.env, spec.volumes.secret, spec.volumes.projected, spec.resources, spec.storageClassName, metadata.annotations]
  fixtures:
    - [/apis/scheduling.k8s.io/v1/priorityclasses, {metadata: {name: b}, value: 2, preemptionPolicy: Never}]
    - - /apis/node.k8s.io/v1/runtimeclasses
      - {metadata: {name: b}, handler: b, overhead: {podFixed: {cpu: 100m}}, scheduling: {nodeSelector: {a: b}, tolerations: [{key: a, operator: Exists}, {key: b, value: b, effect: NoExecute}]}}
    - [/apis/node.k8s.io/v1/runtimeclasses, {metadata: {name: c}, handler: c}]
    - [/apis/storage.k8s.io/v1/storageclasses, {metadata: {name: b, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}, provisioner: example.com/b, allowVolumeExpansion: true}]
    - [/apis/storage.k8s.io/v1/storageclasses, {metadata: {name: c}, provisioner: example.com/c}]
    - [/apis/networking.k8s.io/v1/ingressclasses, {metadata: {name: b, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}, spec: {controller: example.com/b}}]
    - - /api/v1/namespaces/classes/serviceaccounts
      - {metadata: {name: b, annotations: {kubernetes.io/enforce-mountable-secrets: "true"}}, automountServiceAccountToken: false, secrets: [{name: a}], imagePullSecrets: [{name: b}]}
    - [/api/v1/nodes, {metadata: {name: b, labels: {topology.kubernetes.io/zone: b, kubernetes.io/os: linux}}, status: {allocatable: {cpu: "2", memory: 2Gi}}}]
  objects:
    - {apiVersion: v1, kind: Pod, metadata: &a {name: a}, spec: {serviceAccountName: b, priorityClassName: b, runtimeClassName: b, containers: &containers [{name: a, image: a}]}}
    - {apiVersion: v1, kind: Pod, metadata: *a, spec: {serviceAccountName: b, nodeName: b, containers: &sized [{name: a, image: a, resources: {limits: {cpu: "1", memory: 1Gi}}}]}}
    - &claim {apiVersion: v1, kind: PersistentVolumeClaim, metadata: *a, spec: {accessModes: [ReadWriteOnce], volumeName: a, resources: {requests: {storage: 1Gi}}}}

- name: with a LimitRange
  namespace: limits
  focus: &resources [spec.containers.resources, spec.containers.resources, spec.initContainers.res, spec.resources, spec.activeDeadlineSeconds, spec.priorityClassName,
                     spec.affinity.podAffinity, spec.storageClassName, spec.volumeAttributesClassName, spec.type, spec.ports, spec.allocate, spec.devices.requests]
  fixtures:
    - - /api/v1/namespaces/limits/limitranges
      - metadata: *a
        spec:
          limits:
            - {type: Container, min: {cpu: 100m}, max: {cpu: "2", memory: 2Gi}, default: {cpu: "1", memory: 1Gi}, defaultRequest: {cpu: 500m}, maxLimitRequestRatio: {cpu: "4"}}
            - {type: Pod, min: {memory: 2Mi}, max: {cpu: "3"}, maxLimitRequestRatio: {memory: "2"}}
            - {type: PersistentVolumeClaim, min: {storage: 2Mi}, max: {storage: 1Gi}}
  objects:
    - {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, containers: *containers}}
    - &sidecar {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, containers: *sized, initContainers: [{name: b, image: a, restartPolicy: Always, resources: {limits: {cpu: "1"}}}]}}
    - *claim

- name: with quotas
  namespace: quotas
  focus: *resources
  quotas:
    - hard: {pods: "1", count/pods: "1", requests.cpu: "3", limits.cpu: "3", requests.ephemeral-storage: 1Gi, limits.ephemeral-storage: 1Gi, hugepages-2Mi: 1Gi, requests.example.com/a: "1",
             services: "1", services.nodeports: "2", services.loadbalancers: "1", persistentvolumeclaims: "1", requests.storage: 1Gi, b.storageclass.storage.k8s.io/requests.storage: 1Gi,
             c.storageclass.storage.k8s.io/persistentvolumeclaims: "1", count/resourceclaims.resource.k8s.io: "1", a.deviceclass.resource.k8s.io/devices: "3"}
    - {hard: {pods: "1"}, scopes: [Terminating, NotBestEffort]}
    - {hard: {pods: "1"}, scopes: [CrossNamespacePodAffinity]}
    - {hard: {memory: 2Gi}, scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: NotIn, values: [a]}]}}
    - {hard: {requests.storage: 1Gi}, scopeSelector: {matchExpressions: [{scopeName: VolumeAttributesClass, operator: In, values: [a]}]}}
  objects:
    - {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, runtimeClassName: b, containers: *sized}}
    - {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, containers: *sized, initContainers: [{name: b, image: a, resources: {limits: {cpu: "1", memory: 2Mi}}}]}}
    - *claim
    - {apiVersion: v1, kind: Service, metadata: *a, spec: {ports: [{name: a, port: 81}], type: LoadBalancer}}
    - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: *a, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}}
    - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: *a, spec: {devices: {requests: [{name: a, firstAvailable: [{name: b, deviceClassName: a}]}]}}}

- name: with Pod Security
  namespace: baseline
  labels: {pod-security.kubernetes.io/enforce: baseline, pod-security.kubernetes.io/warn: restricted}
  focus: &security [spec.securityContext, spec.containers.securityContext, spec.initContainers.securityContext, spec.host, spec.os, spec.volumes, spec.containers.ports,
                    spec.containers.l, metadata.annotations, spec.template.spec.securityContext, spec.jobTemplate.spec.template.spec.host]
  objects:
    - &restricted
      apiVersion: v1
      kind: Pod
      metadata: *a
      spec:
        automountServiceAccountToken: false
        securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
        containers: [{name: a, image: a, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]
    - {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, hostUsers: false, containers: *containers}}
    - {apiVersion: batch/v1, kind: CronJob, metadata: *a, spec: {schedule: "* * * * *", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: *containers}}}}}}

- name: with older Pod Security
  namespace: restricted
  labels: {pod-security.kubernetes.io/enforce: restricted, pod-security.kubernetes.io/enforce-version: v1.24}
  focus: *security
  objects: [*restricted]

- name: as a kubelet
  namespace: nodes
  user: system:node:a
  focus: [metadata.labels, metadata.annotations, metadata.ownerReferences, spec]
  objects:
    - {apiVersion: v1, kind: Node, metadata: *a}
    - {apiVersion: v1, kind: Pod, metadata: *a, spec: {automountServiceAccountToken: false, nodeName: a, containers: *containers}}
    - *claim
    - {apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: *a, spec: {drivers: [{name: a, nodeID: a}]}}
    - {apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: *a, spec: {driver: a, nodeName: a, pool: {name: a, resourceSliceCount: 1}}}

- name: as the kubelet of a static pod
  namespace: mirrors
  user: system:node:b
  focus: [metadata.ownerReferences, spec.volumes, spec.containers.env, spec.serviceAccount, spec.imagePullSecrets, spec.resourceClaims, spec.nodeName]
  objects:
    - apiVersion: v1
      kind: Pod
      metadata: {name: a, annotations: {kubernetes.io/config.mirror: a}, ownerReferences: [{apiVersion: v1, kind: Node, name: b, uid: $NODE_UID, controller: true}]}
      spec: {nodeName: b, containers: *containers}

# Fields that only count together: in warnings, or in a cell of a table.
- name: with more fields
  namespace: fields
  focus: [metadata.annotations, spec.volumes.projected, spec.volumes.secret, spec.volumes.configMap, spec.containers.ports, spec.containers.env, spec.containers.resources,
          spec.resources, spec.terminationGrace, spec.externalIPs, spec.type, spec.parallelism, spec.metrics, spec.rules.host]
  objects:
    - apiVersion: v1
      kind: Pod
      metadata: {name: a, annotations: {seccomp.security.alpha.kubernetes.io/pod: runtime/default, container.seccomp.security.alpha.kubernetes.io/a: unconfined}}
      spec:
        automountServiceAccountToken: false
        containers:
          - {name: a, image: a, ports: [{name: a, containerPort: 80, hostPort: 80}], env: [{name: a, value: a}, {name: a, value: $(a)}], resources: {limits: {memory: 1500m}}}
          - {name: b, image: a, ports: [{name: a, containerPort: 80, hostPort: 80, hostIP: 10.1.2.3}]}
        volumes:
          - {name: a, projected: {sources: [{configMap: {name: a, items: [{key: a, path: a}]}}, {secret: {name: a, items: [{key: a, path: a/b}]}}, {serviceAccountToken: {path: b}}]}}
          - {name: b, secret: {secretName: a, items: [{key: a, path: a}, {key: b, path: a/b}]}}
    - {apiVersion: v1, kind: Service, metadata: {name: a, annotations: {service.kubernetes.io/topology-aware-hints: auto}}, spec: {type: LoadBalancer, ports: [{port: 81}], externalIPs: [10.1.2.3]}}
    - {apiVersion: batch/v1, kind: Job, metadata: *a, spec: {completionMode: Indexed, completions: 100001, parallelism: 10001, template: {spec: {restartPolicy: Never, containers: *containers}}}}
    - apiVersion: autoscaling/v2
      kind: HorizontalPodAutoscaler
      metadata: *a
      spec:
        maxReplicas: 3
        scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}
        metrics: [{type: External, external: {metric: {name: a}, target: {type: Value, value: "1"}}}, {type: External, external: {metric: {name: a}, target: {type: AverageValue, averageValue: "2"}}}]

# Sequences of requests with the answers of kube-apiserver 1.36.2, for rules that depend on other objects, on the user or on earlier requests.
# The name of a case is that of its namespace. `src/tests/sequences.rs` describes the steps.

a-service-takes-its-endpoints:
  - {send: POST ~/services, body: {metadata: &a {name: a}, spec: &service {ports: [{port: 81}]}}}
  - {send: POST ~/endpoints, body: {metadata: *a}}
  - {send: "DELETE ~/services/a?dryRun=All"}
  - {send: GET ~/endpoints/a}
  - {send: DELETE ~/services/a}
  - {send: GET ~/endpoints/a, status: 404}
  - {send: POST ~/services, body: {metadata: {name: a, finalizers: [example.com/a]}, spec: *service}}
  - {send: POST ~/endpoints, body: {metadata: *a}}
  - {send: DELETE ~/services/a}
  - {send: GET ~/endpoints/a}
  - {send: PATCH ~/services/a, body: {metadata: {finalizers: null}}}
  - {send: GET ~/endpoints/a, status: 404}

a-namespace-orphans-its-dependents:
  - {send: "DELETE ~?propagationPolicy=Orphan", has: {/metadata/finalizers: [orphan]}}

a-terminating-pod-is-charged-for-a-resize:
  - send: POST ~/pods
    body: {metadata: *a, spec: {nodeName: b, containers: [{name: a, image: a, resources: {requests: {cpu: "1"}}}]}}
  - {send: POST /api/v1/nodes, body: {metadata: {name: b}, status: {allocatable: {cpu: "99"}}}}
  - {send: POST ~/resourcequotas, body: {metadata: *a, spec: {hard: {cpu: "2"}}}}
  - {send: PATCH ~/resourcequotas/a/status, body: {status: {hard: {cpu: "2"}, used: {cpu: "1"}}}}
  - {send: "DELETE ~/pods/a?gracePeriodSeconds=9999"}
  - {send: "PATCH ~/pods/a/resize?dryRun=All", body: &resize {spec: {containers: [{name: a, image: a, resources: {requests: {cpu: "3"}}}]}}, status: 403, has: {/reason: Forbidden}}

a-resize-gets-the-defaults-of-a-limit-range:
  - {send: POST ~/pods, body: {metadata: *a, spec: {containers: [{name: a, image: a, resources: {requests: {cpu: "1"}}}]}}}
  - {send: POST ~/limitranges, body: {metadata: *a, spec: {limits: [{type: Container, default: {cpu: "4"}}]}}}
  - {send: "PATCH ~/pods/a/resize?dryRun=All", body: *resize, has: {/spec/containers/0/resources/limits/cpu: "4", /metadata/annotations: null}}

a-pod-requests-what-a-limit-range-gives-its-containers:
  - {send: POST ~/limitranges, body: {metadata: *a, spec: {limits: [{type: Container, defaultRequest: {cpu: 500m}}]}}}
  - send: "POST ~/pods?dryRun=All"
    body: {metadata: *a, spec: {containers: [{name: a, image: a}], resources: {limits: {memory: 2Gi}}}}
    has: {/spec/resources/requests/cpu: 500m}

escalate-for-one-name-allows-no-post:
  - send: POST /apis/rbac.authorization.k8s.io/v1/clusterroles
    body:
      metadata: {name: escalator}
      rules: [{apiGroups: ["*"], resources: [clusterroles], verbs: [create, update]}, {apiGroups: ["*"], resources: [clusterroles], verbs: [escalate], resourceNames: [all]}]
  - send: POST /apis/rbac.authorization.k8s.io/v1/clusterrolebindings
    body: {metadata: {name: escalator}, roleRef: {kind: ClusterRole, name: escalator}, subjects: [{kind: User, name: escalator}]}
  - {send: "PUT /apis/rbac.authorization.k8s.io/v1/clusterroles/all?dryRun=All", user: [escalator], body: &all {metadata: {name: all}, rules: [{apiGroups: ["*"], resources: ["*"], verbs: ["*"]}]}}
  - {send: POST /apis/rbac.authorization.k8s.io/v1/clusterroles, user: [escalator], body: *all, status: 403}

a-mirror-pod-gives-its-node-no-access:
  - {send: POST ~/configmaps, body: {metadata: *a}}
  - {send: POST ~/configmaps, body: {metadata: {name: b}}}
  - send: POST ~/pods
    body: {metadata: {name: a, annotations: {kubernetes.io/config.mirror: a}}, spec: {nodeName: a, containers: &containers [{name: a, image: a}], volumes: [{name: a, configMap: *a}]}}
  - {send: POST ~/pods, body: {metadata: {name: b}, spec: {nodeName: a, containers: *containers, volumes: [{name: a, configMap: {name: b}}]}}}
  - {send: GET ~/configmaps/b, user: &kubelet ["system:node:a", "system:nodes"]}
  - {send: GET ~/configmaps/a, user: *kubelet, status: 403}

there-is-one-default-priority-class:
  - {send: POST /apis/scheduling.k8s.io/v1/priorityclasses, body: {metadata: *a, value: 1, globalDefault: true}}
  - {send: "POST /apis/scheduling.k8s.io/v1/priorityclasses?dryRun=All", body: {metadata: {name: b}, value: -5, globalDefault: true}, status: 403}
  - {send: PATCH /apis/scheduling.k8s.io/v1/priorityclasses/a, body: {description: a}}
  - {send: DELETE /apis/scheduling.k8s.io/v1/priorityclasses/a}

an-ephemeral-container-needs-the-account-for-a-secret:
  - {send: POST ~/pods, body: &pod {metadata: {name: a, labels: {a: a}}, spec: {containers: *containers}}}
  - {send: DELETE ~/serviceaccounts/default}
  - {send: "PATCH ~/pods/a/ephemeralcontainers?dryRun=All", body: {spec: {ephemeralContainers: [{name: b, image: a, envFrom: [{secretRef: *a}]}]}}, status: 403}

the-beta-annotation-marks-a-default-class:
  - {send: POST /apis/storage.k8s.io/v1/storageclasses, body: {metadata: {name: a, annotations: {storageclass.beta.kubernetes.io/is-default-class: "true"}}, provisioner: example.com/a}}
  - send: "POST ~/persistentvolumeclaims?dryRun=All"
    body: {metadata: *a, spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
    has: {/spec/storageClassName: a}
  - {send: DELETE /apis/storage.k8s.io/v1/storageclasses/a}

a-runtime-class-adds-no-covered-toleration:
  - {send: POST /apis/node.k8s.io/v1/runtimeclasses, body: {metadata: *a, handler: a, scheduling: {tolerations: [{key: a, operator: Exists}]}}}
  - send: "POST ~/pods?dryRun=All"
    body: {metadata: *a, spec: {runtimeClassName: a, containers: *containers, tolerations: [{operator: Exists}]}}
    has: {/spec/tolerations: [{operator: Exists}]}

a-token-is-bound-to-core-kinds-only:
  - {send: POST ~/pods, body: *pod}
  - {send: POST ~/serviceaccounts/default/token, body: {spec: {boundObjectRef: {apiVersion: example.com/v1, kind: Pod, name: a}}}, status: 400}

eviction-by-the-server:
  - {send: POST ~/pods, body: {metadata: {name: a, labels: {a: a}}, spec: {nodeName: a, containers: *containers}}}
  - {send: PATCH ~/pods/a/status, body: {status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}}
  - send: POST /apis/policy/v1/namespaces/eviction-by-the-server/poddisruptionbudgets
    body: {metadata: *a, spec: {selector: {matchLabels: {a: a}}}}
  - send: PATCH /apis/policy/v1/namespaces/eviction-by-the-server/poddisruptionbudgets/a/status
    body: {status: {observedGeneration: 1, disruptionsAllowed: 1}}
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: budgets}
      spec:
        matchConstraints: {resourceRules: [{apiGroups: [policy], apiVersions: [v1], operations: [UPDATE], resources: [poddisruptionbudgets/status]}]}
        validations: [{expression: "request.userInfo.username == 'system:apiserver'"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: budgets}, spec: {policyName: budgets, validationActions: [Deny]}}}
  - {send: "PATCH /apis/policy/v1/namespaces/eviction-by-the-server/poddisruptionbudgets/a/status?dryRun=All", body: {}, status: 422}
  - {send: POST ~/pods/a/eviction, body: &eviction {apiVersion: policy/v1, kind: Eviction, metadata: *a}}

an-eviction-replaces-the-condition-in-place:
  - {send: POST ~/pods, body: {metadata: *a, spec: {nodeName: a, containers: *containers}}}
  - send: PATCH ~/pods/a/status
    body: {status: {conditions: [{type: DisruptionTarget, status: "True", reason: Other, lastTransitionTime: &past "2020-01-02T03:04:05Z"}, {type: Ready, status: "False"}]}}
  - {send: POST ~/pods/a/eviction, body: *eviction}
  - {send: GET ~/pods/a, has: {/status/conditions/0/reason: EvictionByEvictionAPI, /status/conditions/0/lastTransitionTime: *past}}

policy-with-optional-fields-of-null:
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: owners}
      spec:
        matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets], resourceNames: [owned]}]}
        validations: [{expression: "oldObject.?metadata.?labels[?'owner'].orValue('') == '' && has(object.data)"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: owners}, spec: {policyName: owners, validationActions: [Deny]}}}
  - {send: "POST ~/secrets?dryRun=All", body: {metadata: {name: owned}}, status: 422}
  - {send: POST ~/secrets, body: {metadata: {name: owned}, data: {a: YQ==}}}

an-applier-of-a-scale-keeps-the-replicas:
  - {send: POST /apis/apps/v1/namespaces/default/deployments, body: {metadata: *a, spec: {selector: {matchLabels: {a: a}}, template: *pod}}}
  - {send: "PATCH /apis/apps/v1/namespaces/default/deployments/a/scale?fieldManager=a&force=true", body: {apiVersion: autoscaling/v1, kind: Scale, metadata: *a, spec: {replicas: 0}}}
  - {send: "PATCH /apis/apps/v1/namespaces/default/deployments/a/scale?fieldManager=a", body: {apiVersion: autoscaling/v1, kind: Scale, metadata: {name: a, annotations: {}}}}
  - {send: GET /apis/apps/v1/namespaces/default/deployments/a, has: {/metadata/managedFields/0/manager: a}}

custom-resource-with-unicode-classes:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: tags.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Tag, plural: tags}
        versions:
          - name: v1
            served: true
            storage: true
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  key: {type: string, maxLength: 63, x-kubernetes-validations: [{rule: 'self.matches(r"^[\p{L}\p{N}]{1,63}$")'}]}
                  value: {type: string, pattern: '^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256}$'}
  - {send: "POST /apis/example.com/v1/tags?dryRun=All", body: {apiVersion: example.com/v1, kind: Tag, metadata: *a, key: Größe, value: 東京 1}}
  - {send: POST /apis/example.com/v1/tags, body: {apiVersion: example.com/v1, kind: Tag, metadata: *a, value: €}, status: 422}

applies-of-a-whole-float-do-not-conflict:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: weights.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Weight, plural: weights}
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: number}}}}}]
  - {send: GET /apis/example.com/v1/weights}
  - {send: "PATCH /apis/example.com/v1/weights/a?fieldManager=a", body: &float '{"apiVersion": "example.com/v1", "kind": "Weight", "metadata": {"name": "a"}, "a": 2.0}'}
  - {send: "PATCH /apis/example.com/v1/weights/a?fieldManager=b", body: *float}

an-applied-null-in-a-map-is-empty:
  - {send: "PATCH ~/configmaps/a?fieldManager=a", body: {apiVersion: v1, kind: ConfigMap, metadata: *a, data: {a: null}}, has: {/data/a: ""}}

table-of-a-pod-with-a-failed-container:
  - {send: POST ~/pods, body: {metadata: *a, spec: {restartPolicy: Never, containers: [{name: a, image: a}, {name: b, image: a}]}}}
  - send: PATCH ~/pods/a/status
    body:
      status:
        phase: Failed
        containerStatuses:
          - {name: a, state: {terminated: {exitCode: 0, reason: Completed}}, lastState: {terminated: {exitCode: 1, finishedAt: *past}}}
          - {name: b, state: {terminated: {exitCode: 137, reason: OOMKilled}}}
    has: {/rows/0/cells/2: OOMKilled, /rows/0/cells/3: "0"}

table-of-an-autoscaler-with-metrics-of-one-name:
  - send: POST /apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers
    body:
      metadata: *a
      spec:
        maxReplicas: 3
        scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}
        metrics: [{type: External, external: {metric: *a, target: {type: Value, value: "1"}}}, {type: External, external: {metric: *a, target: {type: Value, value: "2"}}}]
  - send: PATCH /apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/a/status
    body: {status: {currentMetrics: [{type: ""}, {type: External, external: {metric: *a, current: {value: "7"}}}]}}
    has: {/rows/0/cells/2: "<unknown>/1, 7/2"}

table-of-a-load-balancer:
  - {send: POST ~/services, body: {metadata: *a, spec: {type: LoadBalancer, ports: [{port: 81}]}}}
  - send: PATCH ~/services/a/status
    body: {status: {loadBalancer: {ingress: [{ip: 192.0.2.9}, {ip: 192.0.2.1}, {ip: 192.0.2.9}]}}}
    has: {/rows/0/cells/3: "192.0.2.1,192.0.2.9"}

table-of-a-job-with-a-repeated-condition:
  - {send: POST /apis/batch/v1/namespaces/default/jobs, body: {metadata: *a, spec: {template: {spec: {restartPolicy: Never, containers: *containers}}}}}
  - send: PATCH /apis/batch/v1/namespaces/default/jobs/a/status
    body: {status: {conditions: [{type: Suspended}, {type: Suspended, status: "True"}]}}
    has: {/rows/0/cells/1: Running}

table-of-an-event-without-a-name:
  - {send: POST /api/v1/namespaces/default/events, body: {metadata: *a, involvedObject: {kind: Node}, series: {}}, has: {/rows/0/cells/3: node, /rows/0/cells/8: 0}}

table-of-a-node-with-an-empty-address-and-a-repeated-condition:
  - send: POST /api/v1/nodes
    body: {metadata: {name: row}, status: {addresses: [{type: ExternalIP}], conditions: [{type: Ready, status: "True"}, {type: Ready, status: "False"}]}}
    has: {/rows/0/cells/1: NotReady, /rows/0/cells/5: <none>, /rows/0/cells/6: ""}

table-of-a-claim:
  - send: POST ~/persistentvolumeclaims
    body: {metadata: {name: a, annotations: {volume.beta.kubernetes.io/storage-class: b}}, spec: *claim}
    has: {/rows/0/cells/5: b}

table-of-a-default-ingress-class:
  - send: "POST /apis/networking.k8s.io/v1/ingressclasses?dryRun=All"
    body: {metadata: {name: a, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}, spec: {controller: example.com/a}}
    has: {/rows/0/cells/0: a (default)}

policies-for-evictions-and-bindings:
  - {send: POST ~/pods, body: &bound {metadata: {name: a, labels: {a: a}}, spec: {nodeName: a, containers: *containers}}}
  - {send: POST ~/pods, body: {metadata: {name: b}, spec: {containers: *containers}}}
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: labelled}
      spec:
        matchConstraints:
          namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: policies-for-evictions-and-bindings}}
          objectSelector: {matchLabels: {a: a}}
          resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, DELETE], resources: [pods, pods/eviction, bindings]}]
        validations: [{expression: "false"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: labelled}, spec: {policyName: labelled, validationActions: [Deny]}}}
  - {send: "DELETE ~/pods/a?dryRun=All", status: 422}
  - {send: PATCH ~/pods/a/status, body: {status: {phase: Running}}}
  # The selector does not see the labels of the pod.
  - {send: POST ~/pods/a/eviction, body: *eviction}
  # A repeated deletion is not admitted again.
  - {send: DELETE ~/pods/a}
  - {send: POST ~/bindings, body: {metadata: {name: b, labels: {a: a}}, target: *a}, status: 422}

kubectl-apply-keeps-the-variables-of-others-first:
  - {send: POST ~/podtemplates, body: {metadata: *a, template: {spec: {containers: [{name: a, image: a, env: [{name: OLD}, {name: OTHER}]}]}}}}
  - send: PATCH ~/podtemplates/a
    body: {template: {spec: {containers: [{name: a, $setElementOrder/env: [{name: NEW}], env: [{name: NEW}, {name: OLD, $patch: delete}]}]}}}
    has: {/template/spec/containers/0/env: [{name: OTHER}, {name: NEW}]}

kubectl-apply-adds-one-port-with-two-protocols:
  - {send: POST ~/podtemplates, body: {metadata: *a, template: {spec: {containers: *containers}}}}
  - send: PATCH ~/podtemplates/a
    body: {template: {spec: {containers: [{name: a, $setElementOrder/ports: [{containerPort: 53}, {containerPort: 53}], ports: &dns [{containerPort: 53, protocol: TCP}, {containerPort: 53, protocol: UDP}]}]}}}
    has: {/template/spec/containers/0/ports: *dns}

a-missing-role-leaves-a-rules-review-complete:
  - send: POST /apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings
    body: {metadata: *a, roleRef: {kind: Role, name: missing}, subjects: [{kind: User, name: reviewer}]}
  - send: POST /apis/authorization.k8s.io/v1/selfsubjectrulesreviews
    user: [reviewer]
    body: {spec: {namespace: default}}
    has: {/status/incomplete: false}

a-name-with-another-colon-is-no-service-account:
  - {send: POST /apis/authentication.k8s.io/v1/selfsubjectreviews, user: ["system:serviceaccount:a:b:c"], body: {}, has: {/status/userInfo/groups: ["system:authenticated"]}}

a-schedule-may-have-an-empty-part:
  - send: POST /apis/batch/v1/namespaces/default/cronjobs
    body: {metadata: *a, spec: {schedule: "1,,2, * * * *", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: *containers}}}}}}

a-policy-changes-an-eviction:
  - {send: POST ~/pods, body: *bound}
  - {send: PATCH ~/pods/a/status, body: {status: {phase: Running}}}
  - send: POST /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies
    body:
      metadata: {name: patient}
      spec:
        matchConstraints:
          namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: a-policy-changes-an-eviction}}
          resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods/eviction, configmaps]}]
        reinvocationPolicy: Never
        mutations:
          - patchType: JSONPatch
            jsonPatch:
              expression: >
                object.metadata.namespace == request.namespace && request.subResource == 'eviction' ?
                [JSONPatch{op: 'add', path: '/deleteOptions', value: {'gracePeriodSeconds': 77}}] : []
        matchConditions: [{name: a, expression: "request.resource.resource == 'pods' || object.missing"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings, body: {metadata: {name: patient}, spec: {policyName: patient}}}
  # The policy is in force once its condition fails for a ConfigMap.
  - {send: "POST ~/configmaps?dryRun=All", body: {metadata: *a}, status: 403}
  - {send: POST ~/pods/a/eviction, body: *eviction}
  - {send: GET ~/pods/a, has: {/metadata/deletionGracePeriodSeconds: 77}}

a-ratcheted-rule-warns:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: sizes.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Size, plural: sizes}
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: integer}, b: {type: integer}}}}}]
  - {send: GET /apis/example.com/v1/sizes}
  - {send: POST /apis/example.com/v1/sizes, body: {apiVersion: example.com/v1, kind: Size, metadata: *a, a: 1}}
  - send: PATCH /apis/apiextensions.k8s.io/v1/customresourcedefinitions/sizes.example.com
    body:
      spec:
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {a: {type: integer, x-kubernetes-validations: [{rule: self > 5, message: too small}]}, b: {type: integer}}}}
  - {send: "PATCH /apis/example.com/v1/sizes/a?dryRun=All", body: {b: 1}, warnings: ["a: Invalid value: 1: too small"]}
  - {send: "PATCH /apis/example.com/v1/sizes/a?dryRun=All", body: {a: 2}, status: 422, warnings: []}
  - {send: "PATCH /apis/example.com/v1/sizes/a?dryRun=All", body: {a: 6}, warnings: []}

apparmor-annotations-warn-without-the-field:
  - send: "POST ~/pods?dryRun=All"
    body: {metadata: &apparmor {name: a, annotations: {container.apparmor.security.beta.kubernetes.io/a: unconfined}}, spec: {containers: *containers}}
    warnings: ['metadata.annotations[container.apparmor.security.beta.kubernetes.io/a]: deprecated since v1.30; use the "appArmorProfile" field instead']
  - send: "POST ~/pods?dryRun=All"
    body: {metadata: *apparmor, spec: {containers: [{name: a, image: a, securityContext: {appArmorProfile: {type: Unconfined}}}]}}
    warnings: []

variables-of-a-policy-are-present:
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: variables}
      spec:
        matchConstraints:
          objectSelector: {matchLabels: {variables: "yes"}}
          resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]
        variables: [{name: a, expression: object.metadata.name}]
        validations: [{expression: "has(variables.a) && variables.?a.orValue('') == 'a' && variables.?a.hasValue()"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: variables}, spec: {policyName: variables, validationActions: [Deny]}}}
  - {send: "POST ~/configmaps?dryRun=All", body: {metadata: {name: b, labels: {variables: "yes"}}}, status: 422}
  - {send: "POST ~/configmaps?dryRun=All", body: {metadata: {name: a, labels: {variables: "yes"}}}}

a-subresource-cannot-name-another-namespace:
  - {send: POST ~/pods, body: {metadata: *a, spec: {containers: *containers}}}
  - {send: POST ~/pods/a/eviction, body: {apiVersion: policy/v1, kind: Eviction, metadata: &elsewhere {name: a, namespace: default}}, status: 400}
  - {send: POST ~/serviceaccounts/default/token, body: {metadata: {namespace: default}, spec: {}}, status: 400}
  - {send: POST ~/pods/a/binding, body: {metadata: *elsewhere, target: *a}, status: 400}
  - {send: POST ~/bindings, body: {metadata: *elsewhere, target: *a}, status: 400}

policies-see-the-namespace-of-a-binding:
  - {send: POST ~/pods, body: {metadata: *a, spec: {containers: *containers}}}
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: bindings}
      spec:
        matchConstraints:
          objectSelector: {matchLabels: &checked {checked: "yes"}}
          resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [bindings]}]
        validations: [{expression: "object.metadata.namespace == request.namespace && object.target.name == 'a'"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: bindings}, spec: {policyName: bindings, validationActions: [Deny]}}}
  - {send: "POST ~/bindings?dryRun=All", body: {metadata: {name: a, labels: *checked}, target: {name: b}}, status: 422}
  - {send: POST ~/bindings, body: {metadata: {name: a, labels: *checked}, target: *a}}

the-log-of-a-pending-pod-is-empty:
  - {send: POST ~/pods, body: {metadata: *a, spec: {containers: *containers}}}
  - {send: GET ~/pods/a/log, status: 204}
  - {send: "GET ~/pods/a/log?container=b", status: 400}

a-named-read-is-no-watch:
  - {send: "GET ~/serviceaccounts/default?watch=true&timeoutSeconds=1", has: {/kind: ServiceAccount}}

a-definition-names-its-lists-and-stops-offering-writes:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: cows.lists.example.com}
      spec:
        group: lists.example.com
        scope: Cluster
        names: {kind: Cow, plural: cows, listKind: Herd}
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
  - {send: GET /apis/lists.example.com/v1/cows, has: {/kind: Herd}}
  - {send: POST /apis/lists.example.com/v1/cows, body: {apiVersion: lists.example.com/v1, kind: Cow, metadata: {name: a, finalizers: [example.com/a]}}}
  - {send: DELETE /apis/lists.example.com/v1/cows, has: {/kind: Herd}}
  - {send: DELETE /apis/apiextensions.k8s.io/v1/customresourcedefinitions/cows.lists.example.com}
  - {send: GET /apis/lists.example.com/v1, has: {/resources/0/verbs: [delete, deletecollection, get, list, watch]}}

urls-follow-one-set-of-rules:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: links.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Link, plural: links}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {a: {type: string, format: uri}, b: {type: string, x-kubernetes-validations: [{rule: isURL(self)}]}}}}
  - {send: &link "POST /apis/example.com/v1/links?dryRun=All", body: {apiVersion: example.com/v1, kind: Link, metadata: *a, a: "http://<host>/", b: "*"}}
  - {send: *link, body: {apiVersion: example.com/v1, kind: Link, metadata: *a, a: "http://[zz]"}, status: 422}
  - {send: *link, body: {apiVersion: example.com/v1, kind: Link, metadata: *a, b: "http://a:1:2"}, status: 422}
  - send: "PATCH /apis/apiextensions.k8s.io/v1/customresourcedefinitions/links.example.com?dryRun=All"
    body: {spec: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {url: "https://a:port/"}}}}}
    status: 422
  - send: "POST /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations?dryRun=All"
    body: {metadata: *a, webhooks: [{name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: "https://{host}/"}}]}
    status: 422

embedded-metadata-has-the-rules-of-objects:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: boxes.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Box, plural: boxes}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {a: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}}}}
  - send: &box "POST /apis/example.com/v1/boxes?dryRun=All"
    body: {apiVersion: example.com/v1, kind: Box, metadata: *a, a: {apiVersion: v1, kind: A, metadata: {ownerReferences: [{apiVersion: v1, kind: A, name: a}]}}}
    status: 422
    has: {/details/causes/0/field: a.metadata.ownerReferences.uid}
  - {send: *box, body: {apiVersion: example.com/v1, kind: Box, metadata: *a, a: {apiVersion: v1, kind: A, metadata: {generateName: ., finalizers: [a]}}}}

a-reordered-map-is-unchanged-for-rules:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: queues.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Queue, plural: queues}
        versions:
          - name: v1
            served: true
            storage: true
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  spec:
                    type: object
                    properties: &queue
                      a: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], items: {type: object, required: [k], properties: {k: {type: integer}}}}
  - {send: GET /apis/example.com/v1/queues}
  - {send: POST /apis/example.com/v1/queues, body: {apiVersion: example.com/v1, kind: Queue, metadata: *a, spec: {a: [{k: 1}, {k: 2}]}}}
  - send: PATCH /apis/apiextensions.k8s.io/v1/customresourcedefinitions/queues.example.com
    body:
      spec:
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: *queue, x-kubernetes-validations: [{rule: size(self.a) < 2}]}}}}
  - {send: "PATCH /apis/example.com/v1/queues/a?dryRun=All", body: {spec: {a: [{k: 1}, {k: 3}]}}, status: 422}
  - {send: PATCH /apis/example.com/v1/queues/a, body: {spec: {a: [{k: 2}, {k: 1}]}}}

schemas-take-decimals-and-refuse-forbidden-fields:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: prices.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Price, plural: prices}
        versions:
          - name: v1
            served: true
            storage: true
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  cents: {type: number, multipleOf: 0.01}
                  rate: {type: number, minimum: 0.001}
                  closed: {type: object, additionalProperties: false}
                  mac: {type: string, format: mac}
  - {send: GET /apis/example.com/v1/prices}
  - {send: POST /apis/example.com/v1/prices, body: {apiVersion: example.com/v1, kind: Price, metadata: *a, cents: 19.99, mac: 00112233445f, closed: {}}}
  - {send: PATCH /apis/example.com/v1/prices/a, body: {cents: 19.995}, status: 422}
  - {send: PATCH /apis/example.com/v1/prices/a, body: {closed: {a: 1}}, status: 422, has: {/details/causes/0/field: closed}}
  - {send: POST /apis/example.com/v1/prices, body: '{"apiVersion": "example.com/v1", "kind": "Price", "metadata": {"name": "b"}, "rate": 0.0}', status: 422}

# The cases from here to `applies-5` share this definition, as cases run in the order of their names.
applies-0-a-merge-patch-keeps-null-items:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: charts.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Chart, plural: charts}
        versions:
          - name: v1
            served: true
            storage: true
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  values: &free {type: object, x-kubernetes-preserve-unknown-fields: true}
                  sets: {type: object, additionalProperties: {type: array, default: [b], x-kubernetes-list-type: set, items: {type: string}}}
                  parts:
                    type: array
                    x-kubernetes-list-type: map
                    x-kubernetes-list-map-keys: [name, port]
                    items: {type: object, required: [name], properties: {name: {type: string}, port: {type: integer, default: 1}, values: *free}}
  - {send: GET /apis/example.com/v1/charts}
  - {send: POST /apis/example.com/v1/charts, body: {<<: &chart {apiVersion: example.com/v1, kind: Chart}, metadata: *a}}
  - {send: PATCH /apis/example.com/v1/charts/a, body: {values: {a: [1, null, 2]}}, has: {/values/a: [1, null, 2]}}
  - {send: PATCH /apis/example.com/v1/charts/a, body: {values: {b: {}}}}
  - {send: PATCH /apis/example.com/v1/charts/a, body: {values: {b: [{a: null}]}}, has: {/values/b: [{a: null}]}}
  - {send: POST ~/podtemplates, body: {metadata: *a, template: {spec: {containers: [{name: a, image: a}]}}}}
  - {send: PATCH ~/podtemplates/a, body: {template: {spec: {containers: [{name: a, image: a, args: [a, null]}]}}}, has: {/template/spec/containers/0/args: [a, ""]}}

applies-1-a-scalar-that-becomes-an-object-has-owned-fields:
  - {send: POST /apis/example.com/v1/charts, body: {<<: *chart, metadata: {name: b}, values: {image: a}}}
  - {send: PATCH /apis/example.com/v1/charts/b, body: {values: {image: {tag: a}}}}
  - {send: "PATCH /apis/example.com/v1/charts/b?fieldManager=a", body: {<<: *chart, metadata: {name: b}, values: {image: {tag: b}}}, status: 409}

applies-2-an-item-that-moves-keeps-its-nulls:
  - {send: POST /apis/example.com/v1/charts, body: {<<: *chart, metadata: {name: c}, parts: [{name: a}]}}
  - {send: "PATCH /apis/example.com/v1/charts/c?fieldManager=a", body: {<<: *chart, metadata: {name: c}, parts: [{name: b, values: {a: null}}]}, has: {/parts/1/values: {a: null}}}

applies-3-a-list-without-items-stays-empty:
  - {send: "PATCH /apis/example.com/v1/charts/d?fieldManager=a", body: {<<: *chart, metadata: {name: d}, sets: {a: [a]}}}
  - {send: "PATCH /apis/example.com/v1/charts/d?fieldManager=a", body: {<<: *chart, metadata: {name: d}, sets: {a: []}}, has: {/sets: {a: []}}}

applies-4-a-null-in-a-map-gets-its-default:
  - {send: "PATCH /apis/example.com/v1/charts/e?fieldManager=a", body: {<<: *chart, metadata: {name: e}, sets: {a: null}}, has: {/sets/a: [b]}}

applies-5-an-item-without-one-key-is-invalid:
  - {send: "PATCH /apis/example.com/v1/charts/f?fieldManager=a", body: {<<: *chart, metadata: {name: f}, parts: [{}]}, status: 422}
  - {send: "PATCH ~/services/a?fieldManager=a", body: {apiVersion: v1, kind: Service, metadata: *a, spec: {ports: [{targetPort: 81}]}}, status: 422}

an-emptied-list-loses-its-managers:
  - {send: "PATCH ~/configmaps/a?fieldManager=a", body: {apiVersion: v1, kind: ConfigMap, metadata: {name: a, finalizers: [example.com/a]}}}
  - {send: "PATCH ~/configmaps/a?fieldManager=b", body: {apiVersion: v1, kind: ConfigMap, metadata: {name: a, finalizers: null}}}
  - {send: "PATCH ~/configmaps/a?fieldManager=a", body: {apiVersion: v1, kind: ConfigMap, metadata: *a}, has: {/metadata/managedFields: null}}

a-default-may-have-unknown-metadata:
  - send: "POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All"
    body:
      metadata: {name: frames.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Frame, plural: frames}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {a: {<<: *free, x-kubernetes-embedded-resource: true, default: {<<: *chart, metadata: {other: 1}}}}}}

a-map-that-becomes-atomic-keeps-its-managers:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: pools.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Pool, plural: pools}
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {selector: &selector {type: object, additionalProperties: {type: string}}}}}}]
  - {send: GET /apis/example.com/v1/pools}
  - {send: "PATCH /apis/example.com/v1/pools/a?fieldManager=a", body: {<<: &pool {apiVersion: example.com/v1, kind: Pool, metadata: *a}, selector: {a: a}}}
  - send: PATCH /apis/apiextensions.k8s.io/v1/customresourcedefinitions/pools.example.com
    body: {spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {selector: {<<: *selector, x-kubernetes-map-type: atomic}}}}}]}}
  - {send: "PATCH /apis/example.com/v1/pools/a?fieldManager=b&dryRun=All", body: {<<: *pool, selector: {b: b}}, status: 409}
  - {send: PATCH /apis/example.com/v1/pools/a, body: {selector: {b: b}}, has: {/metadata/managedFields/1: null}}

forms-of-values-that-go-decodes:
  - {send: POST ~/secrets, body: {metadata: *a, data: {a: [97, 98]}}, has: {/data/a: YWI=}}
  - {send: POST ~/resourcequotas, body: {metadata: *a, spec: {hard: {memory: "1Gi "}}}, has: {/spec/hard/memory: 1Gi}}

a-strategic-patch-may-have-an-integer-with-a-point:
  - {send: POST ~/pods, body: {metadata: *a, spec: {containers: [{name: a, image: a}]}}}
  - {send: PATCH ~/pods/a, body: '{"spec": {"$setElementOrder/containers": [{"name": "a"}], "activeDeadlineSeconds": 2.0}}', has: {/spec/activeDeadlineSeconds: 2}}

the-fields-of-a-scale-have-types:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: fleets.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Fleet, plural: fleets}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: *free}
            subresources: {scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}}
  - {send: GET /apis/example.com/v1/fleets}
  - {send: POST /apis/example.com/v1/fleets, body: {apiVersion: example.com/v1, kind: Fleet, metadata: *a}}
  - {send: PATCH /apis/example.com/v1/fleets/a, body: {spec: {size: "1"}}, status: 422}
  - {send: PATCH /apis/example.com/v1/fleets/a, body: {spec: 1}, status: 422}
  - {send: PATCH /apis/example.com/v1/fleets/a, body: {status: {selector: {a: a}}}, status: 422}
  - {send: PATCH /apis/example.com/v1/fleets/a, body: {spec: {size: 1}, status: {selector: a=a}}}

mutations-1-a-whole-double-is-an-integer:
  - send: POST /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies
    body:
      metadata: {name: doubles}
      spec:
        failurePolicy: Ignore
        reinvocationPolicy: Never
        matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods], resourceNames: [doubles]}]}
        mutations:
          - patchType: ApplyConfiguration
            applyConfiguration: {expression: "Object{spec: Object.spec{terminationGracePeriodSeconds: 6.0 / double(object.metadata.labels.n)}}"}
  - {send: POST /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings, body: {metadata: {name: doubles}, spec: {policyName: doubles}}}
  - send: "POST ~/pods?dryRun=All"
    body: {metadata: {name: doubles, labels: {"n": "2"}}, spec: &graceful {terminationGracePeriodSeconds: 9, containers: [{name: a, image: a}]}}
    has: {/spec/terminationGracePeriodSeconds: 3}

mutations-2-a-fraction-is-an-ignored-failure:
  - {send: POST ~/pods, body: {metadata: {name: doubles, labels: {"n": "4"}}, spec: *graceful}, has: {/spec/terminationGracePeriodSeconds: 9}}

mutations-3-unknown-fields-of-a-custom-resource-are-pruned:
  - send: POST /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies
    body:
      metadata: {name: unknown}
      spec:
        reinvocationPolicy: Never
        matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [pools]}]}
        mutations: [{patchType: JSONPatch, jsonPatch: {expression: "['/other', '/selector'].map(p, JSONPatch{op: 'add', path: p, value: {'a': 'a'}})"}}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings, body: {metadata: {name: unknown}, spec: {policyName: unknown}}}
  - {send: "POST /apis/example.com/v1/pools?dryRun=All", body: {<<: *pool, metadata: {name: b}}, has: {/selector/a: a}}
  - {send: POST /apis/example.com/v1/pools, body: {<<: *pool, metadata: {name: b}}, has: {/selector/a: a, /other: null}}

a-namespace-has-its-own-parameters:
  - {send: POST ~/configmaps, body: {metadata: *a}}
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: own}
      spec:
        paramKind: {apiVersion: v1, kind: ConfigMap}
        matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [namespaces], resourceNames: [a-namespace-has-its-own-parameters]}]}
        validations: [{expression: "params.metadata.name != 'a'", reason: Forbidden}]
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings
    body: {metadata: {name: own}, spec: {policyName: own, validationActions: [Deny], paramRef: {name: a, parameterNotFoundAction: Allow}}}
  - {send: "PATCH ~?dryRun=All", body: {}, status: 403}

an-unknown-kind-of-parameters-fails-without-a-reference:
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: unknown}
      spec:
        paramKind: {apiVersion: v1, kind: Unknown}
        matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets], resourceNames: [unknown]}]}
        validations: [{expression: "true"}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: unknown}, spec: {policyName: unknown, validationActions: [Deny]}}}
  - {send: "POST ~/secrets?dryRun=All", body: {metadata: {name: unknown}}, status: 422}

a-connection-gets-the-warnings-of-admission:
  - send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    body:
      metadata: {name: exec}
      spec:
        matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CONNECT], resources: [pods/exec], resourceNames: [warned]}]}
        validations: [{expression: "false", message: recorded}]
  - {send: POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings, body: {metadata: {name: exec}, spec: {policyName: exec, validationActions: [Warn]}}}
  - send: "GET ~/pods/warned/exec?command=a&stdout=1"
    status: 404
    warnings: ["Validation failed for ValidatingAdmissionPolicy 'exec' with binding 'exec': recorded"]

defaults-are-pruned:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: presets.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Preset, plural: presets}
        versions:
          - name: v1
            served: true
            storage: true
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  map: {type: object, additionalProperties: {type: object, properties: {a: {type: string}}, default: {a: a, other: a}}}
                  whole:
                    <<: &embedded {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
                    default: {apiVersion: v1, kind: A, metadata: {name: a, other: a}, kept: a}
                  part: {<<: *embedded, properties: {metadata: {type: object, default: {labels: {a: a}, other: a}, properties: {more: {type: string, default: a}}}}}
  - send: POST /apis/example.com/v1/presets?dryRun=All
    body: {apiVersion: example.com/v1, kind: Preset, metadata: *a, map: {a: null}, part: {apiVersion: v1, kind: A}}
    has: {/map/a: {a: a}, /whole/metadata: *a, /whole/kept: a, /part/metadata: {labels: {a: a}}}

brackets-in-a-path-of-a-scale-are-part-of-a-name:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: racks.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Rack, plural: racks}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
            subresources: {scale: {specReplicasPath: ".spec.sizes[0]", statusReplicasPath: .status.size}}
  - {send: GET /apis/example.com/v1/racks}
  - {send: POST /apis/example.com/v1/racks, body: {apiVersion: example.com/v1, kind: Rack, metadata: *a, spec: {sizes: [1]}}}
  - {send: GET /apis/example.com/v1/racks/a/scale, status: 500}
  - {send: PATCH /apis/example.com/v1/racks/a/scale, body: {spec: {replicas: 2}}, has: {/spec/replicas: 2}}

defaults-meet-transition-rules-and-those-of-metadata:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    body:
      metadata: {name: counters.example.com}
      spec:
        <<: &counters {group: example.com, scope: Cluster, names: {kind: Counter, plural: counters}}
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: integer, default: 1, x-kubernetes-validations: [{rule: self >= oldSelf}]}}}}}]
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    body:
      metadata: {name: counters.example.com}
      spec:
        <<: *counters
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: integer, default: 1, x-kubernetes-validations: [{rule: self > oldSelf}]}}}}}]
    status: 422
    has: {/details/causes/0/field: "spec.validation.openAPIV3Schema.properties[a].default"}
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    body:
      metadata: {name: counters.example.com}
      spec:
        <<: *counters
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {<<: *embedded, properties: {kind: {type: string, default: a b}}}}}}}]
    status: 422
    has: {/details/causes/0/field: "spec.validation.openAPIV3Schema.properties[a].properties[kind].default"}
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    body:
      metadata: {name: counters.example.com}
      spec:
        <<: *counters
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {<<: *embedded, properties: {metadata: {type: object, properties: {finalizers: {type: array, items: {type: string, default: a b}}}}}}}}}}]
    status: 422
    has: {/details/causes/0/field: "spec.validation.openAPIV3Schema.properties[a].properties[metadata].properties[finalizers].items.default"}

the-last-entry-of-a-repeated-manager-counts:
  - {send: POST ~/configmaps, body: {metadata: *a, data: {a: a, b: b}}}
  - send: PATCH ~/configmaps/a
    body:
      metadata:
        managedFields:
          - &applier {manager: a, operation: Apply, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {"f:data": {"f:a": {}}}}
          - {<<: *applier, fieldsV1: &last {"f:data": {"f:b": {}}}}
    has: {/metadata/managedFields/0/fieldsV1: *last, /metadata/managedFields/1: null}

a-manager-owns-an-item-whose-key-go-has-escaped:
  - {send: POST ~/podtemplates, body: {metadata: *a, template: {spec: {containers: [{name: a, image: a, env: [{name: "a&b", value: a}]}]}}}}
  - send: PATCH ~/podtemplates/a
    body:
      metadata:
        managedFields:
          - <<: *applier
            fieldsV1: {"f:template": {"f:spec": {"f:containers": {'k:{"name":"a"}': {"f:env": {'k:{"name":"a\u0026b"}': {"f:value": {}}}}}}}}
  - send: PATCH ~/podtemplates/a?fieldManager=b
    body: {apiVersion: v1, kind: PodTemplate, metadata: *a, template: {spec: {containers: [{name: a, env: [{name: "a&b", value: b}]}]}}}
    status: 409

a-deprecated-version-names-a-newer-one:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: relics.example.com}
      spec:
        group: example.com
        scope: Cluster
        names: {kind: Relic, plural: relics}
        versions:
          - &relic {name: v1, served: true, storage: false, deprecated: true, schema: {openAPIV3Schema: {type: object}}}
          - {<<: *relic, name: v2, storage: true, deprecated: false}
          - {<<: *relic, name: v3}
  - {send: GET /apis/example.com/v1/relics, warnings: ["example.com/v1 Relic is deprecated; use example.com/v2 Relic"]}
  - {send: GET /apis/example.com/v3/relics, warnings: [example.com/v3 Relic is deprecated]}

a-watch-refuses-an-unknown-include-object:
  - {send: "GET ~/pods?watch=1&timeoutSeconds=1&includeObject=a", status: 400, has: {/rows: null}}

a-token-request-has-the-name-of-its-account:
  - {send: POST ~/serviceaccounts/default/token, body: {metadata: *a}, status: 422, has: {/details/causes/0/field: metadata.name}}
  - {send: POST ~/serviceaccounts/default/token, body: {metadata: {namespace: a}}, status: 400}

an-overhead-without-a-class-is-refused-after-validation:
  - {send: POST ~/pods, body: {metadata: *a, spec: {overhead: {cpu: "1"}}}, status: 422}
  - send: POST ~/pods
    body: {metadata: *a, spec: {overhead: {cpu: "1"}, containers: [{name: a, image: a}]}}
    status: 403
    has: {/message: 'pods "a" is forbidden: pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead'}

the-table-of-an-address-has-the-resource-in-lower-case:
  - {send: POST /apis/networking.k8s.io/v1/ipaddresses, body: {metadata: {name: 192.0.2.99}, spec: {parentRef: {resource: A, name: B}}}}
  - {send: GET /apis/networking.k8s.io/v1/ipaddresses/192.0.2.99, has: {/rows/0/cells/1: a/B}}

tolerations-of-a-claim-have-no-limit:
  - send: POST /apis/resource.k8s.io/v1/namespaces/default/resourceclaims?dryRun=All
    body: {metadata: *a, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a, tolerations: [{}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}]}}]}}}

an-empty-list-resets-the-managers-in-any-body:
  - {send: POST ~/configmaps, body: {metadata: {name: a}, data: {a: a}}}
  - {send: "PUT ~/configmaps/a?dryRun=All", body: "--- {metadata: {name: a}, data: {a: a}}", has: {/metadata/managedFields/0/operation: Update}}
  - {send: "PUT ~/configmaps/a?dryRun=All", body: "--- {metadata: {name: a, managedFields: []}, data: {a: a}}", has: {/metadata/managedFields: null}}
  - {send: "PUT ~/configmaps/a?dryRun=All", body: '{"metadata": {"name": "a", "managedFields": [], "managedFields": []}, "data": {"a": "a"}}', has: {/metadata/managedFields: null}}
  - {send: PATCH ~/configmaps/a, body: {metadata: {managedFields: []}}, has: {/metadata/managedFields: null}}

a-status-without-a-spec-keeps-the-default-labels:
  - send: POST ~/replicationcontrollers
    body: {metadata: {name: labelled}, spec: {template: {metadata: {labels: {a: a}}, spec: {restartPolicy: Always, containers: [{name: a, image: a}]}}}}
  - {send: PUT ~/replicationcontrollers/labelled/status, body: {metadata: {name: labelled}}, has: {/metadata/labels/a: a}}
  - send: POST /apis/batch/v1/namespaces/default/jobs
    body: {metadata: {name: labelled}, spec: {template: {metadata: {labels: {a: a}}, spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}
  - {send: PUT /apis/batch/v1/namespaces/default/jobs/labelled/status, body: {metadata: {name: labelled}}, has: {/metadata/labels/a: a}}

an-apply-keeps-what-is-owned-as-a-whole-in-another-version:
  - send: POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    body:
      metadata: {name: wholes.whole.example.com}
      spec:
        group: whole.example.com
        scope: Cluster
        names: {kind: Whole, plural: wholes}
        versions:
          - name: v1
            served: true
            storage: true
            schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {
              hosts: {type: array, items: {type: string}, x-kubernetes-list-type: set},
              sizes: {type: object, additionalProperties: {type: string}, x-kubernetes-map-type: granular}}}}}}
          - name: v2
            served: true
            storage: false
            schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {
              hosts: {type: array, items: {type: string}, x-kubernetes-list-type: atomic},
              sizes: {type: object, additionalProperties: {type: string}, x-kubernetes-map-type: atomic}}}}}}
  - {send: GET /apis/whole.example.com/v2/wholes}
  - {send: "PATCH /apis/whole.example.com/v2/wholes/list?fieldManager=one", body: {apiVersion: whole.example.com/v2, kind: Whole, metadata: {name: list}, spec: {}}}
  - {send: "PATCH /apis/whole.example.com/v2/wholes/list?fieldManager=two", body: {apiVersion: whole.example.com/v2, kind: Whole, metadata: {name: list}, spec: {hosts: [a]}}}
  - {send: "PATCH /apis/whole.example.com/v1/wholes/list?fieldManager=one", body: {apiVersion: whole.example.com/v1, kind: Whole, metadata: {name: list}}, has: {/spec/hosts: [a]}}
  - {send: "PATCH /apis/whole.example.com/v2/wholes/map?fieldManager=one", body: {apiVersion: whole.example.com/v2, kind: Whole, metadata: {name: map}, spec: {}}}
  - {send: "PATCH /apis/whole.example.com/v2/wholes/map?fieldManager=two", body: {apiVersion: whole.example.com/v2, kind: Whole, metadata: {name: map}, spec: {sizes: {a: b}}}}
  - {send: "PATCH /apis/whole.example.com/v1/wholes/map?fieldManager=one", body: {apiVersion: whole.example.com/v1, kind: Whole, metadata: {name: map}}, has: {/spec/sizes/a: b}}

the-indexes-of-a-scaled-down-job-cannot-overlap:
  - send: POST /apis/batch/v1/namespaces/default/jobs
    body:
      metadata: {name: elastic}
      spec: {backoffLimitPerIndex: 1, completionMode: Indexed, completions: 3, template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}
  - {send: PATCH /apis/batch/v1/namespaces/default/jobs/elastic/status, body: {status: {failedIndexes: "0,2"}}}
  - {send: PATCH /apis/batch/v1/namespaces/default/jobs/elastic, body: {spec: {completions: 2, parallelism: 2}}}
  - {send: PATCH /apis/batch/v1/namespaces/default/jobs/elastic/status, body: {status: {completedIndexes: "0"}}, status: 422}
  - {send: PATCH /apis/batch/v1/namespaces/default/jobs/elastic/status, body: {status: {completedIndexes: "1"}}}

a-dry-run-creates-a-copy-with-its-version:
  - {send: "POST ~/configmaps?dryRun=All", body: &copy {metadata: {name: a, resourceVersion: "7"}}, status: 201, has: {/metadata/resourceVersion: "7"}}
  - {send: POST ~/configmaps, body: *copy, status: 500}
  - {send: POST ~/configmaps, body: {metadata: {name: a}}}
  - {send: "POST ~/configmaps?dryRun=All", body: *copy, status: 409, has: {/reason: AlreadyExists}}

# What request sequences are made of. $UID and $VERSION stand for the newest uid and resourceVersion that a server has
# returned in the sequence, $FIRST_UID and $FIRST_VERSION for the oldest, and $CONTINUE for its last continue token.
fixtures:
  - - /apis/apiextensions.k8s.io/v1/customresourcedefinitions
    - metadata: {name: widgets.example.com}
      spec:
        group: example.com
        scope: Namespaced
        names: {kind: Widget, plural: widgets}
        versions:
          - name: v1
            served: true
            storage: true
            selectableFields: [{jsonPath: .spec.color}]
            subresources: &subresources {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
            schema:
              openAPIV3Schema:
                type: object
                properties:
                  spec:
                    type: object
                    properties: &properties
                      replicas: {type: integer, maximum: 5}
                      color: {type: string, default: red, enum: [red, blue]}
                      fixed: {type: string, x-kubernetes-validations: [{rule: self == oldSelf}]}
                      tags: {type: array, items: {type: string}, x-kubernetes-list-type: set}
                      whole: {type: object, additionalProperties: {type: string}, x-kubernetes-map-type: atomic}
                      free: {type: object, nullable: true, x-kubernetes-preserve-unknown-fields: true}
                      ports:
                        type: array
                        x-kubernetes-list-type: map
                        x-kubernetes-list-map-keys: [name]
                        items: {type: object, required: [name], properties: {name: {type: string}, port: {type: integer}}}
                      hosts: {type: array, items: {type: string}, x-kubernetes-list-type: set}
                  status: &status {type: object, properties: {replicas: {type: integer}, phase: {type: string}}}
          - name: v2
            served: true
            storage: false
            selectableFields: [{jsonPath: .spec.color}, {jsonPath: .spec.fixed}]
            subresources: *subresources
            # The list `hosts` is atomic in this version.
            schema:
              openAPIV3Schema:
                type: object
                properties: {spec: {type: object, properties: {<<: *properties, hosts: {type: array, items: {type: string}}}}, status: *status}

options:
  write: [dryRun=All, dryRun=All, dryRun=, dryRun=Some, fieldValidation=Strict, fieldValidation=Strict, fieldValidation=Strict, fieldValidation=Ignore, fieldValidation=Warn,
          fieldValidation=strict, force=false, force=, fieldManager=%07, pretty=true, timeout=1m, timeout=a, includeObject=None, unknown=1]
  get: [resourceVersion=0, resourceVersion=$VERSION, resourceVersion=$FIRST_VERSION, resourceVersion=a, pretty=true, includeObject=Object, includeObject=a, limit=a, export=true]
  list: [limit=1, limit=1, limit=0, limit=-1, limit=a, continue=$CONTINUE, continue=$CONTINUE, continue=a, resourceVersion=0, resourceVersion=a,
         resourceVersion=$FIRST_VERSION, resourceVersion=$FIRST_VERSION&resourceVersionMatch=Exact, resourceVersion=$VERSION&resourceVersionMatch=NotOlderThan,
         resourceVersionMatch=Exact, resourceVersionMatch=a, labelSelector=a, labelSelector=a%3D1, "labelSelector=!a", "labelSelector=a+notin+(1,2)", labelSelector=a%3E1,
         labelSelector=a+b, fieldSelector=metadata.name%3Da, "fieldSelector=metadata.name!%3Da", fieldSelector=metadata.namespace%3Da, fieldSelector=spec.color%3Dred,
         fieldSelector=spec.nodeName%3D, fieldSelector=a, sendInitialEvents=true, allowWatchBookmarks=true, watch=false, timeoutSeconds=a, includeObject=None, dryRun=All]
  watch: [resourceVersion=$FIRST_VERSION, resourceVersion=$FIRST_VERSION, resourceVersion=$VERSION, resourceVersion=0, resourceVersion=a, resourceVersionMatch=NotOlderThan,
          resourceVersionMatch=Exact, sendInitialEvents=true, sendInitialEvents=true&resourceVersionMatch=NotOlderThan, sendInitialEvents=false&resourceVersionMatch=NotOlderThan,
          allowWatchBookmarks=true, labelSelector=a%3D1, fieldSelector=metadata.name%3Da, fieldSelector=a%3Da, limit=1, continue=a]
  delete: [dryRun=All, dryRun=Some, propagationPolicy=Orphan, propagationPolicy=Foreground, propagationPolicy=Background, propagationPolicy=a, propagationPolicy=,
           orphanDependents=true, orphanDependents=false, gracePeriodSeconds=0, gracePeriodSeconds=5, gracePeriodSeconds=-1, gracePeriodSeconds=a, uid=a, resourceVersion=1,
           ignoreStoreReadErrorWithClusterBreakingPotential=true]
  delete_body:
    - {apiVersion: v1, kind: DeleteOptions}
    - {apiVersion: meta.k8s.io/v1, kind: DeleteOptions}
    - {apiVersion: v1, kind: Status}
    - {dryRun: [All]}
    - {propagationPolicy: Foreground}
    - {propagationPolicy: Orphan}
    - {orphanDependents: false}
    - {gracePeriodSeconds: 7}
    - {gracePeriodSeconds: a}
    - {preconditions: {uid: $FIRST_UID}}
    - {preconditions: {uid: a}}
    - {preconditions: {resourceVersion: $FIRST_VERSION}}
    - {unknown: 1}

parts:
  - {metadata: {labels: {a: "1"}}}
  - {metadata: {labels: {a: "2", b: "2"}}}
  - {metadata: {labels: {a: null}}}
  - {metadata: {labels: {}}}
  - {metadata: {annotations: {a: "1"}}}
  - {metadata: {finalizers: [example.com/a]}}
  - {metadata: {finalizers: [example.com/b, example.com/a]}}
  - {metadata: {finalizers: []}}
  - {metadata: {finalizers: null}}
  - {metadata: {ownerReferences: [{apiVersion: v1, kind: Node, name: a, uid: a}]}}

unusual_parts:
  - {metadata: {uid: $UID}}
  - {metadata: {uid: $FIRST_UID}}
  - {metadata: {uid: a}}
  - {metadata: {resourceVersion: $VERSION}}
  - {metadata: {resourceVersion: $FIRST_VERSION}}
  - {metadata: {resourceVersion: "0"}}
  - {metadata: {resourceVersion: a}}
  - {metadata: {name: c}}
  - {metadata: {name: null}}
  - {metadata: {namespace: default}}
  - {metadata: {namespace: apidiff}}
  - {metadata: {generation: 7}}
  - {metadata: {creationTimestamp: null}}
  - {metadata: {deletionTimestamp: "2020-01-02T03:04:05Z"}}
  - {metadata: {managedFields: []}}
  - {metadata: {managedFields: [{}]}}
  - {metadata: {managedFields: [{manager: two, operation: Apply, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {"f:metadata": {"f:labels": {"f:a": {}}}}}]}}
  - {metadata: {labels: {a: 1}}}
  - {metadata: {labels: {"a b": a}}}
  - {metadata: {finalizers: [example.com/a, example.com/a]}}
  - {metadata: {unknown: 1}}
  - {metadata: null}
  - {unknown: 1}
  - {spec: {unknown: 1}}
  - {spec: null}
  - {status: null}
  - {kind: Secret}
  - {kind: null}
  - {apiVersion: example.com/v3}
  - {apiVersion: null}

scale_parts:
  - {spec: {replicas: 0}}
  - {spec: {replicas: 1}}
  - {spec: {replicas: 2}}
  - {spec: {replicas: 3}}
  - {spec: {replicas: 9}}
  - {spec: {replicas: -1}}
  - {status: {replicas: 2}}

raw_bodies: ["", "{", "[]", "null", "1", "{}", "{} {}", "a: b"]

subjects:
  - plural: configmaps
    objects: [{apiVersion: v1, kind: ConfigMap}]
    parts: [{data: {a: "1"}}, {data: {a: "2", b: "2"}}, {data: {b: null}}, {data: {}}, {binaryData: {c: YQ==}}]
  - plural: deployments
    subresources: [status, scale]
    objects:
      - apiVersion: apps/v1
        kind: Deployment
        spec: {selector: {matchLabels: {a: a}}, template: &template {metadata: {labels: {a: a}}, spec: {containers: [{name: a, image: a}]}}}
    parts:
      - {spec: {replicas: 1}}
      - {spec: {replicas: 2}}
      - {spec: {replicas: 0}}
      - {spec: {paused: false}}
      - {spec: {replicas: null, strategy: null}}
      - {spec: {template: {spec: {nodeSelector: {a: null}, containers: [{name: a, image: a, args: null, resources: {limits: {cpu: null}}}]}}}}
      - {spec: {strategy: {type: Recreate}}}
      - {spec: {template: {spec: {containers: [{name: a, image: b, args: [a]}]}}}}
      - {spec: {template: {spec: {containers: [{name: b, image: b, ports: [{containerPort: 80}]}, {name: a, image: a}]}}}}
      - {spec: {template: {spec: {containers: [{name: a, image: a, env: [{name: a}, {name: a, value: b}], resources: {limits: {cpu: 0.5}}}]}}}}
      - {status: {replicas: 2}}
      - {status: {conditions: [{type: a, status: "True"}]}}
  - plural: replicationcontrollers
    subresources: [status, scale]
    objects: [{apiVersion: v1, kind: ReplicationController, spec: {template: *template}}]
    parts: [{spec: {replicas: 2}}, {spec: {replicas: 3}}, {spec: {minReadySeconds: 1}}, {status: {replicas: 2}}]
  - plural: pods
    subresources: [status, resize, ephemeralcontainers]
    objects:
      - {apiVersion: v1, kind: Pod, spec: {automountServiceAccountToken: false, containers: [{name: a, image: a}]}}
      - {apiVersion: v1, kind: Pod, spec: {automountServiceAccountToken: false, containers: [{name: a, image: a}], nodeName: a}}
    parts:
      - {spec: {activeDeadlineSeconds: 5}}
      - {spec: {containers: [{name: a, image: b}]}}
      - {spec: {ephemeralContainers: [{name: b, image: a}]}}
      - {status: {phase: Succeeded}}
      - {status: {conditions: [{type: a, status: "True"}]}}
      - {}
  - plural: horizontalpodautoscalers
    subresources: [status]
    objects:
      - {apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, spec: &scaler {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}
      - {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, spec: *scaler}
    parts:
      - {spec: {maxReplicas: 4}}
      - {spec: {minReplicas: 2}}
      - {spec: {targetCPUUtilizationPercentage: 50}}
      - {spec: {metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}]}}
      - {status: {desiredReplicas: 2}}
  - plural: events
    objects:
      - {apiVersion: v1, kind: Event, involvedObject: &about {kind: Pod, namespace: apidiff, name: a}, reportingComponent: a, <<: &event {eventTime: "2020-01-02T03:04:05.000000Z", reportingInstance: a, action: a, reason: a, type: Normal}}
      - {apiVersion: events.k8s.io/v1, kind: Event, regarding: *about, reportingController: a, <<: *event}
    parts: [{message: a}, {message: b}, {note: a}, {series: {count: 2, lastObservedTime: "2020-01-02T03:04:06.000000Z"}}, {}]
  - plural: leases
    objects: [{apiVersion: coordination.k8s.io/v1, kind: Lease}]
    parts: [{spec: {holderIdentity: a}}, {spec: {holderIdentity: b, leaseDurationSeconds: 1}}, {spec: {}}]
  - plural: widgets
    subresources: [status, scale]
    objects: [{apiVersion: example.com/v1, kind: Widget, spec: {replicas: 1}}, {apiVersion: example.com/v2, kind: Widget}]
    parts:
      - {spec: {replicas: 2}}
      - {spec: {replicas: 9}}
      - {spec: {color: blue}}
      - {spec: {color: null}}
      - {spec: {fixed: a}}
      - {spec: {fixed: b}}
      - {spec: {tags: [a, b]}}
      - {spec: {tags: [c]}}
      - {spec: {hosts: [a, b]}}
      - {spec: {hosts: [c]}}
      - {spec: {whole: {a: a}}}
      - {spec: {whole: {b: b}}}
      - {spec: {whole: {b: null}}}
      - {spec: {free: {a: {b: [1]}}}}
      - {spec: {free: null}}
      - {spec: {ports: [{name: a, port: 1}]}}
      - {spec: {ports: [{name: b}, {name: a, port: 2}]}}
      - {status: {replicas: 2}}
      - {status: {phase: a}}

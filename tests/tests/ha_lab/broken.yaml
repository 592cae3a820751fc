# Each object with the annotation `why` is explained, and the text has to contain the annotation's value. `from` names a client.
# The test adds `image` and a short grace period to containers and pods.
{kind: Pod, metadata: {name: web, labels: {app: web}, annotations: {why: "No fault"}}, spec: {containers: [{name: a, ports: [{name: http, containerPort: 80}]}]}}
---
{kind: Pod, metadata: {name: guarded, labels: {app: guarded}}, spec: {containers: [{name: a}]}}
---
{kind: Pod, metadata: {name: image, annotations: {why: "does not have the image absent:1"}}, spec: {containers: [{name: a, image: "absent:1", imagePullPolicy: Never}]}}
---
{kind: Pod, metadata: {name: crash, annotations: {why: "log of a: no database"}}, spec: {containers: [{name: a, command: [sh, -c, "echo no database; exit 7"]}]}}
---
{kind: Pod, metadata: {name: command, annotations: {why: "/absent"}}, spec: {containers: [{name: a, command: [/absent]}]}}
---
{kind: Pod, metadata: {name: init, annotations: {why: "container first fails with the exit code 1"}}, spec: {initContainers: [{name: first, command: ["false"]}], containers: [{name: a}]}}
---
{kind: Pod, metadata: {name: key, annotations: {why: "couldn't find key absent"}}, spec: {containers: [{name: a, env: [{name: A, valueFrom: {configMapKeyRef: {name: kube-root-ca.crt, key: absent}}}]}]}}
---
{kind: Pod, metadata: {name: volume, annotations: {why: 'Cause: a volume is not ready'}}, spec: {volumes: [{name: v, secret: {secretName: absent}}], containers: [{name: a, volumeMounts: [{name: v, mountPath: /v}]}]}}
---
{kind: Pod, metadata: {name: unready, labels: {app: unready}}, spec: {containers: [{name: a, readinessProbe: {httpGet: {port: 81}, periodSeconds: 2}}]}}
---
{kind: Pod, metadata: {name: liveness, annotations: {why: "Liveness probe failed"}}, spec: {containers: [{name: a, livenessProbe: {tcpSocket: {port: 81}, periodSeconds: 1, failureThreshold: 1, terminationGracePeriodSeconds: 1}}]}}
---
{kind: Pod, metadata: {name: big, annotations: {why: "2 Insufficient cpu (worker-1, worker-2, the pod requests 900)"}}, spec: {containers: [{name: a, resources: {requests: {cpu: "900"}}}]}}
---
{kind: Pod, metadata: {name: selector, annotations: {why: "the pod selects disk=ssd"}}, spec: {nodeSelector: {disk: ssd}, containers: [{name: a}]}}
---
{kind: Pod, metadata: {name: gate, annotations: {why: "scheduling gate example.com/a"}}, spec: {schedulingGates: [{name: example.com/a}], containers: [{name: a}]}}
---
{kind: Pod, metadata: {name: scheduler, annotations: {why: "no scheduler with the name other"}}, spec: {schedulerName: other, containers: [{name: a}]}}
---
{kind: Pod, metadata: {name: claim, annotations: {why: "the StorageClass absent does not exist"}}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: data}}], containers: [{name: a}]}}
---
{kind: PersistentVolumeClaim, metadata: {name: data}, spec: {storageClassName: absent, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{kind: PersistentVolumeClaim, metadata: {name: unused, annotations: {why: "no pod uses the claim"}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: account, annotations: {why: "Create the ServiceAccount"}}
spec: {selector: {matchLabels: {app: account}}, template: {metadata: {labels: {app: account}}, spec: {serviceAccountName: absent, containers: [{name: a}]}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: nowhere, annotations: {why: "no node fits the DaemonSet"}}
spec: {selector: {matchLabels: {app: nowhere}}, template: {metadata: {labels: {app: nowhere}}, spec: {nodeSelector: {a: b}, containers: [{name: a}]}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: fails, annotations: {why: "exit code 1"}}
spec: {backoffLimit: 0, template: {spec: {restartPolicy: Never, containers: [{name: a, command: ["false"]}]}}}
---
{kind: Service, metadata: {name: web, annotations: {why: "No fault", from: guarded}}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}
---
{kind: Service, metadata: {name: typo, annotations: {why: "the most similar pod is web"}}, spec: {selector: {app: wep}, ports: [{port: 80}]}}
---
{kind: Service, metadata: {name: port, annotations: {why: "refuses connections to its port 8080; it declares 80/TCP"}}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
{kind: Service, metadata: {name: port-name, annotations: {why: "no pod has a TCP port of that name"}}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: https}]}}
---
{kind: Service, metadata: {name: account, annotations: {why: "Create the ServiceAccount"}}, spec: {selector: {app: account}, ports: [{port: 80}]}}
---
{kind: Service, metadata: {name: unready}, spec: {selector: {app: unready}, ports: [{port: 80}]}}
---
{kind: Service, metadata: {name: guarded, annotations: {why: "the NetworkPolicy default/guard drops connections from the pod web", from: web}}, spec: {selector: {app: guarded}, ports: [{port: 80}]}}
---
{kind: Service, metadata: {name: admitted, annotations: {why: "No fault", from: unready}}, spec: {selector: {app: guarded}, ports: [{port: 80}]}}
---
{kind: Service, metadata: {name: depends, annotations: {why: "Not known: it depends on the client"}}, spec: {selector: {app: guarded}, ports: [{port: 80}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: guard}
spec: {podSelector: {matchLabels: {app: guarded}}, ingress: [{from: [{podSelector: {matchLabels: {app: unready}}}], ports: [{port: 80}]}]}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: probe, annotations: {why: "Readiness probe failed"}}, spec: {defaultBackend: {service: {name: unready, port: {number: 80}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: port, annotations: {why: "has no port 81"}}, spec: {defaultBackend: {service: {name: web, port: {number: 81}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: class, annotations: {why: 'no IngressClass "nginx"'}}, spec: {ingressClassName: nginx, defaultBackend: {service: {name: web, port: {number: 80}}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: policy, annotations: {why: "drops connections from the gateway"}}, spec: {defaultBackend: {service: {name: guarded, port: {number: 80}}}}}
---
{kind: Namespace, metadata: {name: ending, annotations: {why: "the ConfigMap held stays until its finalizer example.com/hold"}}}
---
{kind: ConfigMap, metadata: {name: held, namespace: ending, finalizers: [example.com/hold]}}
---
{kind: Pod, metadata: {name: host-dns}, spec: {dnsPolicy: Default, containers: [{name: a}]}}
---
{kind: Service, metadata: {name: dns, annotations: {why: "Give it dnsPolicy: ClusterFirst", from: host-dns}}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{kind: Service, metadata: {name: headless, annotations: {why: "clients have to use 80"}}, spec: {clusterIP: None, selector: {app: web}, ports: [{port: 81, targetPort: 80}]}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: late, annotations: {why: "Not known: the Job was ended at its deadline"}}
spec: {activeDeadlineSeconds: 1, template: {spec: {restartPolicy: Never, containers: [{name: a, image: "absent:1", imagePullPolicy: Never}]}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: repaired, annotations: {why: "does not have the image"}}
spec: {selector: {matchLabels: {app: repaired}}, template: {metadata: {labels: {app: repaired}}, spec: {containers: [{name: a, image: "absent:1", imagePullPolicy: Never}]}}}
---
{kind: PersistentVolume, metadata: {name: released}, spec: {storageClassName: manual, claimRef: {namespace: default, name: again, uid: earlier}, capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /a}}}
---
{kind: PersistentVolume, metadata: {name: small}, spec: {storageClassName: manual, capacity: {storage: 1Ki}, accessModes: [ReadWriteOnce], hostPath: {path: /a}}}
---
kind: PersistentVolumeClaim
metadata: {name: again, annotations: {why: "released is Released: it still refers to a claim that was deleted; small has only 1Ki"}}
spec: {storageClassName: manual, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
{kind: Pod, metadata: {name: done, labels: {app: done}}, spec: {restartPolicy: Never, containers: [{name: a, command: ["true"]}]}}
---
{kind: Service, metadata: {name: done, annotations: {why: "have completed"}}, spec: {selector: {app: done}, ports: [{port: 80}]}}
---
# A program that a probe stops may exit with 0 too, and the Event about that may be lost.
{kind: Pod, metadata: {name: clean-end, annotations: {why: "by itself or because a probe"}}, spec: {containers: [{name: a, command: ["true"], livenessProbe: {tcpSocket: {port: 81}, initialDelaySeconds: 60}}]}}
---
# For faults between the nodes.
{kind: Pod, metadata: {name: near}, spec: {nodeName: worker-1, containers: [{name: a}]}}
---
{kind: Pod, metadata: {name: far, labels: {app: far}}, spec: {nodeName: worker-2, containers: [{name: a}]}}
---
{kind: Service, metadata: {name: far}, spec: {selector: {app: far}, ports: [{port: 80}]}}
---
# What a support bundle must not have.
{kind: Secret, metadata: {name: planted}, stringData: {password: PLANTED-in-a-secret}}
---
{kind: ConfigMap, metadata: {name: planted}, data: {password: PLANTED-in-a-map}}
---
kind: Pod
metadata: {name: planted, annotations: {note: PLANTED-in-an-annotation}}
spec:
  containers:
  - name: a
    command: [sh, -c, "echo PLANTED-in-a-command; sleep 1000"]
    env: [{name: URL, value: PLANTED-in-a-variable}, {name: P, valueFrom: {secretKeyRef: {name: planted, key: password}}}]
    readinessProbe: {exec: {command: [sh, -c, "echo probe with $P; exit 1"]}, periodSeconds: 3}

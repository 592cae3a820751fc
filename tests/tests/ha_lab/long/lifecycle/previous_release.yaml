# What a cluster has before its upgrade, beside the pods of `Traffic`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: notes.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: notes, kind: Note}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {text: {type: string}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: journal}
spec:
  selector: {matchLabels: {app: journal}}
  template:
    metadata: {labels: {app: journal}}
    spec:
      nodeSelector: {kubernetes.io/hostname: worker-1}
      containers:
      - name: journal
        image: nginx:stable
        command: [sh, -c, "echo started >> /data/journal; head -c 20000000 /dev/zero > /data/beyond-the-claim; exec sleep 86400"]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sized}
spec:
  selector: {matchLabels: {app: sized}}
  template:
    metadata: {labels: {app: sized}}
    spec:
      nodeSelector: {kubernetes.io/hostname: worker-1}
      # Kubernetes 1.37 has other defaults for the resources of a pod.
      resources: {requests: {memory: 32Mi}}
      containers:
      - name: web
        image: nginx:stable
        resources: {limits: {memory: 32Mi}}
---
# Users of the namespace could create this, and now only an administrator can.
apiVersion: apps/v1
kind: Deployment
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      nodeSelector: {kubernetes.io/hostname: worker-1}
      volumes: [{name: logs, hostPath: {path: /var/log}}]
      containers:
      - name: web
        image: nginx:stable
        ports: [{containerPort: 80, hostPort: 8080}]
        volumeMounts: [{name: logs, mountPath: /logs}]

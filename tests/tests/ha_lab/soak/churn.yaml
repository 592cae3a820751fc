# The objects of one round. The test replaces ROUND, so that no name comes twice.
apiVersion: v1
kind: Namespace
metadata: {name: round-ROUND}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: orders.round-ROUND.example.com}
spec:
  group: round-ROUND.example.com
  scope: Namespaced
  names: {kind: Order, plural: orders}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: v1
kind: Secret
metadata: {name: web, namespace: round-ROUND}
stringData: {ROUND_NAME: round-ROUND}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: round-ROUND}
spec:
  replicas: 6
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: nginx:stable
        envFrom: [{secretRef: {name: web}}]
        readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: round-ROUND}
spec:
  selector: {app: web}
  ports: [{port: 80}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: round-ROUND}
spec:
  defaultBackend: {service: {name: web, port: {number: 80}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web, namespace: round-ROUND}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{ports: [{port: 80}]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: calls, namespace: round-ROUND}
spec:
  completions: 10
  parallelism: 3
  template:
    spec:
      restartPolicy: OnFailure
      containers:
      - name: call
        image: nginx:stable
        command: [sh, -c, "until wget -qO /data/page http://web; do sleep 1; done"]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: round-ROUND}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Mi}}

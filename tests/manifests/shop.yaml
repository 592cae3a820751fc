# The application that the runbooks in docs/runbooks break and repair.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: payment, namespace: shop}
stringData: {key: example}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: orders, namespace: shop}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: nginx:stable
        envFrom: [{secretRef: {name: payment}}]
        volumeMounts: [{name: orders, mountPath: /data}]
      volumes: [{name: orders, persistentVolumeClaim: {claimName: orders}}]

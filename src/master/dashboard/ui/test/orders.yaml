# An application with limits, settings and a log, one without a pod, and one that never gets ready.
{ apiVersion: v1, kind: Namespace, metadata: { name: orders } }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: tuning, namespace: orders }
data: { CURRENCY: EUR, app.ini: "[cache]\nsize = 64\n" }
binaryData: { logo: /w== }
---
{ apiVersion: v1, kind: Secret, metadata: { name: database, namespace: orders }, stringData: { password: not-a-real-one } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: invoices, namespace: orders }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
---
{ apiVersion: v1, kind: Service, metadata: { name: api, namespace: orders }, spec: { selector: { app: api }, ports: [{ port: 80 }] } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: api, namespace: orders }
spec:
  replicas: 2
  selector: { matchLabels: { app: api } }
  template:
    metadata: { labels: { app: api } }
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: api
          image: nginx:stable
          # It keeps 40 MB in a volume that counts as its memory.
          command: [sh, -c, 'head -c 40000000 /dev/zero >/cache/fill; while :; do echo "order $((n += 1)) at $POD"; sleep 2; done']
          resources: { requests: { cpu: 50m, memory: 32Mi }, limits: { cpu: 500m, memory: 64Mi } }
          env:
            - { name: MODE, value: live }
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: CURRENCY, valueFrom: { configMapKeyRef: { name: tuning, key: CURRENCY } } }
            - { name: PASSWORD, valueFrom: { secretKeyRef: { name: database, key: password } } }
          volumeMounts: [{ name: tuning, mountPath: /etc/api }, { name: cache, mountPath: /cache }, { name: invoices, mountPath: /data }]
      volumes:
        - { name: tuning, configMap: { name: tuning } }
        - { name: cache, emptyDir: { medium: Memory } }
        - { name: invoices, persistentVolumeClaim: { claimName: invoices } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: mailer, namespace: orders }
spec:
  selector: { matchLabels: { app: mailer } }
  template:
    metadata: { labels: { app: mailer } }
    spec: { serviceAccountName: missing, containers: [{ name: mailer, image: "nginx:stable" }] }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: agent, namespace: orders }
spec:
  selector: { matchLabels: { app: agent } }
  template:
    metadata: { labels: { app: agent } }
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{ name: agent, image: "nginx:stable", readinessProbe: { tcpSocket: { port: 1 }, periodSeconds: 600 } }]

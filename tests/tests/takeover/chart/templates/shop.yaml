apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: a-password-of-the-shop}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: first}
spec: {greeting: "{{ .Values.greeting }}"}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 2
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: web
        image: nginx:stable
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
        envFrom: [{secretRef: {name: login}}]
        volumeMounts: [{name: cache, mountPath: /cache}]
      volumes: [{name: cache, emptyDir: {}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: postgresql
        image: localhost/postgresql:test
        command: [sh, -ec, '[ -e $PGDATA ] || initdb -U postgres --data-checksums --auth trust; exec postgres -k /tmp -c jit=off']
        env:
        - {name: PGDATA, value: /data/postgresql}
        - {name: PGUSER, value: postgres}
        - {name: PGHOST, value: 127.0.0.1}
        readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 2, timeoutSeconds: 5}
        lifecycle: {preStop: {exec: {command: [pg_ctl, stop, -m, fast, --no-wait]}}}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}

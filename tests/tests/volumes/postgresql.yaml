# PostgreSQL on a volume with a standby. The test replaces INTERVAL and SIZE.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: standby}
provisioner: kontiki.dev/local
volumeBindingMode: WaitForFirstConsumer
parameters: {standbyInterval: INTERVAL}
---
apiVersion: v1
kind: Service
metadata: {name: postgresql}
spec:
  type: NodePort
  selector: {app: postgresql}
  ports: [{port: 5432, nodePort: 30432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql}
spec:
  selector: {matchLabels: {app: postgresql}}
  template:
    metadata: {labels: {app: postgresql}}
    spec:
      containers:
      - name: postgresql
        image: localhost/postgresql:test
        imagePullPolicy: Never
        command:
        - sh
        - -ec
        - |
          if [ ! -e $PGDATA ]; then
            initdb -D $PGDATA.new -U postgres --data-checksums --auth trust
            echo 'host all all all trust' >> $PGDATA.new/pg_hba.conf
            mv $PGDATA.new $PGDATA
          fi
          exec postgres -h '*' -k /tmp -c jit=off -c max_wal_size=256MB
        env:
        - {name: PGDATA, value: /data/postgresql}
        - {name: PGUSER, value: postgres}
        - {name: PGHOST, value: 127.0.0.1}
        readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 1, timeoutSeconds: 5}
        # As the stop signal of PostgreSQL's own image: it does not wait for clients.
        lifecycle: {preStop: {exec: {command: [pg_ctl, stop, -m, fast, --no-wait]}}}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      storageClassName: standby
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: SIZE}}

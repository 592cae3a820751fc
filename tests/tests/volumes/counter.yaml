# A pod that appends its node and a number to a file, and its node and `stopped` when it is evicted.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: standby}
provisioner: kontiki.dev/local
volumeBindingMode: WaitForFirstConsumer
parameters: {standbyInterval: 1s}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: counter}
spec:
  selector: {matchLabels: {app: counter}}
  template:
    metadata:
      labels: {app: counter}
      annotations:
        pre.hook.backup.velero.io/command: '["sh", "-c", "echo flushed > /data/hook"]'
        post.hook.backup.velero.io/command: '["rm", "/data/hook"]'
    spec:
      containers:
      - name: counter
        image: nginx:stable
        imagePullPolicy: Never
        command:
        - sh
        - -c
        - |
          trap 'echo $NODE stopped >> /data/log; exit' TERM QUIT
          n=0
          while :; do n=$((n + 1)); echo $NODE $n >> /data/log; sleep 0.05; done
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      storageClassName: standby
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 10Mi}}

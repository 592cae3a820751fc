# Web servers behind a Service and an Ingress, and on each node a client that prints the result of each request.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - {name: web, image: "nginx:stable"}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  clusterIP: 10.96.7.1
  selector: {app: web}
  ports: [{port: 80}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  defaultBackend: {service: {name: web, port: {number: 80}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: client
        image: nginx:stable
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
        command:
        - sh
        - -c
        - |
          try() { kind=$1; shift; if said=$("$@" 2>&1); then echo $kind ok; else echo $kind failed: $said; fi; }
          while sleep 0.1; do
            try Service timeout 2 wget -qO /dev/null http://10.96.7.1
            try Ingress timeout 2 wget -qO /dev/null http://$NODE
            try DNS nslookup -type=a -timeout=2 -retry=1 web.default.svc.cluster.local
          done

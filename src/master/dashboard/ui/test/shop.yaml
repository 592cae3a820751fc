# A shop that works, a Deployment that does not, and a pod of another namespace.
{ apiVersion: v1, kind: Namespace, metadata: { name: shop } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: shop }
spec:
  replicas: 2
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{ name: web, image: "nginx:stable", ports: [{ containerPort: 80 }] }]
---
{ apiVersion: v1, kind: Service, metadata: { name: web, namespace: shop }, spec: { selector: { app: web }, ports: [{ port: 80 }] } }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: storefront, namespace: shop }
spec: { defaultBackend: { service: { name: web, port: { number: 80 } } } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: checkout, namespace: shop }
spec:
  selector: { matchLabels: { app: checkout } }
  template:
    metadata: { labels: { app: checkout } }
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{ name: checkout, image: "nginx:stable", envFrom: [{ secretRef: { name: payment } }] }]
---
apiVersion: v1
kind: Pod
metadata: { name: outsider, namespace: default }
spec:
  terminationGracePeriodSeconds: 0
  containers: [{ name: main, image: "nginx:stable", command: [sh, -c, 'echo "<img src=x onerror=alert(1)>"; sleep 1000'] }]

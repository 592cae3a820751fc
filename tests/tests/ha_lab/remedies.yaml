# As broken.yaml. The annotation `fix` is a script that follows the remedy, or `printed` for the command in the remedy itself.
# After it, the verdict has to be `No fault`. `request` has arguments of curl, which runs on a worker before each question.
{kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {containers: [{name: a, ports: [{containerPort: 80}]}]}}
---
{kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
kind: Pod
metadata:
  name: never
  annotations: {why: "Run `kontiki image import FILE` on that node", fix: "kontiki lab exec --dir $LAB worker-2 -- /proc/1/exe image import $IMAGE"}
spec: {nodeName: worker-2, containers: [{name: a, imagePullPolicy: Never}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: zero, annotations: {why: "is scaled to 0", fix: printed}}
spec: {replicas: 0, selector: {matchLabels: {app: zero}}, template: {metadata: {labels: {app: zero}}, spec: {containers: [{name: a}]}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: suspended, annotations: {why: "is suspended", fix: printed}}
spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: a, command: ["true"]}]}}}
---
kind: Namespace
metadata:
  name: shop
  annotations: {why: "Pod only is Pending", fix: "kubectl create secret generic absent -n shop"}
---
# The default one is created a moment after its namespace.
{kind: ServiceAccount, metadata: {name: own, namespace: shop}}
---
{kind: Pod, metadata: {name: only, namespace: shop}, spec: {serviceAccountName: own, containers: [{name: a, envFrom: [{secretRef: {name: absent}}]}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: scaled}
spec: {selector: {matchLabels: {app: scaled}}, template: {metadata: {labels: {app: scaled}}, spec: {containers: [{name: a}]}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: scaled
  annotations: {why: "needs resources.requests", fix: "kubectl set resources deployment/scaled --requests cpu=100m"}
spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: scaled}}
---
kind: Service
metadata:
  name: target-port
  annotations:
    why: "Set the Service's targetPort"
    fix: |
      kubectl patch service target-port -p '{"spec": {"ports": [{"port": 8080, "targetPort": 80}]}}'
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
# In the rest, the pods are ready and requests fail.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: protocol
  annotations:
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    request: "-H Host:protocol.example http://127.0.0.1/"
    why: "the gateway has answered a request with 502"
    fix: "kubectl annotate ingress protocol nginx.ingress.kubernetes.io/backend-protocol-"
spec: {rules: [{host: protocol.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: body
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "1"
    request: "-H Host:body.example -X GET -d long http://127.0.0.1/"
    why: "Raise or remove the annotation nginx.ingress.kubernetes.io/proxy-body-size"
    fix: "kubectl annotate ingress body nginx.ingress.kubernetes.io/proxy-body-size-"
spec: {rules: [{host: body.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: prefix
  annotations:
    request: "-H Host:prefix.example http://127.0.0.1/app"
    why: "the backend has answered a request with 404"
    fix: "kubectl annotate ingress prefix nginx.ingress.kubernetes.io/rewrite-target=/"
spec: {rules: [{host: prefix.example, http: {paths: [{path: /app, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: exact
  annotations:
    request: "-H Host:exact.example http://127.0.0.1/index.html"
    why: "a request for exact.example/index.html has matched no rule"
    fix: |
      kubectl patch ingress exact --type json -p '[{"op": "replace", "path": "/spec/rules/0/http/paths/0/pathType", "value": "Prefix"}]'
spec: {rules: [{host: exact.example, http: {paths: [{path: /, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}}]}
---
# The Event about the first state outlives it.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: warned
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: large
    why: proxy-body-size
    fix: "kubectl annotate ingress warned nginx.ingress.kubernetes.io/proxy-body-size-"
spec: {rules: [{host: warned.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}

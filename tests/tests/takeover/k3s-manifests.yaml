# A file of the administrator in k3s's folder of manifests.
apiVersion: v1
kind: ConfigMap
metadata: {name: from-manifests, namespace: kube-system}
data: {greeting: hello}

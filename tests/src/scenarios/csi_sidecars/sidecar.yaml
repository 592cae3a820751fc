# Runs a program on worker-1. The image's busybox has the commands that the driver runs.
apiVersion: apps/v1
kind: Deployment
metadata: {name: $PROGRAM, namespace: $NAMESPACE}
spec:
  selector: {matchLabels: {app: $PROGRAM}}
  template:
    metadata: {labels: {app: $PROGRAM}}
    spec:
      serviceAccountName: $ACCOUNT
      nodeSelector: {kubernetes.io/hostname: worker-1}
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: nginx:stable
        command: [sh, -c, "busybox --install -s /bin && exec /programs/$PROGRAM $ARGUMENTS"]
        securityContext: {privileged: true}
        env:
        - {name: NAMESPACE, value: $NAMESPACE}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        volumeMounts:
        - {name: programs, mountPath: /programs}
        - {name: socket, mountPath: /run/csi}
        - {name: registration, mountPath: /registration}
        - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
        - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
        - {name: data, mountPath: /csi-data-dir}
        - {name: dev, mountPath: /dev}
      volumes:
      - {name: programs, hostPath: {path: $DIRECTORY}}
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/hostpath, type: DirectoryOrCreate}}
      - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
      - {name: pods, hostPath: {path: /var/lib/kubelet/pods, type: DirectoryOrCreate}}
      - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
      - {name: data, hostPath: {path: /var/lib/hostpath, type: DirectoryOrCreate}}
      - {name: dev, hostPath: {path: /dev}}

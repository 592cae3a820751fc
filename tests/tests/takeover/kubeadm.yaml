# The test replaces ADDRESS and KUBERNETES.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: ADDRESS}
nodeRegistration: {taints: [], imagePullPolicy: Never}
patches: {directory: /run/patches}
timeouts: {controlPlaneComponentHealthCheck: 90s}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: KUBERNETES
controlPlaneEndpoint: ADDRESS
networking: {podSubnet: 10.244.0.0/16}
dns: {imageTag: test}
etcd: {local: {imageTag: 3.4.0}}
apiServer:
  extraArgs: [{name: encryption-provider-config, value: /encryption/config.yaml}]
  extraVolumes: [{name: encryption, hostPath: /etc/kubernetes/encryption, mountPath: /encryption}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
maxPods: 50
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
conntrack: {maxPerCore: 0}

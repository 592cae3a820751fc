apiVersion: kontiki.dev/v1
kind: MachineConfig
role: master-worker
cluster:
  endpoints:
  - api.example.com:6443
  - 192.0.2.10:6443
  - "[2001:db8::1]:6443"
  caPin: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  init:
    ca:
      certificate: |
        -----BEGIN CERTIFICATE-----
        AAAA
        -----END CERTIFICATE-----
      key: |
        -----BEGIN PRIVATE KEY-----
        AAAA
        -----END PRIVATE KEY-----
    masterToken: aaaaaa.0123456789abcdef
    workerToken: bbbbbb.0123456789abcdef
disks:
  state: /dev/vdb
registries:
  docker.io:
    mirrors:
    - https://mirror.example.com
    - http://192.0.2.5:5000
  lab.example.com:
    skipVerify: true
  "registry.example.com:5000":
    username: reader
    password: hunter2
    ca: |
      -----BEGIN CERTIFICATE-----
      BBBB
      -----END CERTIFICATE-----
time:
  servers:
  - "192.0.2.1"
  - ntp.example.com
kernel:
  arguments:
  - mitigations=off
  - console=ttyS0,115200
  sysctls:
    net.ipv4.tcp_congestion_control: bbr
    vm.max_map_count: "262144"
files:
- path: /var/lib/example/motd
  content: |
    Hello.
  mode: "0644"
- path: /etc/cni/net.d/10-x.conf
  content: "{}"
  mode: "0600"
machineAPI:
  ca: |
    -----BEGIN CERTIFICATE-----
    AAAA
    -----END CERTIFICATE-----
  certificate: |
    -----BEGIN CERTIFICATE-----
    CCCC
    -----END CERTIFICATE-----
  key: |
    -----BEGIN PRIVATE KEY-----
    CCCC
    -----END PRIVATE KEY-----
api:
  names:
  - kubernetes.example.com
kubelet:
  maxPods: 50
log:
  level: debug
network:
  links:
  - addresses:
    - 192.0.2.10/24
    - 2001:db8::10/64
    mtu: 9000
    name: eth0
    routes:
    - via: "192.0.2.1"
    - metric: 100
      to: 198.51.100.0/24
      via: "192.0.2.2"
  - dhcp: true
    mac: "52:54:00:12:34:56"
  nameservers:
  - "192.0.2.1"
  - 2001:db8::53
  podCIDR: 10.1.0.0/16
  searchDomains:
  - example.com
node:
  ip: "192.0.2.10"
  labels:
    example.com/rack: "7"
    topology.kubernetes.io/zone: a
  name: m1
  taints:
  - effect: NoSchedule
    key: example.com/gpu
    value: "true"
  - effect: PreferNoSchedule
    key: example.com/slow

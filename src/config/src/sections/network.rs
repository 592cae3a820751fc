//! Pods, Services, DNS, Ingresses and load balancers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use kontiki_base::DualStack;

use crate::forms;
use crate::setting::Audience::{All, Masters, Workers};
use crate::value::choice;
use crate::value::kinds::{BgpPeer, PortRange};

choice! {
    /// What connects pods to the network.
    pub enum Cni as "NAME" {
        Kontiki = "kontiki",
        /// A CNI plugin that the administrator installs.
        None = "none",
    }
}

choice! {
    /// What answers at the address of the cluster's DNS.
    pub enum DnsServer as "NAME" {
        /// The agent of each node.
        Kontiki = "kontiki",
        /// The endpoints of the Service that has the address.
        None = "none",
    }
}

choice! {
    /// How packets reach pods of other nodes.
    #[derive(Default)]
    pub enum NetworkMode as "MODE" {
        /// In VXLAN packets between the nodes; works if the nodes can reach each other by UDP.
        #[default]
        Vxlan = "vxlan",
        /// Unencapsulated to nodes on the same link, and in VXLAN packets to all others.
        VxlanCrossSubnet = "vxlan-cross-subnet",
        /// Unencapsulated; all nodes must be on one link, which forwards packets of pods.
        HostGw = "host-gw",
        /// Encrypted with WireGuard; nodes in other modes are unreachable.
        WireGuard = "wireguard",
    }
}

impl NetworkMode {
    /// Whether this mode has a VXLAN link.
    pub fn has_vxlan(self) -> bool {
        matches!(self, NetworkMode::Vxlan | NetworkMode::VxlanCrossSubnet)
    }
}

choice! {
    /// Whether nodes enforce NetworkPolicies.
    pub enum NetworkPolicyMode as "MODE" {
        Enforce = "enforce",
        /// They are enforced, and the kernel logs dropped packets.
        Log = "log",
        /// Kontiki does not enforce them; an add-on may.
        Off = "off",
    }
}

choice! {
    /// Whether the built-in gateway serves Ingresses and the Gateway API.
    pub enum GatewayMode as "MODE" {
        On = "on",
        /// It does, and logs each request.
        Log = "log",
        Off = "off",
    }
}

choice! {
    /// Whether pods may connect to the cloud's metadata service.
    pub enum MetadataAccess as "ACCESS" {
        Deny = "deny",
        Allow = "allow",
    }
}

crate::settings! {
    /// Pods, Services, DNS and Ingresses. The ranges and the domain are fixed, except that a second
    /// family can be added.
    #[section("network", All)]
    pub struct NetworkSettings {
        /// Range of pod addresses, or one of each family
        #[setting(Cluster, Never, computed("10.244.0.0/16, and fd00:10:244::/56 for IPv6"))]
        pub pod_cidr: DualStack<IpNet> = "10.244.0.0/16",
        /// Range of Service addresses, or one of each family; the first is the primary family
        #[setting(Cluster, Never, computed("10.96.0.0/12, and fd00:10:96::/112 for IPv6"))]
        pub service_cidr: DualStack<IpNet> = "10.96.0.0/12",
        /// Port range of NodePort Services
        #[setting(Cluster, Never)]
        pub node_port_range: PortRange = "30000-32767",
        /// Address of the cluster's DNS service
        #[setting(Cluster, Never, computed("the tenth address of the Service range"))]
        pub dns_address: IpAddr,
        /// DNS domain of the cluster
        #[setting(Cluster, Never, form(forms::dns_name), shown_as("DOMAIN"))]
        pub domain: String = "cluster.local",
        /// DNS server: kontiki, or none for one that you run behind a Service with the DNS address
        #[setting(Cluster, Restart)]
        pub dns: DnsServer = "kontiki",
        /// Pod network: kontiki, or none for a CNI plugin that you install
        #[setting(Cluster, Restart)]
        pub cni: Cni = "kontiki",
        /// Pod network between nodes: vxlan, wireguard (encrypted), host-gw (direct routes, on one
        /// link only) or vxlan-cross-subnet (direct routes where nodes share a link)
        #[setting(Cluster, Restart)]
        pub mode: NetworkMode = "vxlan",
        /// Whether VXLAN may connect nodes of different sites, neither encrypted nor authenticated
        #[setting(Cluster, Restart)]
        pub unencrypted_sites: bool = "false",
        /// MTU of pods
        #[setting(Machine, Restart, used_by(Workers), range(576, 65_535), shown_as("BYTES"),
            computed("the largest that fits the link between the nodes"))]
        pub mtu: Option<u32>,
        /// Bridge of the pod network
        #[setting(Local, Reboot, used_by(Workers), form(forms::link_name), shown_as("LINK"))]
        pub bridge: String = "kontiki0",
        /// Access of pods to the cloud's metadata service, which exposes secrets of the machine
        #[setting(Machine, Restart, used_by(Workers))]
        pub metadata_access: MetadataAccess = "deny",
        /// NetworkPolicies: enforce, log (enforce, and let the kernel log what is dropped), or off
        /// for an add-on that enforces them
        #[setting(Cluster, Restart)]
        pub policies: NetworkPolicyMode = "enforce",
        /// Ingresses and the Gateway API: on, log (on, with a line for each request), or off for a
        /// controller that you install
        #[setting(Cluster, Restart)]
        pub gateway: GatewayMode = "on",
        /// Port of Ingresses for HTTP
        #[setting(Cluster, Restart, range(1, 65_535))]
        pub ingress_http_port: u16 = "80",
        /// Port of Ingresses for HTTPS
        #[setting(Cluster, Restart, range(1, 65_535))]
        pub ingress_https_port: u16 = "443",
        /// Address ranges of load balancers in front of the gateway, whose X-Forwarded-For names
        /// the client
        #[setting(Machine, Restart, used_by(Workers))]
        pub gateway_trusted_proxies: Vec<IpNet>,
        /// Whether the trusted proxies name the client with the PROXY protocol instead
        #[setting(Machine, Restart, used_by(Workers))]
        pub gateway_proxy_protocol: bool = "false",
        /// Time after which the gateway closes an idle connection of a client; longer than a load
        /// balancer in front of it keeps one
        #[setting(Machine, Restart, used_by(Workers))]
        pub gateway_idle_timeout: Duration = "75s",
        /// Address range for Services of type LoadBalancer, or one of each family, on the nodes'
        /// link
        #[setting(Cluster, Restart, used_by(Masters),
            computed("none, they get the nodes' addresses"))]
        pub load_balancer_pool: Option<DualStack<IpNet>>,
    }
}

impl NetworkSettings {
    /// The mode of the built-in pod network; `None` if a CNI plugin replaces it.
    pub fn built_in_mode(&self) -> Option<NetworkMode> {
        (self.cni == Cni::Kontiki).then_some(self.mode)
    }

    /// The ports of Ingresses for HTTP and HTTPS; `None` if the built-in gateway is off.
    pub fn ingress_ports(&self) -> Option<(u16, u16)> {
        let ports = (self.ingress_http_port, self.ingress_https_port);
        (self.gateway != GatewayMode::Off).then_some(ports)
    }
}

choice! {
    /// What forwards the packets to Services.
    #[derive(Default)]
    pub enum ProxyMode as "MODE" {
        /// IPVS if the kernel supports it, else nftables.
        #[default]
        Auto = "auto",
        /// The proxy does not start if the kernel does not support it.
        Ipvs = "ipvs",
        Nftables = "nftables",
        /// Another proxy serves the Services. The node only keeps its DNS address, and its rules
        /// that reject packets.
        None = "none",
    }
}

crate::settings! {
    /// The service proxy.
    #[section("proxy", Workers)]
    pub struct ProxySettings {
        /// Service proxy: ipvs, nftables, auto for ipvs where the kernel supports it, or none to
        /// leave Services to kube-proxy or Cilium
        #[setting(Machine, Restart, used_by(All))]
        pub mode: ProxyMode = "auto",
        /// Address of the service proxy's /healthz and /livez
        #[setting(Machine, Restart, used_by(All),
            computed("0.0.0.0:10256, with IPv6 [::]:10256"))]
        pub healthz_bind_address: SocketAddr = "0.0.0.0:10256",
        /// Address of the service proxy's /metrics
        #[setting(Machine, Restart)]
        pub metrics_bind_address: SocketAddr = "127.0.0.1:10249",
    }
}

crate::settings! {
    /// How a node announces the addresses of load balancers to routers.
    #[section("bgp", Workers)]
    pub struct BgpSettings {
        /// Routers that this node announces the addresses of the pool to, as ADDRESS=AS-NUMBER
        #[setting(Machine, Restart)]
        pub peers: Vec<BgpPeer>,
        /// AS number of this node
        #[setting(Machine, Restart, range(1, 4_294_967_295))]
        pub asn: Option<u32>,
    }
}

//! The replicated store.

use std::net::IpAddr;
use std::time::Duration;

use crate::value::kinds::Size;

crate::settings! {
    /// The replicated store.
    #[section("store", Masters)]
    pub struct StoreSettings {
        /// Port for connections from other masters; 0 for a cluster that always has one master
        #[setting(Local, Restart)]
        pub peer_port: u16 = "2380",
        /// Address for connections from other masters
        #[setting(Local, Restart, computed("api.advertiseAddress"))]
        pub peer_address: IpAddr,
        /// New addresses of other masters as `HOST[:PORT]`, for the first start after all masters
        /// have moved
        #[setting(Local, Restart)]
        pub peers: Vec<String>,
        /// Time between the leader's heartbeats, from 20ms to 1m
        #[setting(Cluster, Restart)]
        pub heartbeat_interval: Duration = "70ms",
        /// Longest time that a slow or busy master waits for its leader, up to 30s
        #[setting(Cluster, Restart)]
        pub election_timeout_max: Duration = "5s",
        /// Size of the store above which new objects are refused, at least 8Mi
        #[setting(Cluster, Live)]
        pub quota: Size = "4Gi",
        /// Time for which the changes of people and tools are kept; 0s keeps none
        #[setting(Cluster, Live)]
        pub history_retention: Duration = "168h",
    }
}

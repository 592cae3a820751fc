//! Counts the open connections of each client, for servers that do not use the HTTP listener.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The number of connections of each client.
#[derive(Clone, Debug, Default)]
pub struct ConnectionsPerClient(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    by_client: HashMap<IpAddr, usize>,
    total: usize,
}

/// An open connection, counted until it is dropped.
#[derive(Debug)]
pub struct CountedConnection(ConnectionsPerClient, IpAddr);

impl ConnectionsPerClient {
    /// Counts a new connection if `has_room` accepts the client's present count and the total.
    pub fn admit(
        &self,
        client: IpAddr,
        has_room: impl FnOnce(usize, usize) -> bool,
    ) -> Option<CountedConnection> {
        let mut counts = self.0.lock();
        let count = counts.by_client.get(&client).copied().unwrap_or_default();
        has_room(count, counts.total).then(|| {
            counts.by_client.insert(client, count + 1);
            counts.total += 1;
            CountedConnection(self.clone(), client)
        })
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        counts.total -= 1;
        match counts.by_client.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.by_client.remove(&self.1)),
        }
    }
}

/// The key under which a client is counted. IPv6 addresses are grouped by subnet, because one
/// client controls a whole subnet.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        v4 => v4,
    }
}

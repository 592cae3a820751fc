//! Computes the difference between two configurations, as the changes that the node agent sends to
//! the proxy process. No I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::config::{
    GatewayBackend, GatewayConfig, HostKey, ProxyListener, SocketPort, VirtualHost, WeightedBackend,
};

/// A change of the configuration. `None` removes something.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyConfigChange {
    /// The endpoints of a backend.
    Backend {
        /// The name of the backend.
        name: String,
        /// The new backend.
        backend: Option<GatewayBackend>,
    },
    /// A virtual host.
    Host {
        /// The port and name of the host.
        key: HostKey,
        /// The new host.
        host: Option<VirtualHost>,
    },
    /// The backends of a TCP or UDP port.
    Stream {
        /// The port.
        port: SocketPort,
        /// The new backends.
        backends: Option<Vec<WeightedBackend>>,
    },
    /// A port to listen on. Its socket is passed with the message as a file descriptor.
    Listen {
        /// The port of the socket.
        port: SocketPort,
        /// How it is served.
        listener: ProxyListener,
    },
    /// A port that is no longer served.
    Close {
        /// The port.
        port: SocketPort,
    },
}

/// The changes from one configuration to another, except for listeners. Backends are added before
/// the routes that use them.
pub fn difference(old: &GatewayConfig, new: &GatewayConfig) -> Vec<ProxyConfigChange> {
    let mut changes = Vec::new();
    let mut removed_backends = Vec::new();
    for_each_change(&old.backends, &new.backends, |name, backend| {
        let change = ProxyConfigChange::Backend {
            name: name.clone(),
            backend: backend.cloned(),
        };
        match backend {
            Some(_) => changes.push(change),
            None => removed_backends.push(change),
        }
    });
    for_each_change(&old.streams, &new.streams, |port, backends| {
        changes.push(ProxyConfigChange::Stream {
            port: *port,
            backends: backends.cloned(),
        });
    });
    for_each_change(&old.hosts, &new.hosts, |key, host| {
        changes.push(ProxyConfigChange::Host {
            key: key.clone(),
            host: host.cloned(),
        });
    });
    changes.append(&mut removed_backends);
    changes
}

fn for_each_change<K: Ord, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    mut on_change: impl FnMut(&K, Option<&V>),
) {
    for (key, value) in new {
        if old.get(key) != Some(value) {
            on_change(key, Some(value));
        }
    }
    for key in old.keys().filter(|key| !new.contains_key(key)) {
        on_change(key, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_is_sent() {
        let key = |name: &str| HostKey {
            port: 80,
            hostname: name.into(),
        };
        let mut old = GatewayConfig::default();
        old.backends.insert("a".into(), GatewayBackend::default());
        old.backends.insert("b".into(), GatewayBackend::default());
        old.hosts.insert(key("one"), VirtualHost::default());
        old.hosts.insert(key("two"), VirtualHost::default());
        let mut new = old.clone();
        assert_eq!(difference(&old, &new), []);
        new.backends.remove("a");
        new.backends.insert("c".into(), GatewayBackend::default());
        new.hosts.remove(&key("one"));
        let changes = difference(&old, &new);
        let expected = [
            ProxyConfigChange::Backend {
                name: "c".into(),
                backend: Some(GatewayBackend::default()),
            },
            ProxyConfigChange::Host {
                key: key("one"),
                host: None,
            },
            ProxyConfigChange::Backend {
                name: "a".into(),
                backend: None,
            },
        ];
        assert_eq!(changes, expected);
        let line = serde_json::to_string(&changes[1]).expect("JSON");
        assert_eq!(
            serde_json::from_str::<ProxyConfigChange>(&line).expect("the same"),
            changes[1]
        );
    }
}

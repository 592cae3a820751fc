//! The programs of `podprograms/`, which a worker writes to its disk.

/// The shim that containerd starts for each pod.
pub(crate) static SHIM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kontiki-shim"));
/// The CNI plugin of the built-in pod network.
pub(crate) static CNI: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kontiki-cni"));

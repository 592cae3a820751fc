//! Runs the plugin as a runtime does, in network namespaces without a default route.

mod plugin {
    mod host_ports;
    mod network;
    mod support;
}

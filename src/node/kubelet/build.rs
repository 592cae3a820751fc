//! Generates the clients of the runtime and of CSI and DRA drivers from their proto files, without
//! protoc, and the servers that the tests' fakes need.

fn main() {
    let client_files = [
        "cri.proto",
        "containerd_content.proto",
        "containerd_events.proto",
        "containerd_snapshots.proto",
        "csi.proto",
        "dra_health.proto",
        "dra_health_v1.proto",
        "dra_v1.proto",
        "dra_v1beta1.proto",
        "plugin_registration.proto",
    ];
    // The kubelet itself serves some or all services of these files.
    let served_files = ["device_plugin.proto", "pod_resources.proto"];
    // `health.proto` is gRPC's health checking protocol, for the gRPC probes of containers.
    for f in client_files
        .iter()
        .chain(&served_files)
        .chain(&["health.proto"])
    {
        println!("cargo::rerun-if-changed=proto/{f}");
    }
    let compile = |files: &[&str]| protox::compile(files, ["proto"]).expect("the files compile");
    tonic_prost_build::configure()
        .build_server(false)
        .compile_fds(compile(&[&client_files[..], &["health.proto"]].concat()))
        .expect("code can be generated");
    // `v1beta1` is the package of the device plugin API. Its allocation responses are saved in a
    // checkpoint file.
    tonic_prost_build::configure()
        .type_attribute(
            ".v1beta1",
            "#[derive(serde::Serialize, serde::Deserialize)]",
        )
        .compile_fds(compile(&served_files))
        .expect("code can be generated");
    let out_dir = std::env::var_os("OUT_DIR").expect("cargo sets it");
    // `pod_resources.proto` has the package `v1` too, and has replaced this client.
    let dra_health = std::path::Path::new(&out_dir).join("dra_health");
    std::fs::create_dir_all(&dra_health).expect("the directory can be made");
    tonic_prost_build::configure()
        .build_server(false)
        .extern_path(".v1alpha1", "crate::resources::dra::health::v1alpha1")
        .out_dir(dra_health)
        .compile_fds(compile(&["dra_health_v1.proto"]))
        .expect("code can be generated");
    let servers = std::path::Path::new(&out_dir).join("servers");
    std::fs::create_dir_all(&servers).expect("the directory can be made");
    tonic_prost_build::configure()
        .build_client(false)
        .generate_default_stubs(true)
        .extern_path(".runtime.v1", "crate::runtime::cri::v1")
        .extern_path(
            ".containerd.services.content.v1",
            "crate::runtime::cri::content",
        )
        .extern_path(
            ".containerd.services.events.v1",
            "crate::runtime::cri::containerd",
        )
        .extern_path(
            ".containerd.services.snapshots.v1",
            "crate::runtime::cri::snapshots",
        )
        .extern_path(".csi.v1", "crate::volumes::plugins::csi::v1")
        .extern_path(
            ".k8s.io.kubelet.pkg.apis.dra.v1",
            "crate::resources::dra::client::v1",
        )
        .extern_path(".v1alpha1", "crate::resources::dra::health::v1alpha1")
        .extern_path(".pluginregistration", "crate::plugin_watcher::v1")
        .out_dir(servers)
        .compile_fds(compile(&client_files))
        .expect("code can be generated");
}

//! Build script: generates a gRPC client for etcd without protoc. `make bench-ha` uses it to
//! compare etcd with Kontiki's store.

fn main() {
    println!("cargo::rerun-if-changed=proto/etcd.proto");
    let descriptors = protox::compile(["etcd.proto"], ["proto"]).expect("the proto file compiles");
    tonic_prost_build::configure()
        .build_server(false)
        .bytes(".")
        .compile_fds(descriptors)
        .expect("code can be generated");
}

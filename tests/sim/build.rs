//! Compiles the sources of `kontiki-raft` for simulated machines. Unlike a cargo feature, the `cfg`
//! cannot reach another package of the build.

fn main() {
    println!("cargo::rustc-cfg=simulation");
    println!("cargo::rerun-if-changed=../../raft/proto/peer.proto");
    let descriptors = protox::compile(["peer.proto"], ["../../raft/proto"]);
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(descriptors.expect("the proto file compiles"))
        .expect("code can be generated");
}

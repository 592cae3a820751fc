//! Replays upstream's recorded answers against an API server without controllers, on an empty
//! store. `docs/internals/api-differences.md` explains the output.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Result, ensure};
use xtask::process::{Run, command};

use crate::host::TestHost;
use crate::master::TestMaster;
use crate::process::{kontiki_path, program_serving, served_version};

/// The version of the server whose answers were recorded.
const RECORDED_VERSION: &str = "1.36";

/// `only` selects cases unless it is empty. The variable `OUT` can name a file for the results.
///
/// # Errors
/// An answer differs without a known cause.
pub fn run(recordings: &str, only: &str) -> Result<()> {
    ensure!(
        Path::new(recordings).join("apicheck.py").exists(),
        "RECORDINGS=DIR must name the directory with apicheck.py; the recordings are not in this \
         repository"
    );
    let program = program_serving(&kontiki_path()?, served_version(RECORDED_VERSION)?)?;
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&program, 1)?;
    // The type of the key that signs tokens and the Service range are those of the recorded server.
    let pki = master.path("config/pki");
    DirBuilder::new().recursive(true).mode(0o700).create(&pki)?;
    command(
        "openssl",
        "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out",
    )
    .arg(pki.join("sa.key"))
    .read()?;
    let options = "server --node-bind-address 127.0.0.1 --node-ip 127.0.0.1 --store-peer-port 0 \
        --api-port 16443 --network-service-cidr 10.96.0.0/16 --controllers";
    master.start(&Vec::from_iter(options.split(' ').chain([""])))?;

    let mut replay = command("python3", "-B tests/scripts/apicheck_replay.py");
    replay.args([recordings, "--b-kubeconfig"]);
    replay.arg(master.path("config/admin.kubeconfig"));
    replay.args(["--replay", &format!("{recordings}/recorded-1.36.json.gz")]);
    let out = std::env::var("OUT").unwrap_or_default();
    for (option, value) in [("--only", only), ("--out", &out)] {
        if !value.is_empty() {
            replay.args([option, value]);
        }
    }
    replay.run()
}

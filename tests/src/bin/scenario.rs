//! The program behind `make apicheck`, `crdcheck`, `go-operator` and `csi-sidecars`.

use anyhow::{Result, bail};
use kontiki_tests::scenarios::{apicheck, crdcheck, csi_sidecars, go_operator};

const USAGE: &str = "usage: scenario COMMAND, in the root of the repository
  apicheck DIR ONLY  replays upstream's recorded answers, with '' all of them
  crdcheck DIR       installs and uses published CRDs
  go-operator PATH   runs an operator on client-go through the loss of leaders
  csi-sidecars DIR   runs Kubernetes' CSI sidecars";

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["apicheck", dir, only] => apicheck::run(dir, only),
        ["crdcheck", dir] => crdcheck::run(dir),
        ["go-operator", operator] => go_operator::run(operator),
        ["csi-sidecars", dir] => csi_sidecars::run(dir),
        _ => bail!(USAGE),
    }
}

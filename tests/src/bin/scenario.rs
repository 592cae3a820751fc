//! The program behind `make apicheck`, `crdcheck`, `go-operator`, `csi-sidecars` and `helm-addon`.

use anyhow::{Result, bail};
use kontiki_tests::scenarios::{apicheck, crdcheck, csi_sidecars, go_operator, helm_addon};

const USAGE: &str = "usage: scenario COMMAND, in the root of the repository
  apicheck DIR ONLY  replays upstream's recorded answers, with '' all of them
  crdcheck DIR       installs and uses published CRDs
  go-operator PATH   runs an operator on client-go through the loss of leaders
  csi-sidecars DIR   runs Kubernetes' CSI sidecars
  helm-addon HELM IMAGE  installs, upgrades and removes a chart through an Addon";

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["apicheck", dir, only] => apicheck::run(dir, only),
        ["crdcheck", dir] => crdcheck::run(dir),
        ["go-operator", operator] => go_operator::run(operator),
        ["csi-sidecars", dir] => csi_sidecars::run(dir),
        ["helm-addon", helm, image] => helm_addon::run(helm, image),
        _ => bail!(USAGE),
    }
}

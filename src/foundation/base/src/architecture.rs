//! [`Architecture`]: the processors for which there are releases.

use std::fmt;
use std::str::FromStr;

/// An architecture, with the name that Debian, OCI and Kubernetes give it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Architecture {
    /// x86-64.
    Amd64,
    /// 64-bit ARM, from ARMv8.0.
    Arm64,
}

/// A name is not that of an [`Architecture`].
#[derive(Debug, thiserror::Error)]
#[error("there is no release for {0:?}; choose amd64 or arm64")]
pub struct UnknownArchitecture(String);

impl Architecture {
    /// All architectures.
    pub const ALL: [Architecture; 2] = [Architecture::Amd64, Architecture::Arm64];
    /// That of this program.
    #[cfg(target_arch = "x86_64")]
    pub const CURRENT: Architecture = Architecture::Amd64;
    /// That of this program.
    #[cfg(target_arch = "aarch64")]
    pub const CURRENT: Architecture = Architecture::Arm64;

    /// The name, as in `amd64`.
    pub fn name(self) -> &'static str {
        match self {
            Architecture::Amd64 => "amd64",
            Architecture::Arm64 => "arm64",
        }
    }

    /// The name that `uname -m`, rpm and QEMU use, as in `x86_64`.
    pub fn machine(self) -> &'static str {
        match self {
            Architecture::Amd64 => "x86_64",
            Architecture::Arm64 => "aarch64",
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Architecture {
    type Err = UnknownArchitecture;

    fn from_str(name: &str) -> Result<Architecture, UnknownArchitecture> {
        let found = Architecture::ALL.into_iter().find(|a| a.name() == name);
        found.ok_or_else(|| UnknownArchitecture(name.to_owned()))
    }
}

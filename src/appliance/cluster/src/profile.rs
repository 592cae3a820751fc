//! [`Profile`]: all that the cluster gives to the machines of one role.

use std::collections::BTreeMap;

use kontiki_api::view;
use kontiki_config::SecretString;
use kontiki_pki::{ClusterKeys, ClusterTrust};
use serde::{Deserialize, Serialize};

use kontiki_config::Settings;

/// The content of a Secret that the settings name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are the keys of the Secret")]
pub struct Login {
    pub username: String,
    pub password: SecretString,
}

/// Settings and CAs. It contains secrets, so objects of the API have only its ID.
#[view(unchecked, PartialEq, Eq, Serialize)]
pub struct Profile {
    /// Changes with the content. It is empty for a profile that a machine has made from its flags.
    pub id: String,
    /// The settings.
    pub settings: Settings,
    /// The Secrets that the settings name.
    pub logins: BTreeMap<String, Login>,
    /// The CAs.
    pub trust: ClusterTrust,
    /// The keys of the cluster, for masters.
    pub keys: Option<ClusterKeys>,
}

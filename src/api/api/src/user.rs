//! [`UserInfo`]: the user that a request is authenticated as, as `authentication.k8s.io` describes
//! it.

/// The user of the API server itself.
const SERVER: &str = "system:apiserver";
/// The user of requests without credentials.
pub const ANONYMOUS: &str = "system:anonymous";
/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of requests without credentials.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The group with all rights.
pub const MASTERS: &str = "system:masters";
/// The group of `admin.kubeconfig`, as in kubeadm. It has its rights from a ClusterRoleBinding.
pub const CLUSTER_ADMINS: &str = "kubeadm:cluster-admins";

/// The key in `extra` that holds the ID of the credential.
pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// A user with groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserInfo {
    /// The name, as in `system:node:n1`.
    pub name: String,
    /// The uid, or empty.
    pub uid: String,
    /// The groups.
    pub groups: Vec<String>,
    /// Further attributes of the credentials.
    pub extra: Vec<(String, Vec<String>)>,
}

impl UserInfo {
    /// The user of requests without credentials.
    pub fn anonymous() -> UserInfo {
        UserInfo {
            name: ANONYMOUS.into(),
            groups: vec![UNAUTHENTICATED.into()],
            ..UserInfo::default()
        }
    }

    /// The identity of the API server and of the controllers in its process.
    pub fn api_server() -> UserInfo {
        UserInfo {
            name: SERVER.into(),
            groups: vec![MASTERS.into(), AUTHENTICATED.into()],
            ..UserInfo::default()
        }
    }

    /// Whether it is the server itself.
    pub fn is_api_server(&self) -> bool {
        self.name == SERVER
    }

    /// Whether the user is in the group.
    pub fn is_in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    /// The user in the form of `authentication.k8s.io`.
    pub fn to_value(&self) -> kontiki_json::Value {
        let mut v = kontiki_json::json!({"username": self.name, "groups": self.groups});
        if !self.uid.is_empty() {
            v["uid"] = self.uid.as_str().into();
        }
        if !self.extra.is_empty() {
            v["extra"] = self
                .extra
                .iter()
                .map(|(k, v)| (k.clone(), kontiki_json::json!(v)))
                .collect::<kontiki_json::Map>()
                .into();
        }
        v
    }
}

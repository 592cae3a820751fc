//! Builds the `kontiki` command line for each node of a lab (a local test cluster), and creates the
//! tokens that nodes join with.

use crate::Error;
use crate::cluster::ClusterCredentials;

use crate::lab_dir::LabConfig;
use crate::programs::NSENTER;
use crate::topology::{NodeConfig, NodeRole};

/// The number of nodes for which the default cluster CIDR has pod ranges.
const DEFAULT_CIDR_NODES_MAX: usize = 256;
/// A cluster CIDR with pod ranges for 8,192 nodes.
const LARGE_CLUSTER_CIDR: &str = "10.224.0.0/11";

/// The arguments for a node that creates the cluster, or has already joined. `common` is the result
/// of [`common_args`].
pub(crate) fn run_args(node: &NodeConfig, common: &[String]) -> Vec<String> {
    // `kontiki server` runs a master, and `kontiki agent` a worker that has joined.
    let command = match node.role {
        NodeRole::Master => "server",
        NodeRole::Worker => "agent",
    };
    [&[command.to_owned()], common].concat()
}

/// The arguments for a node that joins the cluster through `master`.
pub(crate) fn join_args(
    node: &NodeConfig,
    master: &NodeConfig,
    token: &str,
    credentials: &ClusterCredentials,
    common: &[String],
) -> Result<Vec<String>, Error> {
    let mut args: Vec<String> = [
        "join",
        &master.api_address().to_string(),
        "--token",
        token,
        "--discovery-token-ca-cert-hash",
        &credentials.ca_cert_hash()?,
    ]
    .map(str::to_owned)
    .into();
    if node.role == NodeRole::Master {
        args.push("--server".to_owned());
    }
    args.extend_from_slice(common);
    Ok(args)
}

/// The arguments that all commands of a node have.
pub(crate) fn common_args(node: &NodeConfig, lab: &LabConfig) -> Vec<String> {
    let mut args = vec![
        "--node-name".to_owned(),
        node.name.clone(),
        "--node-ip".to_owned(),
        node.address.to_string(),
    ];
    if node.role == NodeRole::Worker {
        // The nodes share the cgroup hierarchy of the machine.
        let cgroups = format!("{}/{}", lab.cgroup_root(), node.name);
        args.extend(["--kubelet-cgroup-root".to_owned(), cgroups]);
    }
    if let (NodeRole::Master, Some(ip)) = (node.role, lab.api_virtual_ip) {
        args.extend(["--api-virtual-ip".to_owned(), ip.to_string()]);
    }
    if let (NodeRole::Master, Some(pool)) = (node.role, lab.load_balancer_pool) {
        args.extend(["--network-load-balancer-pool".to_owned(), pool.to_string()]);
    }
    // Each fake node gets a pod range, too.
    if lab.fake_nodes as usize + lab.nodes.len() > DEFAULT_CIDR_NODES_MAX {
        args.extend(["--network-pod-cidr", LARGE_CLUSTER_CIDR].map(str::to_owned));
    }
    if let Some(level) = &lab.log_level {
        args.extend(["--log-level".to_owned(), level.clone()]);
    }
    args
}

/// Creates a bootstrap token in a master; `master_pid` is its init process.
pub(crate) async fn create_token(master_pid: u32, role: NodeRole) -> Result<String, Error> {
    let target = master_pid.to_string();
    let role = match role {
        NodeRole::Master => "server",
        NodeRole::Worker => "worker",
    };
    let namespaces = ["-t", &target, "-m", "-u", "-i", "-n", "-p", "--"];
    // KUBECONFIG of the caller is not valid in the node. The node's process 1 is the `kontiki`
    // binary.
    let create = [
        "env",
        "-u",
        "KUBECONFIG",
        "/proc/1/exe",
        "token",
        "create",
        "--role",
        role,
    ];
    let out = NSENTER
        .run(&[&namespaces[..], &create].concat(), b"")
        .await?;
    let text = String::from_utf8_lossy(&out);
    let token = text.lines().map(str::trim).find(|l| is_token(l));
    token.map(str::to_owned).ok_or_else(|| {
        Error::Supervisor(format!(
            "`kontiki token create` printed {text:?} instead of a token"
        ))
    })
}

/// Whether a line has the format of a bootstrap token: `[a-z0-9]{6}.[a-z0-9]{16}`.
fn is_token(line: &str) -> bool {
    let is_part = |part: &str, len: usize| {
        part.len() == len
            && part
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
    };
    line.split_once('.')
        .is_some_and(|(id, secret)| is_part(id, 6) && is_part(secret, 16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_found_among_other_lines() {
        assert!(is_token("abcdef.0123456789abcdef"));
        assert!(!is_token("abcdef.0123456789ABCDEF"));
        assert!(!is_token("Use it within 1.5h"));
    }
}

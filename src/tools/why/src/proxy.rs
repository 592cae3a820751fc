//! What the service proxies and the DNS servers of the nodes do.

use kontiki_cluster::checks::HealthReport;
use kontiki_config::HealthCheck;

use crate::inquiry::{Finding, Inquiry, Outcome};
use crate::node::ASK_DOCTOR;

/// So many addresses of Services are connected to.
const ADDRESSES_MAX: usize = 4;

/// Lets nodes connect to the Services whose pods were found to accept connections.
pub(crate) async fn connect(inquiry: &mut Inquiry) -> Outcome {
    // A policy can admit the clients of a Service, and not their nodes.
    if inquiry.has_policies {
        return Ok(());
    }
    for (node, address) in std::mem::take(&mut inquiry.service_addresses)
        .into_iter()
        .take(ADDRESSES_MAX)
    {
        let answer = inquiry
            .ask_node::<Option<String>>(&node, &format!("service-{address}"))
            .await;
        if let Some(error) = answer.flatten() {
            return Err(Finding::cause(
                format!(
                    "the pods accept connections, but the node {node} does not reach their Service at {address}: {error}"
                ),
                "Look for a firewall rule on the nodes with `nft list ruleset`. `kontiki doctor` tries the paths between them.",
            ));
        }
    }
    Ok(())
}

/// Finds a node on which a check fails: `only` this one, or else any.
pub(crate) async fn run_check(
    inquiry: &mut Inquiry,
    check: HealthCheck,
    only: Option<&str>,
) -> Outcome {
    let part = HealthReport::part(&[]);
    let reports: Vec<(String, HealthReport)> = match only {
        Some(node) => Vec::from_iter(
            inquiry
                .ask_node(node, &part)
                .await
                .map(|r| (node.to_owned(), r)),
        ),
        None => inquiry.ask_nodes(&part).await,
    };
    if reports.is_empty() && only.is_none() {
        return Err(Finding::unknown(
            "it is built in, and no node has reported on it",
        ));
    }
    for (node, report) in reports {
        if let Some(failure) = report.failures.iter().find(|f| f.check == check) {
            return Err(Finding::cause(
                format!("on the node {node}, {failure}"),
                ASK_DOCTOR,
            ));
        }
    }
    Ok(())
}

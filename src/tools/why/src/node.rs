//! Why a node runs no pods.

use kontiki_api::OpenEnum;
use kontiki_api::conditions;
use kontiki_api::core_v1::{ConditionStatus, NodeConditionType, TaintEffect};
use kontiki_reconcile::COMPONENT_FAILED;
use kontiki_reconcile::views::NodeView;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::Object;
use crate::suspects::Suspect;

pub(crate) const ASK_DOCTOR: &str =
    "`kontiki doctor` checks the machine, and `journalctl -u kontiki` there has its log.";

pub(crate) fn is_machine_ready(machine: &Object) -> bool {
    conditions::is_true(&machine.conditions, "Ready")
}

fn state(is_ready: bool) -> &'static str {
    if is_ready { "is ready" } else { "is not ready" }
}

/// With `is_subject`, also finds what keeps new pods away.
pub(crate) fn explain(inquiry: &mut Inquiry, node: &NodeView, is_subject: bool) -> Outcome {
    let name = &node.metadata.name;
    inquiry.enter("Node", &node.metadata, state(node.is_ready()))?;
    if node.is_out_of_service() {
        return Err(Finding::cause(
            format!("the node {name} is out of service, so its pods are replaced elsewhere"),
            "Start the machine, and check its network. Fencing then removes the taint node.kubernetes.io/out-of-service; remove one that you have set yourself.",
        ));
    }
    let ready = node.condition(NodeConditionType::Ready);
    if ready.is_none_or(|c| c.status == ConditionStatus::Unknown) {
        return Err(Finding::cause(
            format!(
                "the node {name} does not report: its machine or its service is off, or it cannot reach the masters"
            ),
            format!(
                "Start the machine, and check its network. If it is lost, `kubectl annotate machine.kontiki.dev {name} kontiki.dev/remove=true` and `kubectl delete machine.kontiki.dev {name}` let its pods start elsewhere."
            ),
        ));
    }
    let is_problem = |c: &&conditions::Condition| {
        let is_known = c.kind.ends_with("Pressure")
            || c.kind.ends_with("Unavailable")
            || c.kind == "FirewallBlocksPods";
        c.status == ConditionStatus::True && (is_known || c.reason == COMPONENT_FAILED)
    };
    let problem = node.status.conditions.iter().find(is_problem);
    if let Some(condition) = problem.or(ready.filter(|c| c.status != ConditionStatus::True)) {
        let remedy = match OpenEnum::from(&*condition.kind).variant() {
            Some(NodeConditionType::DiskPressure) => "Free space on its disk, or enlarge it.",
            Some(NodeConditionType::MemoryPressure | NodeConditionType::PIDPressure) => {
                "Move pods away, or give those without limits some."
            }
            _ => ASK_DOCTOR,
        };
        return Err(Finding::cause(
            format!(
                "the node {name} has {}={}: {}",
                condition.kind, condition.status, condition.message
            ),
            remedy,
        ));
    }
    if is_subject && node.spec.unschedulable {
        return Err(Finding::cause(
            format!("the node {name} is cordoned, and gets no new pods"),
            format!("`kubectl uncordon {name}`"),
        )
        .suspecting([Suspect::object(
            "Node",
            &node.metadata,
            &["spec.unschedulable"],
        )]));
    }
    let taints = node
        .spec
        .taints
        .iter()
        .filter(|t| is_subject && t.effect != TaintEffect::PreferNoSchedule);
    let taints = Vec::from_iter(taints.map(|t| format!("{}={}:{}", t.key, t.value, t.effect)));
    match taints.is_empty() {
        true => Ok(()),
        false => Err(Finding::unknown(format!(
            "the node takes only pods that tolerate {}",
            taints.join(", ")
        ))),
    }
}

/// A lost node looks ready for most of a minute, and keeps its other conditions. If it does not
/// answer, that is the finding, and the one `reported` by its object becomes a note.
pub(crate) async fn confirm(
    inquiry: &mut Inquiry,
    name: &str,
    is_ready: bool,
    reported: Outcome,
) -> Outcome {
    if reported.is_err() && !is_ready {
        return reported;
    }
    let health = inquiry
        .client
        .api()
        .get_from_kubelet(name, "/healthz")
        .await;
    let Some(error) = inquiry::silence(&health) else {
        return reported;
    };
    inquiry.notes.extend(reported.err().map(|f| f.message));
    Err(Finding::unknown(format!(
        "the node {name} looks ready, but does not answer the master and may be down: {error}"
    ))
    .with_remedy("Check its machine and its network, or ask again in a minute."))
}

/// The leader has written what is wrong into the conditions.
pub(crate) fn explain_machine(inquiry: &mut Inquiry, machine: &Object) -> Outcome {
    const UNDER_WAY: [&str; 5] = ["Staging", "Pending", "Draining", "Changing", "Removing"];
    let finalizer = inquiry.enter(
        "Machine",
        &machine.metadata,
        state(is_machine_ready(machine)),
    );
    let mut conditions = machine.conditions.iter();
    // A removal also goes on for a machine that is down, and says what it waits for.
    let removal = machine.conditions.iter().find(|c| c.reason == "Removing");
    match removal.or_else(|| conditions.find(|c| c.status != ConditionStatus::True)) {
        Some(c) if UNDER_WAY.contains(&&*c.reason) => Err(Finding::waiting(&c.message)),
        Some(c) => Err(Finding::cause(&c.message, ASK_DOCTOR)),
        None => finalizer,
    }
}

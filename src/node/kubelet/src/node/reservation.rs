//! The resources that are reserved for Kontiki, the runtime and the kernel unless the settings name
//! an amount.
//!
//! A new node has them from its start. On one whose Node offers more to pods, they are taken only
//! as far as its pods leave room, so that none is rejected, evicted or left without a node. The
//! Node's `allocatable` records how far that has come.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::Quantity;
use kontiki_config::{KubeletSettings, Reserved, ReservedResource, Signal};
use kontiki_reconcile::ObjectRef;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::node::machine_info::MachineInfo;
use crate::pod::view::resources::{cpu_request_millis, kubepods_cgroup, memory_request_bytes};
use crate::pod::workers::WorkerContext;

const MIB: i64 = 1 << 20;
const INTERVAL: Duration = Duration::from_secs(10);
/// How long pods have to come back after a reboot or a drain, and for how long their peak counts.
const SETTLING_TIME: Duration = Duration::from_mins(10);

/// The amounts for a machine of this size, without the resources that the settings name.
pub(crate) fn default_for(
    machine: &MachineInfo,
    settings: &KubeletSettings,
    is_master: bool,
) -> Reserved {
    let (cpus, memory) = (i64::from(machine.cpus), machine.memory_bytes);
    let pids = i64::try_from(machine.pids_max).unwrap_or(i64::MAX);
    let mut cpu_millis = (50 + 10 * cpus).min(500);
    let mut memory_bytes = (192 * MIB + memory / 25).min(2048 * MIB);
    if is_master {
        cpu_millis += (100 + 25 * cpus).min(1000);
        memory_bytes += (memory / 8).clamp(256 * MIB, 4096 * MIB);
    }
    let explicit = settings.reserved();
    let unless_set = |resource, amount| if explicit.has(resource) { 0 } else { amount };
    amounts([
        unless_set(ReservedResource::Cpu, cpu_millis),
        unless_set(
            ReservedResource::Memory,
            memory_bytes.min(memory / 5 * 2) / MIB * MIB,
        ),
        unless_set(
            ReservedResource::Pids,
            (pids / 10).clamp(2000, 16_384).min(pids / 4),
        ),
    ])
}

/// Thousandths of a core, bytes of memory and processes.
type Amounts = [i64; 3];

fn amounts([cpu_millis, memory_bytes, pids]: Amounts) -> Reserved {
    let mut out = Reserved::default();
    (out.cpu_millis, out.memory_bytes, out.pids) = (cpu_millis, memory_bytes, pids);
    out
}

fn parts(reserved: Reserved) -> Amounts {
    [reserved.cpu_millis, reserved.memory_bytes, reserved.pids]
}

/// The way from no default reservation to all of it.
struct Transition {
    target: Amounts,
    /// What pods get without the default reservation.
    available: Amounts,
    in_effect: Amounts,
    /// What pods have needed lately, the oldest first.
    needs: VecDeque<(Instant, Amounts)>,
}

impl Transition {
    /// Takes what pods with this need leave. Nothing is given back.
    fn take_beyond(&mut self, need: Amounts) {
        for (i, in_effect) in self.in_effect.iter_mut().enumerate() {
            let room = self.available[i].saturating_sub(need[i]);
            *in_effect = room.clamp(*in_effect, self.target[i]);
        }
    }

    /// Records a need, and returns the peak of the recent ones.
    fn peak_with(&mut self, need: Amounts, now: Instant) -> Amounts {
        self.needs
            .retain(|(at, _)| now.duration_since(*at) < SETTLING_TIME);
        self.needs.push_back((now, need));
        let peak = |i: usize| self.needs.iter().map(|(_, need)| need[i]).max();
        std::array::from_fn(|i| peak(i).unwrap_or(0))
    }
}

/// What the pods of the node request or use, with room to vary.
fn need(context: &WorkerContext) -> Amounts {
    let pods = context.pods.list();
    let active = || pods.iter().filter(|pod| !pod.is_terminal());
    let group = kubepods_cgroup(context.config.settings.cgroup_prefix());
    let usage = context.cgroups.usage(&group).unwrap_or_default();
    let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let requested: i64 = active().map(|pod| memory_request_bytes(pod)).sum();
    let used = usage.unreclaimable_bytes();
    [
        active().map(|pod| cpu_request_millis(pod)).sum(),
        requested.max(signed(used + used / 10)),
        signed(usage.tasks + usage.tasks / 4),
    ]
}

/// What the Node had before this process first reported its status.
pub(crate) struct PreviousStatus {
    pub(crate) allocatable_cpu: Option<Quantity>,
    pub(crate) allocatable_memory: Option<Quantity>,
    pub(crate) boot_id: String,
}

/// Puts the reservation into effect as far as the Node already has it, and starts to complete it.
/// `outdated` is notified of each change. Later calls do nothing.
pub(crate) fn start(context: &Arc<WorkerContext>, node: &PreviousStatus, outdated: &Arc<Notify>) {
    let (config, machine) = (&context.config, &context.machine);
    if config.reserved_by_default.lock().is_some() {
        return;
    }
    let pids = i64::try_from(machine.pids_max).unwrap_or(i64::MAX);
    let mut transition = Transition {
        target: parts(default_for(machine, &config.settings, config.is_master)),
        available: [
            machine.allocatable_cpu_millis(config),
            machine.allocatable_memory_bytes(config),
            pids - config.settings.hard_threshold(Signal::PidAvailable, pids),
        ],
        in_effect: [0; 3],
        needs: VecDeque::new(),
    };
    transition.take_beyond([
        node.allocatable_cpu.map_or(0, Quantity::millis),
        node.allocatable_memory
            .map_or(0, Quantity::to_int_rounded_up),
        need(context)[2],
    ]);
    enforce(context, transition.in_effect);
    let has_rebooted = node.boot_id != machine.boot_id;
    let completion = complete(context.clone(), transition, has_rebooted, outdated.clone());
    context
        .tasks
        .spawn_transient_until_cancelled("reservation", completion);
}

fn enforce(context: &WorkerContext, in_effect: Amounts) {
    *context.config.reserved_by_default.lock() = Some(amounts(in_effect));
    context.enforce_node_allocatable();
}

async fn complete(
    context: Arc<WorkerContext>,
    mut transition: Transition,
    has_rebooted: bool,
    outdated: Arc<Notify>,
) {
    let name = &context.config.node_name;
    let own_node = context.informers.own_node(name, &context.tasks);
    own_node.wait_for_sync().await;
    context.pods.assigned_in_api.wait_for_sync().await;
    let mut pods_away_at = has_rebooted.then(Instant::now);
    let mut reported = None;
    while transition.in_effect != transition.target {
        let now = Instant::now();
        let node = own_node.get("", name);
        if node.is_some_and(|node| node.spec.unschedulable) {
            pods_away_at = Some(now);
        }
        let peak = transition.peak_with(need(&context), now);
        if pods_away_at.is_none_or(|at| now.duration_since(at) >= SETTLING_TIME) {
            transition.take_beyond(peak);
            if reported.replace(transition.in_effect) != Some(transition.in_effect) {
                enforce(&context, transition.in_effect);
                outdated.notify_one();
                report_shortfall(&context, &transition);
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn report_shortfall(context: &WorkerContext, transition: &Transition) {
    if transition.in_effect == transition.target {
        return;
    }
    let text = |[cpu, memory, pids]: Amounts| {
        format!("{cpu}m CPU, {}Mi memory and {pids} processes", memory / MIB)
    };
    let message = format!(
        "The pods of this node leave only {} of the {} that are reserved by default. The rest is reserved as they make room.",
        text(transition.in_effect),
        text(transition.target)
    );
    let node = ObjectRef::node(&context.config.node_name);
    context
        .recorder
        .warning(node, "ReservationIncomplete", message);
}

#[cfg(test)]
mod tests;

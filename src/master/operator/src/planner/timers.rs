//! The times that the leader measures for each machine.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_cluster::Assignment;
use kontiki_cluster::rollout::{DrainState, MachineState};

/// What has to stay the same for the time of a gate to run.
#[derive(PartialEq)]
struct GateInputs {
    assigned: Option<Assignment>,
    has_confirmed: bool,
    is_available: bool,
    is_cordoned: bool,
}

/// Since when each machine has been in its state.
#[derive(Default)]
pub(super) struct MachineTimers(BTreeMap<String, (GateInputs, Duration)>);

impl MachineTimers {
    /// Sets [`MachineState::unchanged_for`].
    pub(super) fn observe(&mut self, machines: &mut [MachineState], now: Duration) {
        let mut before = std::mem::take(&mut self.0);
        for machine in machines {
            let both = machine.observed.as_ref().zip(machine.assigned.as_ref());
            let inputs = GateInputs {
                assigned: machine.assigned.clone(),
                has_confirmed: both.is_some_and(|(o, a)| o.runs(a)),
                is_available: machine.is_available,
                is_cordoned: machine.drain != DrainState::NotStarted,
            };
            let same = before
                .remove(&machine.name)
                .filter(|(last, _)| *last == inputs);
            let since = same.map_or(now, |(_, since)| since);
            machine.unchanged_for = now.saturating_sub(since);
            self.0.insert(machine.name.clone(), (inputs, since));
        }
    }
}

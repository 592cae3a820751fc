//! Checks linearizability in the simulation: every operation takes effect at a single point between
//! its call and its response. A response contains the revision of that point, which must match the
//! applied history and must not be older than any revision known before the call.

use std::collections::HashMap;

use bytes::Bytes;
use simulated_raft::{KeyValue, Op, Precondition, Txn, TxnOutcome};

use super::Violation;
use super::states_are_equal::AppliedStates;

/// An operation of a client.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    /// The client, the master and the time.
    pub(crate) description: String,
    /// The newest revision of any response before the call.
    pub(crate) revision_min: u64,
    pub(crate) kind: OperationKind,
}

#[derive(Debug, Clone)]
pub(crate) enum OperationKind {
    /// A transaction. Every written value is unique.
    Write { txn: Txn, answer: WriteResponse },
    /// A linearizable read of a key.
    Read {
        key: Bytes,
        revision: u64,
        kv: Option<KeyValue>,
    },
    /// A linearizable read of all keys.
    List { revision: u64, kvs: Vec<KeyValue> },
}

#[derive(Debug, Clone)]
pub(crate) enum WriteResponse {
    Outcome(TxnOutcome),
    /// The transaction was not applied and never will be.
    NotWritten,
    Unknown,
}

/// Checks all operations of a run against the applied states.
pub(crate) fn check(operations: &[Operation], states: &AppliedStates) -> Result<(), Violation> {
    let mut written: HashMap<&Bytes, u64> = HashMap::new();
    for (revision, changes) in states.all_changes() {
        for (_, value) in changes {
            if let Some(value) = value
                && let Some(before) = written.insert(value, revision)
            {
                return Err(format!(
                    "{value:?} was written twice: as revision {before} and as {revision}"
                ));
            }
        }
    }
    for operation in operations {
        check_operation(operation, states, &written).map_err(|reason| {
            let Operation {
                description, kind, ..
            } = operation;
            format!("{description}: {reason}: {kind:?}")
        })?;
    }
    Ok(())
}

fn check_operation(
    operation: &Operation,
    states: &AppliedStates,
    written: &HashMap<&Bytes, u64>,
) -> Result<(), Violation> {
    let check_not_stale = |revision: u64| {
        if revision < operation.revision_min {
            Err(format!(
                "the answer is older than {}",
                operation.revision_min
            ))
        } else {
            Ok(())
        }
    };
    match &operation.kind {
        OperationKind::Write { txn, answer } => match answer {
            WriteResponse::Outcome(TxnOutcome::Committed { revision }) => {
                check_not_stale(revision.0)?;
                check_committed(txn, revision.0, states)
            }
            WriteResponse::Outcome(TxnOutcome::PreconditionFailed {
                index,
                current,
                revision,
            }) => {
                check_not_stale(revision.0)?;
                check_not_written(txn, written)?;
                let condition = &txn.preconditions[*index];
                check_value(condition.key(), revision.0, current.as_ref(), states)?;
                if precondition_holds(condition, revision.0, states) {
                    return Err(format!("precondition {index} holds at {revision}"));
                }
                Ok(())
            }
            WriteResponse::NotWritten => check_not_written(txn, written),
            WriteResponse::Unknown => Ok(()),
        },
        OperationKind::Read { key, revision, kv } => {
            check_not_stale(*revision)?;
            check_value(key, *revision, kv.as_ref(), states)
        }
        OperationKind::List { revision, kvs } => {
            check_not_stale(*revision)?;
            let expected: Vec<_> = states.key_values_at(*revision).collect();
            let given: Vec<_> = kvs
                .iter()
                .map(|kv| (&kv.key, kv.mod_revision.0, &kv.value))
                .collect();
            if expected == given {
                Ok(())
            } else {
                Err(format!("at {revision} there was {expected:?}"))
            }
        }
    }
}

/// Checks that the revision has the changes of the transaction, and that the preconditions held at
/// the previous one.
fn check_committed(txn: &Txn, revision: u64, states: &AppliedStates) -> Result<(), Violation> {
    let before = revision - 1;
    let changes = states
        .changes(revision)
        .ok_or("no machine has applied its revision")?;
    let ops = txn.ops.iter().map(|op| match op {
        Op::Put { key, value, .. } => (key, Some(value)),
        Op::Delete { key } => (key, None),
    });
    if !ops.eq(changes.iter().map(|(key, value)| (key, value.as_ref()))) {
        return Err(format!("its revision changed {changes:?}"));
    }
    let mut conditions = txn.preconditions.iter();
    match conditions.find(|condition| !precondition_holds(condition, before, states)) {
        Some(failed) => Err(format!("{failed:?} did not hold at {before}")),
        None => Ok(()),
    }
}

fn check_not_written(txn: &Txn, written: &HashMap<&Bytes, u64>) -> Result<(), Violation> {
    for op in &txn.ops {
        if let Op::Put { value, .. } = op
            && let Some(revision) = written.get(value)
        {
            return Err(format!(
                "it was applied nevertheless, as revision {revision}"
            ));
        }
    }
    Ok(())
}

fn precondition_holds(condition: &Precondition, revision: u64, states: &AppliedStates) -> bool {
    let mod_revision = states
        .value_at(condition.key(), revision)
        .map_or(0, |(mod_revision, _)| mod_revision);
    match condition {
        Precondition::ModRevision { revision, .. } => mod_revision == revision.0,
        Precondition::Exists { .. } => mod_revision != 0,
        Precondition::Absent { .. } => mod_revision == 0,
    }
}

fn check_value(
    key: &[u8],
    revision: u64,
    answered: Option<&KeyValue>,
    states: &AppliedStates,
) -> Result<(), Violation> {
    let expected = states.value_at(key, revision);
    if answered.map(|kv| (kv.mod_revision.0, &kv.value)) == expected {
        Ok(())
    } else {
        Err(format!("at {revision} the value was {expected:?}"))
    }
}

#[cfg(test)]
mod tests {
    use simulated_raft::Revision;
    use simulated_raft::simulation::{AppliedPosition, StorageEvent};

    use super::*;

    const KEY: Bytes = Bytes::from_static(b"k");

    fn states(values: &[&'static str]) -> AppliedStates {
        let mut states = AppliedStates::default();
        for (value, revision) in values.iter().zip(1..) {
            let changed = StorageEvent::KeyChanged {
                revision,
                key: KEY,
                value: Some(Bytes::from_static(value.as_bytes())),
            };
            states
                .record_and_check("m", &changed)
                .expect("the revisions are consecutive");
        }
        let done = AppliedPosition {
            index: 1,
            term: 1,
            revision: values.len() as u64,
            digest: 0,
        };
        states
            .record_and_check("m", &StorageEvent::Applied(done))
            .expect("the event is valid");
        states
    }

    fn key_value(value: &'static str, revision: u64) -> KeyValue {
        KeyValue {
            key: KEY,
            value: Bytes::from_static(value.as_bytes()),
            create_revision: Revision(1),
            mod_revision: Revision(revision),
        }
    }

    fn operation(revision_min: u64, kind: OperationKind) -> [Operation; 1] {
        [Operation {
            description: "a test".to_owned(),
            revision_min,
            kind,
        }]
    }

    fn read(
        revision_min: u64,
        revision: u64,
        value: &'static str,
        mod_revision: u64,
    ) -> [Operation; 1] {
        let kind = OperationKind::Read {
            key: KEY,
            revision,
            kv: Some(key_value(value, mod_revision)),
        };
        operation(revision_min, kind)
    }

    fn compare_and_swap(
        value: &'static str,
        expected: u64,
        answer: WriteResponse,
    ) -> [Operation; 1] {
        let txn = Txn {
            preconditions: vec![Precondition::ModRevision {
                key: KEY,
                revision: Revision(expected),
            }],
            ops: vec![Op::Put {
                key: KEY,
                value: Bytes::from_static(value.as_bytes()),
                ttl: None,
            }],
        };
        operation(0, OperationKind::Write { txn, answer })
    }

    #[test]
    fn stale_and_wrong_reads_are_found() {
        let states = states(&["x", "y"]);
        assert_eq!(check(&read(1, 1, "x", 1), &states), Ok(()));
        assert!(check(&read(2, 1, "x", 1), &states).is_err(), "stale");
        assert!(check(&read(0, 2, "x", 1), &states).is_err(), "wrong");
    }

    #[test]
    fn wrong_answers_to_writes_are_found() {
        let states = states(&["x", "y"]);
        let committed = |revision| {
            let revision = Revision(revision);
            WriteResponse::Outcome(TxnOutcome::Committed { revision })
        };
        let right = committed(2);
        assert_eq!(
            check(&compare_and_swap("y", 1, right.clone()), &states),
            Ok(())
        );
        assert!(
            check(&compare_and_swap("y", 0, right), &states).is_err(),
            "the precondition did not hold"
        );
        let lost = committed(3);
        assert!(
            check(&compare_and_swap("z", 2, lost), &states).is_err(),
            "lost"
        );
        assert!(
            check(
                &compare_and_swap("y", 1, WriteResponse::NotWritten),
                &states
            )
            .is_err()
        );
        assert_eq!(
            check(&compare_and_swap("y", 1, WriteResponse::Unknown), &states),
            Ok(())
        );
        let failed = WriteResponse::Outcome(TxnOutcome::PreconditionFailed {
            index: 0,
            current: Some(key_value("x", 1)),
            revision: Revision(1),
        });
        assert_eq!(
            check(&compare_and_swap("z", 5, failed.clone()), &states),
            Ok(())
        );
        assert!(
            check(&compare_and_swap("z", 1, failed), &states).is_err(),
            "the precondition held"
        );
    }

    #[test]
    fn transactions_that_are_applied_twice_are_found() {
        assert!(check(&[], &states(&["x", "y", "x"])).is_err());
    }
}

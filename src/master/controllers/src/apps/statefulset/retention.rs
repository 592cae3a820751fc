//! Computes the owner references of a StatefulSet's PersistentVolumeClaims, through which the
//! garbage collector applies the retention policy. No I/O.

use kontiki_api::apps_v1::PersistentVolumeClaimRetentionPolicyType::Delete;
use kontiki_api::{ObjectMeta, OwnerReference};

use crate::controller_utils::Owner;
use crate::views::ClaimRetentionPolicy;

/// Whether the ordinal of a pod is within the range of its StatefulSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrdinalPosition {
    InRange,
    ScaledDown,
}

/// A change of a claim's owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimOwnerChange {
    /// The new owner references.
    pub owners: Vec<OwnerReference>,
    /// Whether another controller owns the claim, so that the retention policy is ignored.
    pub has_conflict: bool,
}

fn refers_to(reference: &OwnerReference, owner: &Owner<'_>) -> bool {
    reference.api_version == owner.resource.api_version()
        && reference.kind == owner.resource.kind
        && reference.name == owner.metadata.name
}

/// Whether a claim belongs to an earlier pod of the same name, with which it will be deleted.
pub(super) fn is_owned_by_earlier_pod(claim: &ObjectMeta, pod: &Owner<'_>) -> bool {
    let mut references = claim.owner_references.iter();
    let reference = references.find(|r| refers_to(r, pod));
    reference.is_some_and(|r| r.uid != pod.metadata.uid)
}

/// Returns the change that makes the owners of a claim match the policy.
///
/// The set owns a claim that is deleted together with the set; the pod owns a claim that is deleted
/// by a scale-down.
pub(super) fn plan(
    claim: &ObjectMeta,
    policy: &ClaimRetentionPolicy,
    set: Owner<'_>,
    pod: Owner<'_>,
    position: OrdinalPosition,
) -> Option<ClaimOwnerChange> {
    if is_owned_by_earlier_pod(claim, &set) || is_owned_by_earlier_pod(claim, &pod) {
        return None;
    }
    let (when_scaled, when_deleted) = (policy.when_scaled == Delete, policy.when_deleted == Delete);
    let is_managed = |r: &OwnerReference| refers_to(r, &set) || refers_to(r, &pod);
    let (managed, mut others): (Vec<_>, Vec<_>) =
        claim.owner_references.iter().cloned().partition(is_managed);
    let has_conflict =
        (when_scaled || when_deleted) && others.iter().any(|r| r.controller == Some(true));
    let owner = if has_conflict {
        None
    } else if when_scaled && position == OrdinalPosition::ScaledDown {
        Some(pod)
    } else {
        when_deleted.then_some(set)
    };
    let references: Vec<_> = owner.iter().map(Owner::controller_ref).collect();
    let is_current = managed.len() == references.len()
        && managed
            .iter()
            .zip(&references)
            .all(|(a, b)| a.uid == b.uid && a.controller == b.controller);
    if is_current {
        return None;
    }
    others.extend(references);
    Some(ClaimOwnerChange {
        owners: others,
        has_conflict,
    })
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;

    use super::super::identity::statefulsets;
    use super::*;

    fn meta(name: &str, owners: Vec<OwnerReference>) -> ObjectMeta {
        ObjectMeta {
            name: name.into(),
            uid: name.into(),
            owner_references: owners,
            ..ObjectMeta::default()
        }
    }

    #[test]
    fn owners_follow_the_policy() {
        let (set, pod) = (meta("web", vec![]), meta("web-0", vec![]));
        let set = Owner::new(statefulsets(), &set);
        let pod = Owner::new(known::pods(), &pod);
        let owners = |when_scaled: &str,
                      when_deleted: &str,
                      position: OrdinalPosition,
                      before: Vec<OwnerReference>| {
            let policy = ClaimRetentionPolicy {
                when_deleted: when_deleted.into(),
                when_scaled: when_scaled.into(),
            };
            let change = plan(&meta("c", before), &policy, set, pod, position);
            change.map(|c| c.owners.into_iter().map(|o| o.uid).collect::<Vec<_>>())
        };
        let some = |uid: &str| Some(vec![uid.to_owned()]);
        assert_eq!(
            owners("Retain", "Retain", OrdinalPosition::InRange, vec![]),
            None
        );
        assert_eq!(
            owners("Retain", "Delete", OrdinalPosition::ScaledDown, vec![]),
            some("web")
        );
        assert_eq!(
            owners("Delete", "Retain", OrdinalPosition::InRange, vec![]),
            None
        );
        assert_eq!(
            owners("Delete", "Delete", OrdinalPosition::InRange, vec![]),
            some("web")
        );
        assert_eq!(
            owners(
                "Delete",
                "Delete",
                OrdinalPosition::ScaledDown,
                vec![set.controller_ref()]
            ),
            some("web-0")
        );
        assert_eq!(
            owners(
                "Retain",
                "Retain",
                OrdinalPosition::InRange,
                vec![set.controller_ref()]
            ),
            Some(vec![])
        );
        assert_eq!(
            owners(
                "Retain",
                "Delete",
                OrdinalPosition::InRange,
                vec![set.controller_ref()]
            ),
            None
        );
    }

    #[test]
    fn claims_of_other_controllers_and_earlier_pods_are_kept() {
        let (set, pod) = (meta("web", vec![]), meta("web-0", vec![]));
        let set = Owner::new(statefulsets(), &set);
        let pod = Owner::new(known::pods(), &pod);
        let policy = ClaimRetentionPolicy {
            when_deleted: Delete.into(),
            when_scaled: Delete.into(),
        };
        let mut other = set.controller_ref();
        (other.name, other.uid) = ("other".into(), "other".into());
        let claim = meta("c", vec![other.clone(), set.controller_ref()]);
        let change = plan(&claim, &policy, set, pod, OrdinalPosition::InRange).expect("a conflict");
        assert_eq!((change.owners, change.has_conflict), (vec![other], true));
        let mut earlier = pod.controller_ref();
        earlier.uid = "earlier".into();
        let claim = meta("c", vec![earlier]);
        assert!(is_owned_by_earlier_pod(&claim, &pod));
        assert_eq!(
            plan(&claim, &policy, set, pod, OrdinalPosition::ScaledDown),
            None
        );
    }
}

//! Finds the changes that an undo takes back.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use kontiki_api::Resource;
use kontiki_client::RestClient;
use kontiki_json::Value;
use kontiki_model::metadata;
use kontiki_reconcile::history::{Change, ChangeVerb, HistoryQuery, UNDO_CLIENT};
use kontiki_why::{object_arguments, time_before, undo_command};

use crate::commands::cluster::history::{self, text};

/// The clocks of masters differ by less.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);
/// The changes of the named object among which the last one is searched.
const RECENT_CHANGES: usize = 1000;
const PRUNING_TIME_MAX: SignedDuration = SignedDuration::from_secs(10);
const STATEFUL_SET: &str = "StatefulSet";
const HELM: &str = "helm";
/// Undoing their creation would delete data, so it needs `--to`.
const KINDS_WITH_DATA: [&str; 4] = [
    "Namespace",
    "CustomResourceDefinition",
    "PersistentVolume",
    "PersistentVolumeClaim",
];

/// What the user has asked for.
pub(super) struct Request {
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) to: Option<Timestamp>,
}

/// Why an object is part of an undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The user has named it.
    Named,
    /// It is in the named namespace or Helm release.
    Member,
    /// It is a member if it has the annotations of the Helm release.
    Candidate,
    /// It was deleted with one of these.
    Follower,
    /// As a follower, and another client has created it again since.
    Recreated,
}

/// The changes of one object to take back, the newest first. There is at least one.
#[derive(Debug)]
pub(super) struct ChangedObject {
    pub(super) role: Role,
    pub(super) changes: Vec<Change>,
}

impl ChangedObject {
    /// In the version of the oldest change, whose object comes back.
    pub(super) fn resource(&self) -> &'static Resource {
        history::resource_of(self.changes.last().expect("there is a change"))
    }
}

#[derive(Debug, Default)]
pub(super) struct Selection {
    pub(super) title: String,
    /// The object and its namespace on a command line.
    pub(super) arguments: String,
    pub(super) warning: Option<String>,
    pub(super) objects: Vec<ChangedObject>,
    /// The namespace and the name of a Helm release.
    pub(super) release: Option<(String, String)>,
    /// The query that has found the changes.
    query: HistoryQuery,
    /// The revision and the time of the newest change that it has found.
    newest: (u64, Timestamp),
}

impl Selection {
    pub(super) fn is_in_release(&self, object: &Value) -> bool {
        self.release
            .as_ref()
            .is_some_and(|release| is_in(release, object))
    }

    /// The changes since the selection, without their objects.
    async fn later_changes(&self, rest: &RestClient) -> Result<Vec<Change>> {
        let query = HistoryQuery {
            since: Some(self.newest.1 - CLOCK_SKEW_MAX),
            has_objects: false,
            has_secrets: false,
            ..self.query.clone()
        };
        let mut changes = history::read(rest, &query).await?.changes;
        changes.retain(|change| change.revision > self.newest.0);
        Ok(changes)
    }

    /// Whether a later change deletes a selected object, or continues a selected deletion.
    fn is_outdated_by(&self, later: &Change) -> bool {
        let mut selected = self.objects.iter().flat_map(|object| &object.changes);
        let is_continued = |c: &Change| {
            later
                .cause
                .is_some_and(|cause| cause == c.cause.unwrap_or(c.revision))
        };
        later.verb == ChangeVerb::Delete
            && selected.any(|c| is_continued(c) || key(c) == key(later))
    }

    /// Whether a deletion has gone on since the selection.
    pub(super) async fn lacks_deletions(&self, rest: &RestClient) -> Result<bool> {
        let later = self.later_changes(rest).await?;
        Ok(later.iter().any(|change| self.is_outdated_by(change)))
    }

    /// The time just before the first write of an undo since the selection.
    pub(super) async fn time_before_undo(&self, rest: &RestClient) -> Result<Option<Timestamp>> {
        let later = self.later_changes(rest).await?;
        let own = later.iter().filter(|change| change.client == UNDO_CLIENT);
        Ok(own.map(time_before).min())
    }
}

fn is_in((namespace, name): &(String, String), object: &Value) -> bool {
    let annotation = |key| metadata(object).annotations().entry(key).get();
    annotation("meta.helm.sh/release-name") == name
        && annotation("meta.helm.sh/release-namespace") == namespace
}

type Key = (String, String, String, String);

fn key(change: &Change) -> Key {
    let (group, _) = change.api_version.rsplit_once('/').unwrap_or_default();
    let parts = [group, &change.resource, &change.namespace, &change.name];
    parts.map(str::to_owned).into()
}

/// Whether it is one of the Secrets in which Helm keeps the revisions of a release.
fn is_revision_of(release: &str, change: &Change) -> bool {
    let number = change
        .name
        .strip_prefix(&format!("sh.helm.release.v1.{release}.v"));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Whether Helm begins an installation, an upgrade, a rollback or an uninstallation with it.
fn begins_helm_operation(change: &Change) -> bool {
    let mut statuses = change
        .fields
        .iter()
        .filter(|f| f.path == "metadata.labels.status");
    change.verb == ChangeVerb::Create
        || statuses.any(|f| {
            f.after
                .as_ref()
                .is_some_and(|after| *after == "uninstalling")
        })
}

/// The change that an undo without a time takes back. Its own writes do not count, so that a
/// second run completes the first; nor does a deletion with another object, which has an undo of
/// its own.
fn last_change(changes: &[Change], is_helm: bool) -> Option<&Change> {
    let mut made = changes
        .iter()
        .filter(|c| c.client != UNDO_CLIENT && c.cause.is_none());
    if is_helm {
        let begin = made.find(|change| begins_helm_operation(change))?;
        // Just before an upgrade adds a revision, it removes the oldest ones.
        let is_pruning = |c: &&Change| {
            let is_upgrade = begin.verb == ChangeVerb::Create && !begin.name.ends_with(".v1");
            is_upgrade && c.verb == ChangeVerb::Delete && c.time > begin.time - PRUNING_TIME_MAX
        };
        return Some(made.take_while(is_pruning).last().unwrap_or(begin));
    }
    let last = made.next()?;
    // The removal of a finalizer belongs to the deletion.
    Some(
        made.find(|c| c.verb == ChangeVerb::Delete && c.uid == last.uid)
            .unwrap_or(last),
    )
}

/// Refuses where the last change is not what the user can mean.
async fn check_last_change(
    rest: &RestClient,
    changes: &[Change],
    last: Option<&Change>,
    is_helm: bool,
) -> Result<()> {
    let (newest, object) = (&changes[0], object_arguments(&changes[0]));
    if let Some(cause) = newest.cause {
        let query = HistoryQuery {
            before: Some(cause + 1),
            limit: Some(1),
            ..HistoryQuery::default()
        };
        let found = history::read(rest, &query).await?.changes;
        let first = found.iter().find(|change| change.revision == cause);
        let other = first.map_or_default(|first| {
            format!(
                "run `{}`, or ",
                undo_command(&object_arguments(first), None)
            )
        });
        let time = time_before(newest);
        bail!("{object} was deleted with what it belonged to: {other}add `--to {time}`");
    }
    let is_undone_creation =
        last.is_some_and(|c| c.verb == ChangeVerb::Create && c.uid == newest.uid);
    if (newest.verb, &*newest.client) == (ChangeVerb::Delete, UNDO_CLIENT)
        && !is_undone_creation
        && !is_helm
    {
        let time = time_before(newest);
        bail!("{object} was deleted by an undo; to bring it back, add `--to {time}`");
    }
    let is_creation =
        |c: &&Change| c.verb == ChangeVerb::Create && KINDS_WITH_DATA.contains(&&*c.kind);
    if let Some(creation) = last.filter(is_creation) {
        let deletion = changes
            .iter()
            .find(|c| c.verb == ChangeVerb::Delete && c.revision < creation.revision);
        let remedy = match deletion {
            Some(deletion) => format!(
                "to return to before its deletion, add `--to {}`",
                time_before(deletion)
            ),
            None => "name a time with --to; `kontiki history` shows the changes".to_owned(),
        };
        bail!(
            "the last change of {object} is its creation, at {:.0}; {remedy}",
            creation.time
        );
    }
    Ok(())
}

/// Whether it is the deletion of a claim by the scaling down of a StatefulSet.
fn is_scaled_away(change: &Change, set: &Change) -> bool {
    let owner = change
        .before
        .as_ref()
        .map(|claim| metadata(claim).controller());
    let pod = owner.and_then(|owner| owner.name().get().rsplit_once('-'));
    (change.verb, &*change.kind) == (ChangeVerb::Delete, "PersistentVolumeClaim")
        && change.namespace == set.namespace
        && pod.is_some_and(|(name, _)| name == set.name)
}

/// Sorts the changes by object, and keeps the objects that have a role.
fn group(
    changes: Vec<Change>,
    role_of: impl Fn(&[Change]) -> Option<Role>,
    keeps_recreated: bool,
) -> Vec<ChangedObject> {
    let mut by_object: BTreeMap<Key, Vec<Change>> = BTreeMap::new();
    for change in changes {
        by_object.entry(key(&change)).or_default().push(change);
    }
    let with_role = |changes: Vec<Change>| (role_of(&changes), changes);
    let objects = Vec::from_iter(by_object.into_values().map(with_role));
    let certain = objects
        .iter()
        .filter(|(role, _)| matches!(role, Some(Role::Named | Role::Member)));
    let certain = Vec::from_iter(certain.flat_map(|(_, all)| all));
    let causes = BTreeSet::from_iter(certain.iter().map(|change| change.revision));
    let sets = certain.into_iter().filter(|c| c.kind == STATEFUL_SET);
    let sets = Vec::from_iter(sets.cloned());
    let select = |(role, changes): (Option<Role>, Vec<Change>)| {
        let is_caused = |c: &Change| {
            c.cause.is_some_and(|cause| causes.contains(&cause))
                || sets.iter().any(|set| is_scaled_away(c, set))
        };
        let follower = changes.iter().rposition(is_caused).map(|at| {
            let by_others = |c: &Change| c.client != UNDO_CLIENT && c.uid != changes[at].uid;
            match keeps_recreated && changes[..at].iter().any(by_others) {
                true => Role::Recreated,
                false => Role::Follower,
            }
        });
        let role = role.or(follower)?;
        Some(ChangedObject { role, changes })
    };
    objects.into_iter().filter_map(select).collect()
}

pub(super) async fn select(rest: &RestClient, request: &Request) -> Result<Selection> {
    let Request {
        kind,
        name,
        namespace,
        to,
    } = request;
    let is_helm = kind == HELM;
    let named = HistoryQuery {
        namespace: namespace.clone(),
        kind: if is_helm { "secrets" } else { kind }.into(),
        name: if is_helm { "" } else { name }.into(),
        limit: (!is_helm).then_some(RECENT_CHANGES),
        ..HistoryQuery::default()
    };
    let page = history::read(rest, &named).await?;
    let mut own = page.changes;
    own.retain(|change| !is_helm || is_revision_of(name, change));
    // A namespace may be older than the history of its objects.
    let is_namespace = ["ns", "namespace", "namespaces"].contains(&&*kind.to_lowercase());
    let is_whole_namespace = is_namespace && to.is_some();
    ensure!(
        !own.is_empty() || is_whole_namespace,
        "the history has no change of {kind}/{name} since {:.0}. For an object in another namespace than {namespace}, add -n",
        page.complete_since.unwrap_or_default()
    );
    let arguments = match own.first() {
        _ if is_helm => format!("{HELM}/{name} -n {namespace}"),
        Some(change) => object_arguments(change),
        None => format!("namespace/{name}"),
    };
    let (title, start_time, start_revision, user) = match *to {
        Some(time) => {
            ensure!(time <= Timestamp::now(), "{time:.0} is in the future");
            (format!("Return {arguments} to {time:.0}"), time, 0, "")
        }
        None => {
            let last = last_change(&own, is_helm);
            check_last_change(rest, &own, last, is_helm).await?;
            let last = last.with_context(|| {
                format!(
                    "the history has no change of {arguments} to take back; name a time with --to"
                )
            })?;
            let what = match is_helm {
                true => format!("{} ran Helm for the release {name}", last.user),
                false => text::summary(last),
            };
            (
                format!("Undo {:.0}: {what}", last.time),
                last.time,
                last.revision,
                &*last.user,
            )
        }
    };
    let is_selected = |c: &Change| c.revision >= start_revision && to.is_none_or(|to| c.time > to);
    let has_followers = own
        .iter()
        .any(|c| is_selected(c) && (c.verb == ChangeVerb::Delete || c.kind == STATEFUL_SET));
    let mut query = HistoryQuery {
        since: Some(start_time.checked_sub(CLOCK_SKEW_MAX)?),
        limit: None,
        has_objects: true,
        has_secrets: true,
        ..named
    };
    if has_followers || is_helm || is_whole_namespace {
        (query.kind, query.name) = Default::default();
        query.namespace = match own.first() {
            _ if is_namespace => name.clone(),
            Some(change) if !is_helm => change.namespace.clone(),
            _ => String::new(),
        };
    }
    let mut changes = history::read(rest, &query).await?.changes;
    let newest = changes
        .first()
        .map_or((0, start_time), |c| (c.revision, c.time));
    changes.retain(is_selected);

    // Without a time, only the changes of one user are taken back.
    let of_user = HistoryQuery {
        user: user.to_owned(),
        limit: Some(1),
        has_objects: false,
        ..query.clone()
    };
    let complete_since = history::read(rest, &of_user).await?.complete_since;
    let warning = complete_since
        .filter(|since| *since > start_time)
        .map(|since| {
            format!("the history may lack changes before {since:.0}, which are then not taken back")
        });
    let release = is_helm.then(|| (namespace.clone(), name.clone()));
    let named_keys = BTreeSet::from_iter(own.iter().map(key));
    let role_of = |changes: &[Change]| {
        let mut versions = changes.iter().flat_map(|c| c.before.iter().chain(&c.after));
        match &release {
            _ if named_keys.contains(&key(&changes[0])) => Some(Role::Named),
            _ if is_whole_namespace => Some(Role::Member),
            Some(release) if versions.any(|object| is_in(release, object)) => Some(Role::Member),
            // The history does not have the object of a creation.
            Some(_) if changes.iter().all(|c| c.verb == ChangeVerb::Create) => {
                Some(Role::Candidate)
            }
            _ => None,
        }
    };
    Ok(Selection {
        title,
        arguments,
        warning,
        objects: group(changes, role_of, to.is_none()),
        release,
        query,
        newest,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: u64, name: &str, verb: ChangeVerb, (client, uid): (&str, &str)) -> Change {
        Change {
            revision,
            name: name.into(),
            verb,
            client: client.into(),
            uid: uid.into(),
            ..Change::default()
        }
    }

    fn caused(revision: u64, name: &str, cause: u64) -> Change {
        Change {
            cause: Some(cause),
            ..change(revision, name, ChangeVerb::Delete, ("kubectl", "1"))
        }
    }

    #[test]
    fn the_last_change_is_neither_an_undo_nor_part_of_a_deletion() {
        let edit = change(1, "a", ChangeVerb::Update, ("kubectl", "1"));
        let undone = change(4, "a", ChangeVerb::Create, (UNDO_CLIENT, "2"));
        let last = |changes: &[Change]| last_change(changes, false).map(|c| c.revision);
        assert_eq!(
            last(&[undone.clone(), caused(3, "a", 2), edit.clone()]),
            Some(1)
        );
        let deletion = change(2, "a", ChangeVerb::Delete, ("kubectl", "1"));
        let finalized = change(3, "a", ChangeVerb::Update, ("kubectl", "1"));
        assert_eq!(last(&[undone, finalized, deletion, edit]), Some(2));
    }

    #[test]
    fn only_its_own_deletions_outdate_a_selection() {
        let changes = vec![change(1, "owner", ChangeVerb::Delete, ("kubectl", "1"))];
        let role = Role::Named;
        let selection = Selection {
            objects: vec![ChangedObject { role, changes }],
            ..Selection::default()
        };
        for (later, want) in [
            (caused(5, "follower", 1), true),
            (
                change(5, "owner", ChangeVerb::Delete, ("kubectl", "2")),
                true,
            ),
            (caused(5, "of another", 4), false),
            (
                change(5, "another", ChangeVerb::Delete, ("kubectl", "2")),
                false,
            ),
        ] {
            assert_eq!(selection.is_outdated_by(&later), want, "{later:?}");
        }
    }

    #[test]
    fn an_upgrade_of_helm_begins_with_its_pruning() {
        let by_helm = |revision, name, verb| change(revision, name, verb, ("Helm", ""));
        let changes = [
            by_helm(4, "a.v3", ChangeVerb::Create),
            by_helm(3, "a.v1", ChangeVerb::Delete),
            by_helm(2, "a.v2", ChangeVerb::Update),
        ];
        assert_eq!(last_change(&changes, true).map(|c| c.revision), Some(3));
    }

    #[test]
    fn followers_come_along_unless_someone_has_created_them_again() {
        let changes = vec![
            change(9, "again", ChangeVerb::Create, ("helm", "2")),
            change(8, "undone", ChangeVerb::Create, (UNDO_CLIENT, "2")),
            caused(7, "of another", 6),
            caused(3, "again", 1),
            caused(2, "undone", 1),
            change(1, "owner", ChangeVerb::Delete, ("kubectl", "1")),
        ];
        let objects = group(
            changes,
            |all| (all[0].name == "owner").then_some(Role::Named),
            true,
        );
        let roles = Vec::from_iter(objects.iter().map(|o| (&*o.changes[0].name, o.role)));
        let wanted = [
            ("again", Role::Recreated),
            ("owner", Role::Named),
            ("undone", Role::Follower),
        ];
        assert_eq!(roles, wanted);
    }
}

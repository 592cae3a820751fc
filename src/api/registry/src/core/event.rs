//! The API server's strategy for the Events of `v1` and of `events.k8s.io/v1`: validation, field
//! selectors and table cells.
//!
//! The two versions name some fields differently. Events are stored as `v1`, and the strategy's
//! methods receive them in that version. Writes through `events.k8s.io` have to meet its stricter
//! rules.

mod conversion;

use std::borrow::Cow;

use jiff::Timestamp;
use kontiki_api::{GroupVersion, names};
use kontiki_json::Value;
use kontiki_model::core_v1::EventSeries;
use kontiki_model::{Field, Report, Text, core_v1, events_v1};

use crate::printers::format_time_since;
use crate::strategy::{Context, GarbageCollectionPolicy, KindOptions, SelectableFields, Strategy};
use crate::validation::checks::Checks;
use crate::validation::{Errors, name_to_check};

pub(crate) struct Event {
    /// Whether the rules of `events.k8s.io/v1` apply.
    pub(crate) is_events_group: bool,
}

/// The text that Events of the scheduler, the controllers and the kubelet have in common.
const TYPICAL_EVENTS: &str = concat!(
    r#""f:action":{},"f:eventTime":{},"f:note":{},"f:reason":{},"f:regarding":{},"#,
    r#""f:reportingController":{},"message":"Successfully assigned ","reason":"Scheduled","#,
    r#""reportingComponent":"default-scheduler","message":"Created pod: "SuccessfulCreate","#,
    r#""reportingComponent":"replicaset-controller","apps/v1","kind":"ReplicaSet","name":""#,
    r#"Container image \"\" already present on machine","reason":"Pulled","type":"Warning"}"#,
    r#"{"apiVersion":"v1","kind":"Event","metadata":{"resourceVersion":"","creationTimestamp":"20"#,
    r#"Z","managedFields":[{"apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:count":{},"#,
    r#""f:firstTimestamp":{},"f:involvedObject":{},"f:lastTimestamp":{},"f:message":{},"#,
    r#""f:reason":{},"f:reportingComponent":{},"f:reportingInstance":{},"f:source":{"#,
    r#""f:component":{},"f:host":{}},"f:type":{}},"manager":"kubelet","operation":"Update","#,
    r#""time":"Z"}],"name":"","namespace":"default","uid":""},"count":1,"eventTime":null,"#,
    r#""firstTimestamp":"Z","involvedObject":{"apiVersion":"v1","fieldPath":"spec.containers{}","#,
    r#""kind":"Pod","name":""},"lastTimestamp":"Z","message":"Started container ","reason":"#,
    r#""Started","reportingComponent":"kubelet","reportingInstance":"","source":{"component":"#,
    r#""kubelet","host":""},"type":"Normal"}"#,
);

/// Namespaces for events about cluster-scoped objects.
const NAMESPACES_FOR_CLUSTER_SCOPED_OBJECTS: [&str; 2] = ["default", "kube-system"];
/// The limit for reason, action and reporting instance in `events.k8s.io`.
const SHORT_FIELD_BYTES_MAX: usize = 128;
/// The limit for the note in `events.k8s.io`.
const NOTE_BYTES_MAX: usize = 1024;

impl Strategy for Event {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["ev"],
            allow_create_on_update: true,
            allow_unqualified_finalizers: !self.is_events_group,
            garbage_collection: GarbageCollectionPolicy::Unsupported,
            ..KindOptions::default()
        }
    }

    fn storage_version(&self, _served: GroupVersion) -> GroupVersion {
        GroupVersion {
            group: "",
            version: "v1",
        }
    }

    fn convert(&self, object: &mut kontiki_json::Map, _from: GroupVersion, to: GroupVersion) {
        if to.group.is_empty() {
            conversion::to_core(object);
        } else {
            conversion::from_core(object);
        }
    }

    fn to_storage_field_name(&self, served: &str) -> String {
        if self.is_events_group {
            conversion::to_core_selector_field(served)
        } else {
            served.to_owned()
        }
    }

    fn validate_name(&self, name: &str, prefix: bool) -> Vec<String> {
        if self.is_events_group {
            return names::dns1123_subdomain_errors(name_to_check(name, prefix));
        }
        // Events of `v1` are named after their object, whose name can have any form.
        Vec::new()
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Errors {
        let event = core_v1::Event::of(object);
        let mut errors = validate_in_both_groups(cx, event, self.is_events_group);
        if self.is_events_group {
            validate_events_group_rules(&mut errors, event);
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let new = core_v1::Event::of(new);
        let old = core_v1::Event::of(old);
        let mut errors = validate_in_both_groups(cx, new, self.is_events_group);
        if !self.is_events_group {
            return errors;
        }
        if !new.series().equals(old.series()) {
            validate_series(&mut errors, new.series());
        }
        errors.check_immutable(new.involved_object(), old.involved_object());
        errors.check_immutable(new.reason(), old.reason());
        errors.check_immutable(new.message(), old.message());
        errors.check_immutable(new.source(), old.source());
        errors.check_immutable(new.first_timestamp(), old.first_timestamp());
        errors.check_immutable(new.last_timestamp(), old.last_timestamp());
        errors.check_immutable(new.count(), old.count());
        errors.check_immutable(new.type_(), old.type_());
        errors.check_immutable(new.event_time(), old.event_time());
        errors.check_immutable(new.action(), old.action());
        errors.check_immutable_pointer(new.related(), old.related());
        errors.check_immutable(reporter(new, true), old.reporting_component());
        errors.check_immutable(new.reporting_instance(), old.reporting_instance());
        errors
    }

    fn compression_dictionary(&self) -> Option<&'static str> {
        Some(TYPICAL_EVENTS)
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let event = core_v1::Event::of(object);
        let (involved, reporter) = (event.involved_object(), event.reporting_component());
        // The API server has already translated the field names to `v1`.
        let fields = [
            ("involvedObject.kind", involved.kind().get()),
            ("involvedObject.namespace", involved.namespace().get()),
            ("involvedObject.name", involved.name().get()),
            ("involvedObject.uid", involved.uid().get()),
            ("involvedObject.apiVersion", involved.api_version().get()),
            (
                "involvedObject.resourceVersion",
                involved.resource_version().get(),
            ),
            ("involvedObject.fieldPath", involved.field_path().get()),
            ("reason", event.reason().get()),
            (
                "source",
                first_non_empty(event.source().component(), reporter),
            ),
            ("type", event.type_().get()),
        ];
        let of_core = (!self.is_events_group).then(|| ("reportingComponent", reporter.get()));
        let fields = fields.into_iter().chain(of_core);
        fields.map(|(name, value)| (name, value.into())).collect()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        // Rows are made from the version that is served.
        let mut object = Cow::Borrowed(object);
        if self.is_events_group
            && let Some(fields) = object.to_mut().as_object_mut()
        {
            conversion::to_core(fields);
        }
        let event = core_v1::Event::of(&object);
        let first = first_non_empty(event.first_timestamp(), event.event_time());
        let (last, count) = match (event.series().present(), event.last_timestamp().get()) {
            (Some(series), _) => (series.last_observed_time().get(), series.count().get()),
            (None, last) => {
                let count = event.count().opt().filter(|n| *n != 0);
                (
                    if last.is_empty() { first } else { last },
                    count.unwrap_or(1),
                )
            }
        };
        let involved = event.involved_object();
        let kind = involved.kind().get().to_lowercase();
        let target = match involved.name().get() {
            "" => kind,
            name => format!("{kind}/{name}"),
        };
        vec![
            format_time_since(last, now).into(),
            event.type_().get().into(),
            event.reason().get().into(),
            target.into(),
            involved.field_path().get().into(),
            source(event).into(),
            event.message().get().trim().into(),
            format_time_since(first, now).into(),
            count.into(),
        ]
    }
}

/// The reporting component and its host.
fn source(event: Field<'_, core_v1::Event>) -> String {
    let component = first_non_empty(event.source().component(), event.reporting_component());
    match first_non_empty(event.source().host(), event.reporting_instance()) {
        "" => component.to_owned(),
        host => format!("{component}, {host}"),
    }
}

/// The additional rules of `events.k8s.io`.
fn validate_events_group_rules(errors: &mut Errors, event: Field<'_, core_v1::Event>) {
    validate_series(errors, event.series());
    errors.check_not_empty(event.event_time());
    let kind = event.type_();
    if !["Normal", "Warning"].contains(&kind.get()) {
        errors.invalid_showing(kind, "", format!("has invalid value: {}", kind.get()));
    }
    // Fields of `v1` that `events.k8s.io` does not accept.
    let source = event.source();
    for (field, is_set) in [
        (event.first_timestamp(), event.first_timestamp().is_set()),
        (event.last_timestamp(), event.last_timestamp().is_set()),
        (event.count().cast(), event.count().get() != 0),
        (
            source.cast(),
            !first_non_empty(source.component(), source.host()).is_empty(),
        ),
    ] {
        if is_set {
            errors.invalid_showing(field, "", "needs to be unset");
        }
    }
}

fn first_non_empty<'a, T: Text + ?Sized>(a: Field<'a, T>, b: Field<'a, T>) -> &'a str {
    if a.is_empty() { b.get() } else { a.get() }
}

/// The reporting component, with the path that it has in the request's group.
fn reporter(event: Field<'_, core_v1::Event>, is_events_group: bool) -> Field<'_, str> {
    let component = event.reporting_component();
    if is_events_group {
        component.reported_as(event.cast::<events_v1::Event>().reporting_controller())
    } else {
        component
    }
}

fn validate_in_both_groups(
    cx: &Context<'_>,
    event: Field<'_, core_v1::Event>,
    is_events_group: bool,
) -> Errors {
    let mut errors = Errors::new();
    let namespace = match event.metadata().namespace().get() {
        "" => cx.namespace,
        ns => ns,
    };
    let involved = event.involved_object().namespace();
    let has_event_time = !event.event_time().is_empty();
    let matches = match involved.get() {
        "" if has_event_time => NAMESPACES_FOR_CLUSTER_SCOPED_OBJECTS.contains(&namespace),
        "" => namespace == "default",
        other => has_event_time || other == namespace,
    };
    if !matches {
        errors.invalid(involved, "does not match event.namespace");
    }
    // Events with an `eventTime` have to name the component that reports them.
    if has_event_time {
        let reporter = reporter(event, is_events_group);
        errors.check_not_empty(reporter);
        errors.check_text(reporter, names::qualified_name_errors);
        for field in [event.reporting_instance(), event.action(), event.reason()] {
            errors.check_not_empty(field);
            validate_length(&mut errors, field, SHORT_FIELD_BYTES_MAX);
        }
        validate_length(&mut errors, event.message(), NOTE_BYTES_MAX);
    }
    errors
}

fn validate_length(errors: &mut Errors, field: Field<'_, str>, max: usize) {
    if field.get().len() > max {
        errors.invalid_showing(field, "", format!("can have at most {max} characters"));
    }
}

fn validate_series(errors: &mut Errors, series: Field<'_, EventSeries>) {
    if series.is_set() {
        if series.count().get() < 2 {
            errors.invalid_showing(series.count(), "", "should be at least 2");
        }
        errors.check_not_empty(series.last_observed_time());
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_update_errors};
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    const CORE_EVENT: Event = Event {
        is_events_group: false,
    };
    const EVENTS_GROUP_EVENT: Event = Event {
        is_events_group: true,
    };

    #[test]
    fn events_are_in_the_namespace_of_their_object() {
        assert!(
            CORE_EVENT
                .validate(
                    &empty_cluster_context(),
                    &json!({"involvedObject": {"namespace": "ns"}})
                )
                .is_empty()
        );
        let wrong = json!({"involvedObject": {"namespace": "other"}});
        assert_eq!(
            error_paths(&CORE_EVENT.validate(&empty_cluster_context(), &wrong)),
            ["involvedObject.namespace"]
        );
    }

    #[test]
    fn events_k8s_io_has_stricter_rules() {
        let o = json!({"eventTime": "2020-01-01T00:00:00.000000Z", "reportingComponent": "a/b", "reportingInstance": "i",
            "action": "A", "reason": "R", "type": "Normal", "involvedObject": {"namespace": "ns"}});
        assert!(
            EVENTS_GROUP_EVENT
                .validate(&empty_cluster_context(), &o)
                .is_empty()
        );
        let mut bad = o.clone();
        bad["type"] = "x".into();
        bad["eventTime"] = Value::Null;
        bad["count"] = 1.into();
        assert_eq!(
            error_paths(&EVENTS_GROUP_EVENT.validate(&empty_cluster_context(), &bad)),
            ["eventTime", "type", "count"]
        );
        let mut changed = o.clone();
        changed["reason"] = "S".into();
        assert_eq!(
            error_paths(&EVENTS_GROUP_EVENT.validate_update(
                &empty_cluster_context(),
                &changed,
                &o
            )),
            ["reason"]
        );
    }

    #[test]
    fn the_row_reads_fields_of_both_groups() {
        let now = "2020-01-01T00:01:00Z".parse().expect("a time");
        let old = json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "name": "p"}, "type": "Normal",
            "source": {"component": "c", "host": "h"}, "lastTimestamp": "2020-01-01T00:00:00Z", "count": 2});
        let row = CORE_EVENT.row("Event", &old, now);
        assert_eq!(
            (&row[0], &row[3], &row[5], &row[8]),
            (&json!("60s"), &json!("pod/p"), &json!("c, h"), &json!(2))
        );
        let new = json!({"regarding": {"kind": "Pod", "name": "p"}, "reportingController": "c", "reportingInstance": "i",
            "note": "n ", "eventTime": "2020-01-01T00:00:10.000000Z",
            "series": {"count": 3, "lastObservedTime": "2020-01-01T00:00:30.000000Z"}});
        let row = EVENTS_GROUP_EVENT.row("Event", &new, now);
        assert_eq!(
            (&row[0], &row[5], &row[6], &row[8]),
            (&json!("30s"), &json!("c, i"), &json!("n"), &json!(3))
        );
    }

    #[test]
    fn selectable_fields_depend_on_the_group() {
        let o = json!({"involvedObject": {"name": "p"}, "source": {"component": "c"}});
        for kind in [CORE_EVENT, EVENTS_GROUP_EVENT] {
            let fields = kind.selectable_fields(&o);
            assert!(fields.contains(&("involvedObject.name", "p".into())));
            assert!(fields.contains(&("source", "c".into())));
            assert_eq!(
                fields.contains(&("reportingComponent", "".into())),
                !kind.is_events_group
            );
        }
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &Event {
            is_events_group: true,
        };
        let base = defaulted(
            kind,
            json!({"eventTime": "2026-01-01T00:00:00.000000Z",
            "involvedObject": {"namespace": "other"}, "reportingComponent": "c",
            "reportingInstance": "i", "action": "a", "reason": "r", "type": "Normal"}),
        );
        let cases = r#"
            {} =>;
            {"series": {"count": 1}} => series.count Invalid, series.lastObservedTime Required;
        "#;
        assert_create_errors(kind, &base, "", cases);
        assert_update_errors(kind, &base, "", r#"{"related": {}} => related Invalid"#);
        let kind = &Event {
            is_events_group: false,
        };
        let cases = r#"
            {"reportingComponent": ""} => reportingComponent Required, reportingComponent Invalid;
            {"message": "LONG", "reason": "LONG"} => message Invalid, reason Invalid;
            {"eventTime": null} => involvedObject.namespace Invalid;
        "#
        .replace("LONG", &"a".repeat(1025));
        assert_create_errors(kind, &base, "", &cases);
    }
}

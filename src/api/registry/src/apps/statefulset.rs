//! The strategy for StatefulSets: defaults, validation, warnings and table cells.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kontiki_api::KubernetesVersion;
use kontiki_api::field::ErrorKind;
use kontiki_api::names::dns1123_label_errors;
use kontiki_json::{Value, json};
use kontiki_model::apps_v1::{
    self, PersistentVolumeClaimRetentionPolicyType as Retention, PodManagementPolicyType,
    StatefulSetSpec, StatefulSetUpdateStrategy, StatefulSetUpdateStrategyType as StrategyType,
};
use kontiki_model::core_v1::PodTemplateSpec;
use kontiki_model::{Enum, Field, Report};

use crate::core::persistentvolumeclaim::default_claim;
use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::warnings::template_warnings;
use crate::printers::cells::workload_cells;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::checks::Checks;
use crate::validation::pvc_spec::{add_claim_warnings, validate_claim_spec};
use crate::validation::values::{
    int_or_percent_value, validate_at_most_100_percent, validate_int_or_percent,
    validate_non_negative,
};
use crate::validation::warnings::Warn;
use crate::validation::{Errors, name_to_check, workload};

pub(crate) struct StatefulSet;

/// Upstream turns `MaxUnavailableStatefulSet` on with this minor version. Kontiki has the gate on
/// in earlier ones too, but without the default.
const MAX_UNAVAILABLE_DEFAULT_SINCE: u32 = 37;

impl Strategy for StatefulSet {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["sts"],
            categories: &["all"],
            has_generation: true,
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, is_generate_name: bool) -> Vec<String> {
        dns1123_label_errors(name_to_check(name, is_generate_name))
    }

    fn default(&self, object: &mut Value) {
        let mut set = apps_v1::StatefulSet::of_mut(object);
        let mut spec = set.spec();
        spec.replicas().default_to(1);
        spec.revision_history_limit().default_to(10);
        spec.pod_management_policy()
            .default_zero_to(PodManagementPolicyType::OrderedReady);
        let mut strategy = spec.update_strategy();
        let has_type = !strategy.read().type_().is_empty();
        strategy
            .type_()
            .default_zero_to(StrategyType::RollingUpdate);
        // A manifest with only the type can change it later, without a leftover `rollingUpdate`.
        if strategy.read().type_().is(StrategyType::RollingUpdate)
            && (!has_type || strategy.read().rolling_update().is_set())
        {
            strategy.rolling_update().partition().default_to(0);
        }
        let mut retention = spec.persistent_volume_claim_retention_policy();
        retention.when_deleted().default_zero_to(Retention::Retain);
        retention.when_scaled().default_zero_to(Retention::Retain);
        for mut claim in spec.volume_claim_templates().items() {
            claim.api_version().set("v1");
            claim.kind().set("PersistentVolumeClaim");
            default_claim(claim);
        }
        default_pod_template(spec.template());
    }

    fn default_by_gates(&self, version: KubernetesVersion, object: &mut Value) {
        let strategy = apps_v1::StatefulSet::of(object).spec().update_strategy();
        if version.minor() >= MAX_UNAVAILABLE_DEFAULT_SINCE
            && strategy.type_().is(StrategyType::RollingUpdate)
            && strategy.rolling_update().is_set()
        {
            let mut set = apps_v1::StatefulSet::of_mut(object);
            (set.spec()
                .update_strategy()
                .rolling_update()
                .max_unavailable())
            .default_to_json(json!(1));
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        apps_v1::StatefulSet::of_mut(object)
            .status()
            .set_json(json!({"replicas": 0, "availableReplicas": 0}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let spec = apps_v1::StatefulSet::of(object).spec();
        let mut errors = validate_spec(spec);
        for claim in spec.volume_claim_templates().iter() {
            validate_claim_spec(&mut errors, claim.spec());
        }
        // The name becomes the subdomain of the pods.
        errors.check_text_unless_empty(spec.service_name(), dns1123_label_errors);
        errors
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let [new, old] = [new, old].map(|set| apps_v1::StatefulSet::of(set).spec());
        let mut errors = validate_spec(new);
        let is_unchanged = new.selector().equals(old.selector())
            && new
                .volume_claim_templates()
                .equals(old.volume_claim_templates())
            && new.service_name().equals(old.service_name())
            && new
                .pod_management_policy()
                .equals(old.pod_management_policy());
        if !is_unchanged {
            let why = "updates to statefulset spec for fields other than 'replicas', 'ordinals', \
                       'template', 'updateStrategy', 'revisionHistoryLimit', \
                       'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
            errors.forbidden(new, why);
        }
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let [new, old] = [new, old].map(|set| apps_v1::StatefulSet::of(set).status());
        let counts = [new.current_replicas(), new.updated_replicas()];
        let mut errors = workload::validate_replica_status(new.cast(), &counts);
        workload::validate_collision_count(
            &mut errors,
            new.collision_count(),
            old.collision_count(),
        );
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let spec = apps_v1::StatefulSet::of(new).spec();
        let mut out = template_warnings(spec.template(), new, old);
        for claim in spec.volume_claim_templates().iter() {
            // Upstream's path lacks `spec` on creation, and capitalizes it on updates.
            let path = match old {
                None => claim.error_path(),
                Some(_) => claim.error_path().child("Spec"),
            };
            add_claim_warnings(&mut out, claim.spec().reported_at(&path));
        }
        if spec.revision_history_limit().get() < 0 {
            let why =
                "a negative value retains all historical revisions; a value >= 0 is recommended";
            out.warn(spec.revision_history_limit(), why);
        }
        out
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let set = apps_v1::StatefulSet::of(object);
        let ready = format!(
            "{}/{}",
            set.status().ready_replicas().get(),
            set.spec().replicas().get()
        );
        workload_cells([ready.into()], set.spec().template(), None)
    }
}

/// Validates the spec without `serviceName` and the claim templates, which an update could not
/// correct.
fn validate_spec(spec: Field<'_, StatefulSetSpec>) -> Errors {
    let mut errors = Errors::new();
    let policy = spec.pod_management_policy();
    if errors.check_not_empty(policy) && policy.variant().is_none() {
        errors.invalid(policy, "must be 'OrderedReady' or 'Parallel'");
    }
    validate_update_strategy(&mut errors, spec.update_strategy());
    let retention = spec.persistent_volume_claim_retention_policy();
    errors.check_one_of(retention.when_deleted(), Retention::ALL);
    errors.check_one_of(retention.when_scaled(), Retention::ALL);
    let numbers = [
        spec.replicas(),
        spec.min_ready_seconds(),
        spec.ordinals().start(),
    ];
    workload::validate_all_non_negative(&mut errors, &numbers);
    let template = template_of_pods(spec);
    let template = PodTemplateSpec::of(&template).reported_as(spec.template());
    workload::validate_selector_and_template(&mut errors, spec.selector(), template, "statefulset");
    workload::validate_runs_forever(&mut errors, template, "StatefulSet");
    errors
}

/// The pod template as it is validated: volumes for the claims come first and replace volumes of
/// the same name, and `hostname` and `subdomain` are removed, because the controller sets them.
fn template_of_pods(spec: Field<'_, StatefulSetSpec>) -> Value {
    let claims = spec.volume_claim_templates().iter();
    let mut names = BTreeSet::new();
    let of_claims: Vec<Value> = claims
        .map(|claim| claim.metadata().name().get())
        .filter(|name| names.insert(*name))
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    let own = spec
        .template()
        .spec()
        .volumes()
        .iter()
        .filter(|volume| !names.contains(volume.name().get()));
    let own = own.map(|volume| json!(volume.json()));
    let volumes = Value::from_iter(of_claims.into_iter().chain(own));
    let mut template = json!(spec.template().json());
    let mut fields = PodTemplateSpec::of_mut(&mut template);
    fields.spec().hostname().remove();
    fields.spec().subdomain().remove();
    fields.spec().volumes().set_json(volumes);
    template
}

fn validate_update_strategy(errors: &mut Errors, strategy: Field<'_, StatefulSetUpdateStrategy>) {
    let rolling = strategy.rolling_update();
    match strategy.type_().variant() {
        Some(StrategyType::OnDelete) if rolling.is_set() => {
            errors.invalid(rolling, "only allowed for updateStrategy 'RollingUpdate'");
        }
        Some(StrategyType::OnDelete | StrategyType::RollingUpdate) => {
            validate_non_negative(errors, rolling.partition());
            if let Some(unavailable) = rolling.max_unavailable().present() {
                validate_int_or_percent(errors, unavailable);
                if int_or_percent_value(unavailable) == 0 {
                    errors.invalid(unavailable, "cannot be 0");
                }
                validate_at_most_100_percent(errors, unavailable);
            }
        }
        // `Recreate` needs a feature gate that is off.
        Some(StrategyType::Recreate) | None => {
            let why = "must be 'RollingUpdate' or 'OnDelete'";
            let name = strategy.type_().get();
            workload::refuse_strategy(errors, ErrorKind::Invalid, strategy, name, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_status_errors};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    fn valid_statefulset() -> Value {
        defaulted(
            &StatefulSet,
            json!({"spec": {"serviceName": "s", "selector": {"matchLabels": {"app": "x"}}, "template": {"metadata":
                {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}},
                "volumeClaimTemplates": [{"metadata": {"name": "v"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]}}),
        )
    }

    #[test]
    fn defaults_are_valid_and_mistakes_are_reported() {
        let mut o = valid_statefulset();
        assert!(
            StatefulSet
                .validate(&empty_cluster_context(), &o)
                .is_empty()
        );
        assert_eq!(
            o["spec"]["volumeClaimTemplates"][0]["status"],
            json!({"phase": "Pending"})
        );
        o["spec"]["podManagementPolicy"] = "x".into();
        o["spec"]["updateStrategy"] = json!({"type": "x"});
        o["spec"]["ordinals"] = json!({"start": -1});
        assert_eq!(
            error_paths(&StatefulSet.validate(&empty_cluster_context(), &o)),
            [
                "spec.podManagementPolicy",
                "spec.updateStrategy",
                "spec.ordinals.start"
            ]
        );
    }

    #[test]
    fn a_strategy_with_only_its_type_gets_no_partition() {
        for (strategy, partition) in [
            (json!({}), json!(0)),
            (json!({"type": "RollingUpdate"}), json!(null)),
            (
                json!({"type": "RollingUpdate", "rollingUpdate": {}}),
                json!(0),
            ),
        ] {
            let set = defaulted(&StatefulSet, json!({"spec": {"updateStrategy": strategy}}));
            let rolling = &set["spec"]["updateStrategy"]["rollingUpdate"];
            assert_eq!(rolling["partition"], partition, "{strategy}");
        }
    }

    #[test]
    fn claim_templates_can_be_mounted_as_volumes() {
        let mut o = valid_statefulset();
        let pod = &mut o["spec"]["template"]["spec"];
        pod["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        pod["volumes"] = json!([{"name": "w", "emptyDir": {}}, {"name": "v", "emptyDir": {}}]);
        assert_eq!(
            StatefulSet.validate(&empty_cluster_context(), &o),
            Vec::new()
        );
        let pod = &mut o["spec"]["template"]["spec"];
        pod["containers"][0]["volumeMounts"][0]["name"] = "x".into();
        assert_eq!(
            error_paths(&StatefulSet.validate(&empty_cluster_context(), &o)),
            ["spec.template.spec.containers[0].volumeMounts[0].name"]
        );
    }

    #[test]
    fn most_fields_are_immutable() {
        let (old, mut new) = (valid_statefulset(), valid_statefulset());
        new["spec"]["replicas"] = 5.into();
        assert!(
            StatefulSet
                .validate_update(&empty_cluster_context(), &new, &old)
                .is_empty()
        );
        new["spec"]["serviceName"] = "t".into();
        assert_eq!(
            error_paths(&StatefulSet.validate_update(&empty_cluster_context(), &new, &old)),
            ["spec"]
        );
    }

    #[test]
    fn claim_templates_and_the_service_name_are_validated_on_creation() {
        let mut set = valid_statefulset();
        set["spec"]["serviceName"] = "a.b".into();
        set["spec"]["volumeClaimTemplates"][0]["spec"]["accessModes"] = json!([]);
        assert_eq!(
            error_paths(&StatefulSet.validate(&empty_cluster_context(), &set)),
            [
                "spec.volumeClaimTemplates[0].spec.accessModes",
                "spec.serviceName"
            ]
        );
        assert_eq!(
            StatefulSet.validate_update(&empty_cluster_context(), &set, &set),
            []
        );
    }

    #[test]
    fn limits_and_collisions_are_validated() {
        let cases = r#"{"revisionHistoryLimit": -1} => ;
            {"selector": {"matchExpressions": [{"key": "a", "operator": "In"}]}}
                => ~.selector.matchExpressions[0].values Required, ~.selector Invalid;
            {"selector": {"matchLabels": {"a": "-"}}}
                => ~.selector.matchLabels Invalid, ~.selector Invalid;
            {"updateStrategy": {"rollingUpdate": {"maxUnavailable": 0}}}
                => ~.updateStrategy.rollingUpdate.maxUnavailable Invalid;
        "#;
        assert_create_errors(&StatefulSet, &valid_statefulset(), "/spec", cases);
        let claims = json!({"volumeClaimTemplates": [{"metadata": {"name": "b"}}, {}]});
        let template = template_of_pods(StatefulSetSpec::of(&claims));
        assert_eq!(template["spec"]["volumes"][0]["name"], "b");
        let old = json!({"status": {"collisionCount": 1}});
        assert_status_errors(
            &StatefulSet,
            &old,
            r#"{"collisionCount": 0} => ~.collisionCount Invalid"#,
        );
    }
}

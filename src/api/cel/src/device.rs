//! [`DeviceSelector`]: compiles and evaluates the CEL expressions with which DeviceClasses and
//! ResourceClaims select devices. No I/O.
//!
//! See `CELDeviceSelector` in
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::sync::Arc;

use kontiki_cost::Lazy;
use kontiki_json::{Value as Json, json};

use crate::environment::Environment;
use crate::error::EvaluationError;
use crate::opaque::semver;
use crate::program::{DEVICE_VARIABLE, Program, ProgramError};
use crate::types::{Declaration, JsonDecoding, ObjectField, ObjectType, Type};
use crate::value::Value;

/// The maximum number of attributes and capacities of a device.
const ENTRIES_MAX: u64 = 32;
const DRIVER_BYTES_MAX: u64 = 63;
const ATTRIBUTE_BYTES_MAX: u64 = 64;
/// The memory limit of a selector's regular expressions. It is small because any user of a
/// namespace can write selectors, and the scheduler keeps hundreds of them compiled.
const PATTERNS_BYTES_MAX: usize = 512 << 10;

static DEVICE_DECLARATION: Lazy<Arc<Declaration>> = Lazy::new(|| {
    // `elements_max` bounds the entries or bytes of a value, for the cost estimate. `decoding`
    // selects how its JSON becomes a CEL value.
    let bounded = |kind, elements_max, decoding| Declaration {
        elements_max,
        decoding,
        ..Declaration::of_type(kind)
    };
    let map = |value: Declaration, decoding| {
        let kind = Type::map(Type::String, value.value_type.clone());
        Declaration {
            element: Some(Arc::new(value)),
            ..bounded(kind, ENTRIES_MAX, decoding)
        }
    };
    let domains = |value| {
        map(
            map(value, JsonDecoding::ByType),
            JsonDecoding::EmptyMapForMissingKey,
        )
    };
    let attribute = bounded(
        Type::Dyn,
        ATTRIBUTE_BYTES_MAX,
        JsonDecoding::DeviceAttribute,
    );
    let quantity = bounded(
        Type::Opaque("kubernetes.Quantity"),
        1,
        JsonDecoding::Quantity,
    );
    let fields = [
        (
            "driver",
            bounded(Type::String, DRIVER_BYTES_MAX, JsonDecoding::ByType),
        ),
        (
            "allowMultipleAllocations",
            bounded(Type::Bool, 1, JsonDecoding::ByType),
        ),
        ("attributes", domains(attribute)),
        ("capacity", domains(quantity)),
    ];
    let fields = fields.map(|(name, declaration)| {
        let key = name.to_owned();
        (
            key.clone(),
            ObjectField {
                json_key: key,
                declaration,
            },
        )
    });
    let object = ObjectType::new("kubernetes.DRADevice", fields.into());
    Arc::new(Declaration::of_type(Type::Object(Arc::new(object))))
});

/// Whether a string is a semantic version, as version attributes require
/// (<https://semver.org/spec/v2.0.0.html>).
pub fn is_semver(text: &str) -> bool {
    semver::parse(text).is_ok()
}

/// A device, as the value of the `device` variable.
#[derive(Clone, Debug)]
pub struct SelectableDevice(Json);

impl SelectableDevice {
    /// Creates a device of a driver. Attribute and capacity names without a domain get the driver's
    /// name as their domain. Attributes have their API form; capacities are quantity strings.
    pub fn new<'a>(
        driver: &str,
        allows_multiple_allocations: bool,
        attributes: impl Iterator<Item = (&'a str, Json)>,
        capacity: impl Iterator<Item = (&'a str, String)>,
    ) -> SelectableDevice {
        let mut device = json!({
            "driver": driver, "allowMultipleAllocations": allows_multiple_allocations, "attributes": {}, "capacity": {},
        });
        let attributes = attributes.map(|(name, value)| ("attributes", name, value));
        let capacity = capacity.map(|(name, value)| ("capacity", name, value.into()));
        for (field, name, value) in attributes.chain(capacity) {
            let (domain, name) = name.split_once('/').unwrap_or((driver, name));
            device[field][domain][name] = value;
        }
        SelectableDevice(device)
    }
}

/// A compiled selector.
#[derive(Clone, Debug)]
pub struct DeviceSelector(Program);

impl DeviceSelector {
    /// The highest cost of a selector, estimated and actual.
    pub const COST_MAX: u64 = 1_000_000;

    /// Compiles an expression.
    ///
    /// # Errors
    /// Upstream's message if the expression is invalid or its result is not a bool.
    pub fn compile(expression: &str) -> Result<DeviceSelector, ProgramError> {
        let mut environment =
            Environment::new().with_variable(DEVICE_VARIABLE, DEVICE_DECLARATION.clone());
        environment.allows_bind_macro = true;
        environment.regex_memory_bytes_max = Some(PATTERNS_BYTES_MAX);
        let program = Program::compile_as(&environment, expression, &[])?;
        match program.result_type() {
            Type::Bool | Type::Dyn => Ok(DeviceSelector(program)),
            other => Err(ProgramError::SelectorType(other.clone())),
        }
    }

    /// Whether the worst-case cost is above [`DeviceSelector::COST_MAX`].
    pub fn is_too_complex(&self) -> bool {
        self.0.estimated_cost_max() > DeviceSelector::COST_MAX
    }

    /// Evaluates the selector for a device, and returns the result and the cost. The evaluation
    /// stops at `cost_max`.
    pub fn matches(
        &self,
        device: &SelectableDevice,
        cost_max: u64,
    ) -> (Result<bool, EvaluationError>, u64) {
        let declaration: &Declaration = &DEVICE_DECLARATION;
        let resolve = |name: &str| {
            (name == DEVICE_VARIABLE).then(|| Value::from_json(&device.0, declaration))
        };
        let outcome = self
            .0
            .evaluate(&resolve, cost_max.min(DeviceSelector::COST_MAX));
        let result = outcome.value.and_then(|value| {
            value.as_bool().ok_or_else(|| {
                let kind = value.type_name();
                let kind = &*kind;
                EvaluationError::new(format!(
                    "CEL result of type {kind} could not be converted to bool"
                ))
            })
        });
        (result, outcome.cost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(expression: &str) -> Result<bool, String> {
        let attributes = [
            ("model", json!({"string": "a100"})),
            ("cores", json!({"int": 7})),
            ("healthy", json!({"bool": true})),
            ("other.io/firmware", json!({"version": "1.10.0"})),
        ];
        let capacity = [("memory", "80Gi".to_owned())];
        let device = SelectableDevice::new(
            "gpu.io",
            false,
            attributes.into_iter(),
            capacity.into_iter(),
        );
        let selector = DeviceSelector::compile(expression).map_err(|e| e.to_string())?;
        assert!(!selector.is_too_complex(), "{expression}");
        let (result, _) = selector.matches(&device, u64::MAX);
        result.map_err(|e| e.to_string())
    }

    #[test]
    fn selectors_read_attributes_and_capacities_by_domain() {
        for expression in [
            "device.driver == 'gpu.io' && !device.allowMultipleAllocations",
            "device.attributes['gpu.io'].healthy",
            "device.attributes['gpu.io'].model.matches('^a[0-9]+$')",
            "device.attributes['gpu.io']['model'].lowerAscii().contains('10')",
            "cel.bind(a, device.attributes['gpu.io'], a.cores > 6 && a.model in ['a100'])",
            "device.attributes['other.io'].firmware.isGreaterThan(semver('1.9.0'))",
            "device.capacity['gpu.io'].memory.compareTo(quantity('40Gi')) > 0",
            "device.capacity['gpu.io'].memory == quantity('80Gi')",
            "!has(device.attributes['unknown.io'].model) && size(device.capacity['x']) == 0",
            "device.attributes['unknown.io'].?model.orValue('none') == 'none'",
            "device.attributes.exists(domain, domain == 'other.io')",
        ] {
            assert_eq!(evaluate(expression), Ok(true), "{expression}");
        }
        assert_eq!(
            evaluate("device.attributes['gpu.io'].cores == 8"),
            Ok(false)
        );
    }

    #[test]
    fn wrong_selectors_are_errors() {
        for (expression, error) in [
            ("device.attributes['x'].model == 'a'", "no such key: model"),
            (
                "device.attributes['gpu.io'].model",
                "CEL result of type string",
            ),
            ("device.driver", "must evaluate to bool or the unknown type"),
            ("device.name == 'a'", "compilation failed"),
        ] {
            let found = evaluate(expression).expect_err(expression);
            assert!(found.starts_with(error), "{expression}: {found}");
        }
        let loops = "device.attributes.all(a, device.attributes.all(b, device.attributes.all(c, device.attributes.all(d, a == d))))";
        assert!(
            DeviceSelector::compile(loops)
                .expect("valid")
                .is_too_complex()
        );
        assert!(Program::compile(&Environment::new(), "cel.bind(a, true, a)").is_err());
    }

    #[test]
    fn the_patterns_of_a_selector_have_a_common_size_limit() {
        let compiles = |pattern: &str, count: usize| {
            let terms = (0..count).map(|i| format!("device.driver.matches(r'{pattern}{i}')"));
            DeviceSelector::compile(&terms.collect::<Vec<_>>().join("||")).is_ok()
        };
        assert!(compiles("^[a-z]+-", 30));
        assert!(compiles(r"\pL{3}", 1));
        assert!(!compiles(r"\pL{3}", 100));
    }
}

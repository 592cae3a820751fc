//! Parses FlowSchemas and PriorityLevelConfigurations into the structs that the classifier and the
//! scheduler use. A *seat* is a unit of concurrency. No I/O.

use std::sync::Arc;

use kontiki_api::object::{name, uid};
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::flowcontrol_v1::{
    self, FlowDistinguisherMethodType, LimitedPriorityLevelConfiguration,
    PriorityLevelConfiguration, PriorityLevelEnablement,
};

use crate::rules::{FlowSchemaRule, RequestAttributes};
use crate::shuffle_sharding::HAND_SIZE_MAX;

/// A FlowSchema.
#[derive(Clone, Debug)]
pub struct FlowSchema {
    /// The name.
    pub name: Arc<str>,
    /// The uid; empty for one that is not stored.
    pub uid: String,
    /// The name of its priority level.
    pub level_name: Arc<str>,
    pub(crate) precedence: i64,
    /// The attribute that divides its requests into flows.
    distinguisher: Option<FlowDistinguisherMethodType>,
    rules: Vec<FlowSchemaRule>,
}

impl FlowSchema {
    /// Reads a valid object.
    pub fn new(object: &Value) -> FlowSchema {
        let spec = flowcontrol_v1::FlowSchema::of(object).spec();
        FlowSchema {
            name: name(object).into(),
            uid: uid(object).to_owned(),
            level_name: spec.priority_level_configuration().name().get().into(),
            precedence: spec.matching_precedence().opt().unwrap_or(i64::MAX),
            distinguisher: spec.distinguisher_method().type_().variant(),
            rules: spec.rules().iter().map(FlowSchemaRule::new).collect(),
        }
    }

    /// Whether a rule matches the request.
    pub fn matches(&self, request: &RequestAttributes<'_>) -> bool {
        self.rules.iter().any(|r| r.matches(request))
    }

    /// Returns the request's flow distinguisher.
    pub fn flow_distinguisher<'a>(&self, request: &RequestAttributes<'a>) -> &'a str {
        match self.distinguisher {
            None => "",
            Some(FlowDistinguisherMethodType::ByUser) => &request.user.name,
            Some(FlowDistinguisherMethodType::ByNamespace) => request.namespace(),
        }
    }
}

/// A PriorityLevelConfiguration.
#[derive(Clone, Debug)]
pub struct PriorityLevel {
    /// The name.
    pub name: Arc<str>,
    /// The uid; empty for one that is not stored.
    pub uid: String,
    /// The level's share of the server's seats, relative to the shares of the other levels.
    pub shares: u32,
    /// The part of its seats that other levels may use while they are free.
    pub lendable_percent: u32,
    /// The maximum of borrowed seats, as a percentage of the level's own; `None` for no limit.
    pub borrowing_limit_percent: Option<u32>,
    /// What happens to requests without a free seat.
    pub limit_response: LimitResponse,
}

/// What happens to requests without a free seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitResponse {
    /// Requests always run: the level has no limit.
    Exempt,
    /// Requests are rejected.
    Reject,
    /// Requests wait in queues.
    Queue {
        /// The number of queues.
        queues: u32,
        /// How many of the queues a flow may use.
        hand_size: u32,
        /// The maximum number of requests in a queue.
        queue_length_max: u32,
    },
}

impl PriorityLevel {
    /// Reads a valid object.
    pub fn new(object: &Value) -> PriorityLevel {
        let spec = PriorityLevelConfiguration::of(object).spec();
        let (settings, response) = match spec.limited().present() {
            Some(limited) if spec.type_().is(PriorityLevelEnablement::Limited) => {
                (limited, limit_response(limited))
            }
            _ => (spec.exempt().cast(), LimitResponse::Exempt),
        };
        PriorityLevel {
            name: name(object).into(),
            uid: uid(object).to_owned(),
            shares: number(settings.nominal_concurrency_shares()).unwrap_or(0),
            lendable_percent: number(settings.lendable_percent()).unwrap_or(0).min(100),
            borrowing_limit_percent: number(settings.borrowing_limit_percent()),
            limit_response: response,
        }
    }
}

fn limit_response(limited: Field<'_, LimitedPriorityLevelConfiguration>) -> LimitResponse {
    let Some(queuing) = limited.limit_response().queuing().present() else {
        return LimitResponse::Reject;
    };
    let at_least_one = |field| number(field).unwrap_or(1).max(1);
    let queues = at_least_one(queuing.queues());
    LimitResponse::Queue {
        queues,
        hand_size: at_least_one(queuing.hand_size())
            .min(queues)
            .min(HAND_SIZE_MAX),
        queue_length_max: at_least_one(queuing.queue_length_limit()),
    }
}

fn number(field: Field<'_, i64>) -> Option<u32> {
    u32::try_from(field.opt()?).ok()
}

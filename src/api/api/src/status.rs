//! `Status`, the body of error responses, and [`ApiError`], the error that carries one.
//!
//! Reasons, codes and messages follow apimachinery's `metav1.Status`; clients match on them.

use std::collections::HashSet;
use std::fmt;

use kontiki_cost::BudgetExceeded;
use kontiki_json::{Map, Value, json};
use serde::{Deserialize, Serialize};

use crate::catalogue::Resource;
use crate::field;

/// A machine-readable cause of a failure (`metav1.StatusReason`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(
    missing_docs,
    reason = "the variants are the reasons of metav1, word for word"
)]
pub enum Reason {
    Unknown,
    Unauthorized,
    Forbidden,
    NotFound,
    AlreadyExists,
    Conflict,
    Gone,
    Invalid,
    ServerTimeout,
    Timeout,
    TooManyRequests,
    BadRequest,
    MethodNotAllowed,
    NotAcceptable,
    RequestEntityTooLarge,
    UnsupportedMediaType,
    InternalError,
    Expired,
    ServiceUnavailable,
}

impl Reason {
    /// The HTTP status code that goes with the reason.
    pub fn code(self) -> u16 {
        match self {
            Reason::BadRequest => 400,
            Reason::Unauthorized => 401,
            Reason::Forbidden => 403,
            Reason::NotFound => 404,
            Reason::MethodNotAllowed => 405,
            Reason::NotAcceptable => 406,
            Reason::AlreadyExists | Reason::Conflict => 409,
            Reason::Gone | Reason::Expired => 410,
            Reason::RequestEntityTooLarge => 413,
            Reason::UnsupportedMediaType => 415,
            Reason::Invalid => 422,
            Reason::TooManyRequests => 429,
            Reason::Unknown | Reason::InternalError | Reason::ServerTimeout => 500,
            Reason::ServiceUnavailable => 503,
            Reason::Timeout => 504,
        }
    }

    /// The reason as it is written in a `Status`.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::Unknown => "",
            Reason::Unauthorized => "Unauthorized",
            Reason::Forbidden => "Forbidden",
            Reason::NotFound => "NotFound",
            Reason::AlreadyExists => "AlreadyExists",
            Reason::Conflict => "Conflict",
            Reason::Gone => "Gone",
            Reason::Invalid => "Invalid",
            Reason::ServerTimeout => "ServerTimeout",
            Reason::Timeout => "Timeout",
            Reason::TooManyRequests => "TooManyRequests",
            Reason::BadRequest => "BadRequest",
            Reason::MethodNotAllowed => "MethodNotAllowed",
            Reason::NotAcceptable => "NotAcceptable",
            Reason::RequestEntityTooLarge => "RequestEntityTooLarge",
            Reason::UnsupportedMediaType => "UnsupportedMediaType",
            Reason::InternalError => "InternalError",
            Reason::Expired => "Expired",
            Reason::ServiceUnavailable => "ServiceUnavailable",
        }
    }
}

/// A cause of an `Invalid` status: the field and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// `FieldValueInvalid`, `FieldValueRequired`, …
    pub reason: String,
    /// The message.
    pub message: String,
    /// The path of the field, as in `spec.containers[0].image`.
    pub field: String,
}

/// The body of an error response: `metav1.Status` with status `Failure`.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The HTTP status code.
    pub code: u16,
    /// The reason that clients match on.
    pub reason: Reason,
    /// A reason that [`Reason`] lacks, such as one from a webhook. It is serialized if `reason` is
    /// unknown.
    pub other_reason: String,
    /// The message.
    pub message: String,
    /// The name of the object, or empty.
    pub name: String,
    /// The group of the resource or kind, or empty.
    pub group: String,
    /// The resource (for `Invalid`, the kind), or empty.
    pub kind: String,
    /// The uid of the object, or empty.
    pub uid: String,
    /// The causes, field by field.
    pub causes: Vec<Cause>,
    /// Seconds after which a client may retry; 0 for no hint.
    pub retry_after_seconds: u32,
    /// Whether `details` is written even if all of its fields are empty.
    pub writes_empty_details: bool,
    /// The token to continue an expired list, or empty.
    pub continue_token: String,
}

impl Status {
    /// The JSON object.
    pub fn to_value(&self) -> Value {
        let mut details = Map::new();
        let mut put = |k: &str, v: &str| {
            if !v.is_empty() {
                details.insert(k.into(), v.into());
            }
        };
        put("name", &self.name);
        put("group", &self.group);
        put("kind", &self.kind);
        put("uid", &self.uid);
        if !self.causes.is_empty() {
            let causes = self.causes.iter().map(|c| {
                let mut cause = Map::new();
                for (k, v) in [
                    ("reason", &c.reason),
                    ("message", &c.message),
                    ("field", &c.field),
                ] {
                    if !v.is_empty() {
                        cause.insert(k.into(), v.as_str().into());
                    }
                }
                Value::Object(cause)
            });
            details.insert("causes".into(), causes.collect());
        }
        if self.retry_after_seconds > 0 {
            details.insert("retryAfterSeconds".into(), self.retry_after_seconds.into());
        }
        let mut v = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.message, "code": self.code,
        });
        let reason = match self.reason {
            Reason::Unknown => self.other_reason.as_str(),
            reason => reason.as_str(),
        };
        if !reason.is_empty() {
            v["reason"] = reason.into();
        }
        if !self.continue_token.is_empty() {
            v["metadata"] = json!({"continue": self.continue_token});
        }
        if !details.is_empty() || self.writes_empty_details {
            v["details"] = Value::Object(details);
        }
        v
    }

    /// Parses a `Status` body; `None` if the value is not one, or reports success.
    pub fn from_value(value: &Value) -> Option<Status> {
        if value.get("kind")?.as_str()? != "Status"
            || value.get("status").and_then(Value::as_str) == Some("Success")
        {
            return None;
        }
        let text = |value: &Value, k: &str| {
            value
                .get(k)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let details = value.get("details").cloned().unwrap_or_default();
        let reason = value.get("reason").cloned().unwrap_or_default();
        let reason = kontiki_json::from_value(reason).unwrap_or(Reason::Unknown);
        Some(Status {
            code: value
                .get("code")
                .and_then(Value::as_u64)
                .and_then(|c| u16::try_from(c).ok())
                .unwrap_or(500),
            reason,
            other_reason: match reason {
                Reason::Unknown => text(value, "reason"),
                _ => String::new(),
            },
            message: text(value, "message"),
            name: text(&details, "name"),
            group: text(&details, "group"),
            kind: text(&details, "kind"),
            uid: text(&details, "uid"),
            causes: details
                .get("causes")
                .and_then(Value::as_array)
                .map_or_default(|a| {
                    a.iter()
                        .map(|c| Cause {
                            reason: text(c, "reason"),
                            message: text(c, "message"),
                            field: text(c, "field"),
                        })
                        .collect()
                }),
            retry_after_seconds: details
                .get("retryAfterSeconds")
                .and_then(Value::as_u64)
                .and_then(|s| u32::try_from(s).ok())
                .unwrap_or(0),
            writes_empty_details: value.get("details").is_some(),
            continue_token: value
                .pointer("/metadata/continue")
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned(),
        })
    }
}

/// An error response. `Display` is the message of its [`Status`].
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError(pub Box<Status>);

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for ApiError {}

/// The cause in [`ApiError::node_deleted`].
const NODE_DELETED: &str = "NodeDeleted";

impl ApiError {
    /// An error of this reason with its usual code and no details.
    pub fn new(reason: Reason, message: impl Into<String>) -> ApiError {
        ApiError(Box::new(Status {
            code: reason.code(),
            reason,
            other_reason: String::new(),
            message: message.into(),
            name: String::new(),
            group: String::new(),
            kind: String::new(),
            uid: String::new(),
            causes: Vec::new(),
            retry_after_seconds: 0,
            writes_empty_details: false,
            continue_token: String::new(),
        }))
    }

    /// 401: the client's certificate has ended with its Node.
    pub fn node_deleted(node: &str) -> ApiError {
        let message = format!(
            "the Node {node} was deleted, which has ended its certificate. To bring this machine back with its data, run on it the command that `kontiki token create --print-join-command` prints on a master"
        );
        let mut error = ApiError::new(Reason::Unauthorized, message);
        error.0.causes.push(Cause {
            reason: NODE_DELETED.into(),
            message: String::new(),
            field: String::new(),
        });
        error
    }

    /// Whether it is [`ApiError::node_deleted`].
    pub fn is_node_deleted(&self) -> bool {
        self.0.causes.iter().any(|c| c.reason == NODE_DELETED)
    }

    fn with_object_details(mut self, resource: &Resource, name: &str) -> ApiError {
        self.0.name = name.into();
        self.0.group = resource.group.into();
        self.0.kind = resource.plural.into();
        self
    }

    /// 404: there is no such object.
    pub fn not_found(resource: &Resource, name: &str) -> ApiError {
        ApiError::new(
            Reason::NotFound,
            format!("{} {name:?} not found", resource.group_resource()),
        )
        .with_object_details(resource, name)
    }

    /// 409: an object with this name exists.
    pub fn already_exists(resource: &Resource, name: &str) -> ApiError {
        ApiError::new(
            Reason::AlreadyExists,
            format!("{} {name:?} already exists", resource.group_resource()),
        )
        .with_object_details(resource, name)
    }

    /// 409: a precondition does not hold; `why` says which.
    pub fn conflict(resource: &Resource, name: &str, why: impl fmt::Display) -> ApiError {
        let message = format!(
            "Operation cannot be fulfilled on {} {name:?}: {why}",
            resource.group_resource()
        );
        ApiError::new(Reason::Conflict, message).with_object_details(resource, name)
    }

    /// 403 for an object.
    pub fn forbidden(resource: &Resource, name: &str, why: impl fmt::Display) -> ApiError {
        let message = if name.is_empty() {
            format!("{} is forbidden: {why}", resource.group_resource())
        } else {
            format!("{} {name:?} is forbidden: {why}", resource.group_resource())
        };
        ApiError::new(Reason::Forbidden, message).with_object_details(resource, name)
    }

    /// 422 with a cause for each field error, up to [`field::ERRORS_MAX`]; details carry the kind,
    /// as upstream's do.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[field::Error]) -> ApiError {
        let errors = &errors[..errors.len().min(field::ERRORS_MAX)];
        let text = match errors {
            [] => String::new(),
            [one] => format!(": {one}"),
            many => {
                let mut seen = HashSet::new();
                let texts = many.iter().map(ToString::to_string);
                let different: Vec<String> = texts.filter(|s| seen.insert(s.clone())).collect();
                if let [one] = &different[..] {
                    format!(": {one}")
                } else {
                    format!(": [{}]", different.join(", "))
                }
            }
        };
        let group_kind = if group.is_empty() {
            kind.to_owned()
        } else {
            format!("{kind}.{group}")
        };
        let mut error = ApiError::new(
            Reason::Invalid,
            format!("{group_kind} {name:?} is invalid{text}"),
        );
        error.0.name = name.into();
        error.0.group = group.into();
        error.0.kind = kind.into();
        error.0.causes = errors
            .iter()
            .map(|x| Cause {
                reason: x.kind.cause_reason().into(),
                message: x.message_without_path(),
                field: x.field.clone(),
            })
            .collect();
        error
    }

    /// 400.
    pub fn bad_request(message: impl Into<String>) -> ApiError {
        ApiError::new(Reason::BadRequest, message)
    }

    /// 500; the message is prefixed as upstream does.
    pub fn internal(why: impl fmt::Display) -> ApiError {
        let mut e = ApiError::new(
            Reason::InternalError,
            format!("Internal error occurred: {why}"),
        );
        e.0.causes = vec![Cause {
            reason: String::new(),
            message: why.to_string(),
            field: String::new(),
        }];
        e
    }

    /// 410: the requested revision has been compacted.
    pub fn expired(message: impl Into<String>) -> ApiError {
        ApiError::new(Reason::Expired, message)
    }

    /// 429 with the number of seconds after which to retry.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> ApiError {
        let mut e = ApiError::new(Reason::TooManyRequests, message);
        e.0.retry_after_seconds = retry_after_seconds;
        e
    }

    /// The reason that clients match on.
    pub fn reason(&self) -> Reason {
        self.0.reason
    }

    /// The HTTP status code.
    pub fn code(&self) -> u16 {
        self.0.code
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.0.reason == Reason::NotFound
    }

    /// Whether the object has changed since it was read.
    pub fn is_conflict(&self) -> bool {
        self.0.reason == Reason::Conflict
    }
}

impl From<crate::labels::SelectorError> for ApiError {
    fn from(error: crate::labels::SelectorError) -> ApiError {
        ApiError::bad_request(error.to_string())
    }
}

impl From<field::selector::SelectorError> for ApiError {
    fn from(error: field::selector::SelectorError) -> ApiError {
        ApiError::bad_request(error.to_string())
    }
}

impl From<BudgetExceeded> for ApiError {
    fn from(why: BudgetExceeded) -> ApiError {
        let remedy = "shorten its lists, simplify its expressions, or split the object";
        match why {
            BudgetExceeded::Deadline => ApiError::new(Reason::Timeout, format!("Timeout: {why}")),
            BudgetExceeded::Work | BudgetExceeded::Memory => {
                ApiError::new(Reason::RequestEntityTooLarge, format!("{why}: {remedy}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_list_a_limited_number_of_distinct_errors() {
        let errors = |n: usize, different: usize| -> Vec<field::Error> {
            let path = |i| field::Path::new("spec").child(&format!("f{}", i % different));
            (0..n)
                .map(|i| field::Error::required(&path(i), ""))
                .collect()
        };
        let few = ApiError::invalid("", "Pod", "p", &errors(4, 2)).0;
        assert_eq!(few.causes.len(), 4);
        assert_eq!(few.message.matches("spec.f").count(), 2);
        let many = ApiError::invalid("", "Pod", "p", &errors(200_000, 200_000)).0;
        assert_eq!(many.causes.len(), field::ERRORS_MAX);
        assert_eq!(many.message.matches("spec.f").count(), field::ERRORS_MAX);
    }
}

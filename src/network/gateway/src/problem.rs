//! [`Problem`]: a configuration error in an object, which is reported as a Kubernetes Event.

use kontiki_base::budget::OverBudget;

/// A setting of an object that is invalid or has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The reason of the event.
    pub reason: &'static str,
    /// The message of the event.
    pub message: String,
}

impl Problem {
    /// A problem with this reason.
    pub fn new(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem {
            reason,
            message: message.into(),
        }
    }
}

impl From<OverBudget> for Problem {
    fn from(reason: OverBudget) -> Problem {
        let message = format!(
            "it is not served: {reason}. Use fewer hostnames, paths and regular expressions, or shorter settings"
        );
        Problem::new("TooLarge", message)
    }
}

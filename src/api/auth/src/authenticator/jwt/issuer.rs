//! [`Issuer`]: checks the claims of a verified JWT against an issuer's audiences and rules, and
//! maps them to a user. No I/O.
//!
//! Expressions and rules are CEL. Each is evaluated with one variable: `claims` or `user`.

use kontiki_api::object;
use kontiki_api::user::{CREDENTIAL_ID, UserInfo};
use kontiki_json::Value;

use super::mapping::{JwtExpression, JwtValidationRule, to_string_list};

/// The location of an issuer's discovery document and keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IssuerLocation {
    /// The URL, which is the `iss` of its tokens.
    pub(super) url: String,
    /// The URL of the discovery document, if it overrides the default.
    pub(super) discovery_url: Option<String>,
    /// The CAs of the server, or empty.
    pub(super) ca_pem: String,
}

/// A configured issuer.
pub(super) struct Issuer {
    pub(super) location: IssuerLocation,
    /// The accepted audiences; a token must have one of them.
    pub(super) audiences: Vec<String>,
    pub(super) username: Mapping,
    pub(super) groups: Option<Mapping>,
    pub(super) uid: Option<Mapping>,
    /// The keys of the user's `extra`, each with its expression.
    pub(super) extra: Vec<(String, JwtExpression)>,
    /// Claims that a token has to have, with their values.
    pub(super) required_claims: Vec<(String, String)>,
    pub(super) claim_rules: Vec<JwtValidationRule>,
    pub(super) user_rules: Vec<JwtValidationRule>,
}

/// The source of a user attribute.
pub(super) enum Mapping {
    /// A claim, with a prefix.
    Claim {
        name: String,
        prefix: String,
    },
    Expression(JwtExpression),
}

impl Issuer {
    /// Checks the `aud` claim.
    ///
    /// # Errors
    /// The token has none of the accepted audiences.
    pub(super) fn check_audience(&self, claims: &Value) -> Result<(), String> {
        let audiences = to_string_list(claims.get("aud").unwrap_or(&Value::Null))?;
        let is_accepted = audiences.iter().any(|a| self.audiences.contains(a));
        is_accepted.then_some(()).ok_or_else(|| {
            let expected = &self.audiences;
            format!("oidc: expected audience in {expected:?} got {audiences:?}")
        })
    }

    /// The user that the claims of a verified token describe.
    ///
    /// # Errors
    /// A claim is missing, or a rule does not hold.
    pub(super) fn user_from_claims(&self, claims: &Value) -> Result<UserInfo, String> {
        let mut user = UserInfo {
            name: self.username.evaluate_string(claims)?,
            groups: self.groups(claims)?,
            ..UserInfo::default()
        };
        if user.name.is_empty() {
            return Err("oidc: the username is empty".into());
        }
        if let Some(uid) = &self.uid {
            user.uid = uid.evaluate_string(claims)?;
        }
        let id = object::text(claims, &["jti"]);
        if !id.is_empty() {
            let id = vec![format!("JTI={id}")];
            user.extra.push((CREDENTIAL_ID.to_owned(), id));
        }
        for (key, expression) in &self.extra {
            let values = expression.evaluate_strings(claims)?;
            if !values.is_empty() {
                user.extra.push((key.clone(), values));
            }
        }
        for (name, value) in &self.required_claims {
            if claims.get(name).and_then(Value::as_str) != Some(value) {
                return Err(format!("oidc: required claim {name} is not {value:?}"));
            }
        }
        for rule in &self.claim_rules {
            rule.check(claims)?;
        }
        if !self.user_rules.is_empty() {
            let value = user.to_value();
            for rule in &self.user_rules {
                rule.check(&value)?;
            }
        }
        Ok(user)
    }

    fn groups(&self, claims: &Value) -> Result<Vec<String>, String> {
        match &self.groups {
            None => Ok(Vec::new()),
            Some(Mapping::Expression(e)) => e.evaluate_strings(claims),
            Some(Mapping::Claim { name, prefix }) => {
                let groups = to_string_list(claims.get(name).unwrap_or(&Value::Null))?;
                Ok(groups.iter().map(|g| format!("{prefix}{g}")).collect())
            }
        }
    }
}

impl Mapping {
    fn evaluate_string(&self, claims: &Value) -> Result<String, String> {
        let (name, prefix) = match self {
            Mapping::Expression(e) => return e.evaluate_string(claims),
            Mapping::Claim { name, prefix } => (name, prefix),
        };
        let value = claims.get(name).and_then(Value::as_str);
        let value = value.ok_or_else(|| format!("oidc: the claim {name:?} is not a string"))?;
        let is_unverified = |v: &Value| *v != Value::Bool(true);
        if name == "email" && claims.get("email_verified").is_some_and(is_unverified) {
            return Err("oidc: email not verified".into());
        }
        Ok(format!("{prefix}{value}"))
    }
}

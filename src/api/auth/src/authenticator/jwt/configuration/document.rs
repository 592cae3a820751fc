//! The serde structs of an `AuthenticationConfiguration` file, before validation. No I/O.

use kontiki_api::meta::null_is_default;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct AuthenticationDocument {
    pub(super) api_version: String,
    pub(super) kind: String,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) jwt: Vec<JwtFields>,
    #[serde(default)]
    pub(super) anonymous: Option<AnonymousFields>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AnonymousFields {
    pub(super) enabled: bool,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) conditions: Vec<AnonymousCondition>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AnonymousCondition {
    pub(super) path: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct JwtFields {
    pub(super) issuer: IssuerFields,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) claim_validation_rules: Vec<ClaimRuleFields>,
    pub(super) claim_mappings: ClaimMappings,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) user_validation_rules: Vec<UserRuleFields>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct IssuerFields {
    pub(super) url: String,
    #[serde(default, rename = "discoveryURL")]
    pub(super) discovery_url: Option<String>,
    #[serde(default)]
    pub(super) certificate_authority: String,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) audiences: Vec<String>,
    #[serde(default)]
    pub(super) audience_match_policy: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ClaimRuleFields {
    pub(super) claim: String,
    pub(super) required_value: String,
    pub(super) expression: String,
    pub(super) message: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UserRuleFields {
    pub(super) expression: String,
    #[serde(default)]
    pub(super) message: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClaimMappings {
    #[serde(default)]
    pub(super) username: MappingFields,
    #[serde(default)]
    pub(super) groups: MappingFields,
    #[serde(default)]
    pub(super) uid: MappingFields,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) extra: Vec<ExtraFields>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct MappingFields {
    pub(super) claim: String,
    pub(super) prefix: Option<String>,
    pub(super) expression: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ExtraFields {
    pub(super) key: String,
    pub(super) value_expression: String,
}

//! Parses an `AuthenticationConfiguration` (`apiserver.config.k8s.io/v1`) and validates it as
//! upstream does. No I/O.

use std::collections::BTreeSet;

use http::Uri;
use kontiki_api::field::{Error, ErrorKind, Path};
use kontiki_api::names::dns1123_subdomain_errors;
use kontiki_schema::yaml;

use super::issuer::{Issuer, IssuerLocation, Mapping};
use super::mapping::{JwtExpression, JwtValidationRule};
use document::{
    AnonymousFields, AuthenticationDocument, ClaimRuleFields, ExtraFields, IssuerFields, JwtFields,
    MappingFields, UserRuleFields,
};

mod document;

const KIND: &str = "AuthenticationConfiguration";
const API_VERSIONS: [&str; 2] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
];
const ISSUERS_MAX: usize = 64;

/// Whether a mapping from a claim has a `prefix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimPrefix {
    Required,
    Forbidden,
}

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum JwtConfigurationError {
    /// The text is not a YAML document of this kind. The message names the position.
    #[error("{0}")]
    Malformed(#[from] yaml::YamlError),
    /// Fields have wrong values.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Invalid(Vec<Error>),
}

/// The requests that need no credential.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AnonymousAccess {
    /// All requests; authorization then decides.
    #[default]
    Allowed,
    /// Only requests for these paths.
    Paths(Vec<String>),
    /// No requests.
    Denied,
}

/// A valid configuration.
#[derive(Default)]
pub struct AuthenticationConfiguration {
    pub(super) issuers: Vec<Issuer>,
    /// The requests that need no credential.
    pub anonymous: AnonymousAccess,
}

impl AuthenticationConfiguration {
    /// The URL of each issuer with its first audience, which is the ID of an OpenID Connect client.
    pub fn oidc_clients(&self) -> Vec<(String, String)> {
        let client = |i: &Issuer| Some((i.location.url.clone(), i.audiences.first()?.clone()));
        self.issuers.iter().filter_map(client).collect()
    }

    /// Reads a configuration in YAML or JSON. `service_account_issuers` are the URLs in tokens of
    /// service accounts, and cannot be configured.
    ///
    /// # Errors
    /// It is malformed, or a field has a wrong value.
    pub fn parse(
        text: &str,
        service_account_issuers: &[String],
    ) -> Result<AuthenticationConfiguration, JwtConfigurationError> {
        let document: AuthenticationDocument = yaml::decode(text)?;
        let mut validator = ConfigurationValidator::default();
        validator.check_type_meta(&document);
        let mut issuers = Vec::new();
        let (mut urls, mut discovery_urls) = (BTreeSet::new(), BTreeSet::new());
        if document.jwt.len() > ISSUERS_MAX {
            let detail = format!("must have at most {ISSUERS_MAX} items");
            let error = Error::new(ErrorKind::TooMany, &Path::new("jwt"), None, detail);
            validator.errors.push(error);
            return Err(JwtConfigurationError::Invalid(validator.errors));
        }
        for (i, fields) in document.jwt.into_iter().enumerate() {
            let path = Path::new("jwt").index(i);
            let issuer_path = path.child("issuer");
            if !urls.insert(fields.issuer.url.clone()) {
                validator.duplicate(&issuer_path.child("url"), &fields.issuer.url);
            }
            if let Some(url) = &fields.issuer.discovery_url
                && !discovery_urls.insert(url.clone())
            {
                validator.duplicate(&issuer_path.child("discoveryURL"), url);
            }
            issuers.extend(validator.parse_issuer(&path, fields, service_account_issuers));
        }
        let anonymous = validator.parse_anonymous(document.anonymous);
        if !validator.errors.is_empty() {
            return Err(JwtConfigurationError::Invalid(validator.errors));
        }
        Ok(AuthenticationConfiguration { issuers, anonymous })
    }
}

/// Collects the errors of a configuration.
#[derive(Default)]
struct ConfigurationValidator {
    errors: Vec<Error>,
}

impl ConfigurationValidator {
    fn invalid(&mut self, path: &Path, value: &str, detail: &str) {
        self.errors.push(Error::invalid(path, value, detail));
    }

    fn required(&mut self, path: &Path, detail: &str) {
        self.errors.push(Error::required(path, detail));
    }

    fn duplicate(&mut self, path: &Path, value: &str) {
        self.errors.push(Error::duplicate(path, value));
    }

    fn check_type_meta(&mut self, document: &AuthenticationDocument) {
        if !API_VERSIONS.contains(&document.api_version.as_str()) {
            let error = Error::not_supported(
                &Path::new("apiVersion"),
                document.api_version.as_str(),
                &API_VERSIONS,
            );
            self.errors.push(error);
        }
        if document.kind != KIND {
            let error = Error::not_supported(&Path::new("kind"), document.kind.as_str(), &[KIND]);
            self.errors.push(error);
        }
    }

    fn parse_anonymous(&mut self, fields: Option<AnonymousFields>) -> AnonymousAccess {
        let Some(fields) = fields else {
            return AnonymousAccess::Allowed;
        };
        let paths: Vec<String> = fields.conditions.into_iter().map(|c| c.path).collect();
        if !fields.enabled && !paths.is_empty() {
            let path = Path::new("anonymous").child("conditions");
            let detail = "enabled should be set to true when conditions are defined";
            self.invalid(&path, &paths.join(", "), detail);
        }
        match (fields.enabled, paths.is_empty()) {
            (true, true) => AnonymousAccess::Allowed,
            (true, false) => AnonymousAccess::Paths(paths),
            (false, _) => AnonymousAccess::Denied,
        }
    }

    /// The issuer; `None` if it has errors.
    fn parse_issuer(
        &mut self,
        path: &Path,
        fields: JwtFields,
        service_account_issuers: &[String],
    ) -> Option<Issuer> {
        let errors_before = self.errors.len();
        self.check_issuer_fields(
            &path.child("issuer"),
            &fields.issuer,
            service_account_issuers,
        );
        let rules_path = path.child("claimValidationRules");
        let (required_claims, claim_rules) =
            self.parse_claim_rules(&rules_path, fields.claim_validation_rules);
        let (mappings_path, mappings) = (path.child("claimMappings"), fields.claim_mappings);
        let mut mapping = |key: &str, fields, prefix| {
            self.parse_mapping(&mappings_path.child(key), fields, prefix)
        };
        let username = mapping("username", mappings.username, ClaimPrefix::Required);
        let groups = mapping("groups", mappings.groups, ClaimPrefix::Required);
        let uid = mapping("uid", mappings.uid, ClaimPrefix::Forbidden);
        let extra = self.parse_extra(&mappings_path.child("extra"), mappings.extra);
        let rules_path = path.child("userValidationRules");
        let user_rules = self.parse_user_rules(&rules_path, fields.user_validation_rules);
        if username.is_none() && self.errors.len() == errors_before {
            self.required(
                &mappings_path.child("username"),
                "claim or expression is required",
            );
        }
        if let Some(Mapping::Expression(e)) = &username
            && e.reads_claim("email")
        {
            let extra = extra.iter().map(|(_, e)| e);
            let rules = claim_rules.iter().map(|r| &r.expression);
            let mut expressions = std::iter::once(e).chain(extra).chain(rules);
            if !expressions.any(|e| e.reads_claim("email_verified")) {
                let detail = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
                self.invalid(
                    &mappings_path.child("username").child("expression"),
                    "",
                    detail,
                );
            }
        }
        let is_valid = self.errors.len() == errors_before;
        let username = username.filter(|_| is_valid)?;
        Some(Issuer {
            location: IssuerLocation {
                url: fields.issuer.url,
                discovery_url: fields.issuer.discovery_url.filter(|u| !u.is_empty()),
                ca_pem: fields.issuer.certificate_authority,
            },
            audiences: fields.issuer.audiences,
            username,
            groups,
            uid,
            extra,
            required_claims,
            claim_rules,
            user_rules,
        })
    }

    fn check_issuer_fields(
        &mut self,
        path: &Path,
        issuer: &IssuerFields,
        service_account_issuers: &[String],
    ) {
        let url_path = path.child("url");
        if issuer.url.is_empty() {
            self.required(&url_path, "");
        } else {
            if service_account_issuers.contains(&issuer.url) {
                let disallowed = service_account_issuers.join(" ");
                let detail =
                    format!("URL must not overlap with disallowed issuers: [{disallowed}]");
                self.invalid(&url_path, &issuer.url, &detail);
            }
            self.check_url(&url_path, &issuer.url);
        }
        if let Some(url) = issuer.discovery_url.as_deref().filter(|u| !u.is_empty()) {
            let field_path = path.child("discoveryURL");
            if url.trim_end_matches('/') == issuer.url.trim_end_matches('/') {
                self.invalid(&field_path, url, "discoveryURL must be different from URL");
            }
            self.check_url(&field_path, url);
        }
        self.check_audiences(path, issuer);
        let ca = &issuer.certificate_authority;
        if !ca.is_empty()
            && let Err(e) = kontiki_pki::tls::certificates(ca)
        {
            let field_path = path.child("certificateAuthority");
            self.invalid(&field_path, "<omitted>", &e.to_string());
        }
    }

    fn check_audiences(&mut self, path: &Path, issuer: &IssuerFields) {
        let (field_path, audiences) = (path.child("audiences"), &issuer.audiences);
        if audiences.is_empty() {
            self.required(
                &field_path,
                &format!("at least one {field_path} is required"),
            );
        }
        let mut seen = BTreeSet::new();
        for (i, audience) in audiences.iter().enumerate() {
            if audience.is_empty() {
                self.required(&field_path.index(i), "");
            }
            if !seen.insert(audience) {
                self.duplicate(&field_path.index(i), audience);
            }
        }
        let (field_path, policy) = (
            path.child("audienceMatchPolicy"),
            issuer.audience_match_policy.as_str(),
        );
        match (audiences.len(), policy) {
            (_, "MatchAny") | (0 | 1, "") => {}
            (0 | 1, _) => {
                let detail = "audienceMatchPolicy must be empty or MatchAny for single audience";
                self.invalid(&field_path, policy, detail);
            }
            _ => {
                let detail = "audienceMatchPolicy must be MatchAny for multiple audiences";
                self.invalid(&field_path, policy, detail);
            }
        }
    }

    fn check_url(&mut self, path: &Path, url: &str) {
        let (before_fragment, fragment) = url.split_once('#').unwrap_or((url, ""));
        let uri = match before_fragment.parse::<Uri>() {
            Ok(uri) => uri,
            Err(e) => return self.invalid(path, url, &e.to_string()),
        };
        let has_user = uri.authority().is_some_and(|a| a.as_str().contains('@'));
        for (is_wrong, detail) in [
            (
                uri.scheme_str() != Some("https"),
                "URL scheme must be https",
            ),
            (has_user, "URL must not contain a username or password"),
            (uri.query().is_some(), "URL must not contain a query"),
            (!fragment.is_empty(), "URL must not contain a fragment"),
        ] {
            if is_wrong {
                self.invalid(path, url, detail);
            }
        }
    }

    /// Compiles a CEL expression that maps claims to a user attribute, or records its error.
    fn compile_mapping(&mut self, path: &Path, source: &str) -> Option<JwtExpression> {
        let compiled = JwtExpression::compile("claims", source);
        compiled
            .map_err(|why| self.invalid(path, source, &why))
            .ok()
    }

    /// Compiles the CEL expression of a validation rule over `variable`, or records its error.
    fn compile_rule(
        &mut self,
        path: &Path,
        variable: &'static str,
        source: &str,
    ) -> Option<JwtExpression> {
        let compiled = JwtExpression::compile_rule(variable, source);
        compiled
            .map_err(|why| self.invalid(path, source, &why))
            .ok()
    }

    /// Parses the claim or expression for a user attribute; `None` if neither is set.
    fn parse_mapping(
        &mut self,
        path: &Path,
        fields: MappingFields,
        claim_prefix: ClaimPrefix,
    ) -> Option<Mapping> {
        match (fields.claim.is_empty(), fields.expression.is_empty()) {
            (true, true) => None,
            (false, false) => {
                self.invalid(path, "", "claim and expression can't both be set");
                None
            }
            (true, false) => {
                if let Some(prefix) = &fields.prefix {
                    let detail = "may not be specified when expression is set";
                    self.invalid(&path.child("prefix"), prefix, detail);
                }
                let expression_path = path.child("expression");
                self.compile_mapping(&expression_path, &fields.expression)
                    .map(Mapping::Expression)
            }
            (false, true) => {
                if fields.prefix.is_some() && claim_prefix == ClaimPrefix::Forbidden {
                    self.invalid(&path.child("prefix"), "", "may not be specified here");
                }
                if fields.prefix.is_none() && claim_prefix == ClaimPrefix::Required {
                    let detail = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                    self.required(&path.child("prefix"), detail);
                }
                Some(Mapping::Claim {
                    name: fields.claim,
                    prefix: fields.prefix.unwrap_or_default(),
                })
            }
        }
    }

    fn parse_extra(
        &mut self,
        path: &Path,
        extra: Vec<ExtraFields>,
    ) -> Vec<(String, JwtExpression)> {
        let (mut seen, mut compiled) = (BTreeSet::new(), Vec::new());
        for (i, entry) in extra.into_iter().enumerate() {
            let field_path = path.index(i);
            self.check_extra_key(&field_path.child("key"), &entry.key);
            if !seen.insert(entry.key.clone()) {
                self.duplicate(&field_path.child("key"), &entry.key);
                continue;
            }
            let field_path = field_path.child("valueExpression");
            if entry.value_expression.is_empty() {
                self.required(&field_path, "");
                continue;
            }
            let expression = self.compile_mapping(&field_path, &entry.value_expression);
            compiled.extend(expression.map(|x| (entry.key, x)));
        }
        compiled
    }

    fn check_extra_key(&mut self, path: &Path, key: &str) {
        let Some((domain, _)) = key
            .split_once('/')
            .filter(|(d, p)| !d.is_empty() && !p.is_empty())
        else {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            return self.invalid(path, key, detail);
        };
        for why in dns1123_subdomain_errors(domain) {
            self.invalid(path, domain, &why);
        }
        if key != key.to_lowercase() {
            self.invalid(path, key, "must be lowercase");
        }
        let is_below = |parent: &str| {
            let rest = domain.strip_suffix(parent);
            rest.is_some_and(|r| r.is_empty() || r.ends_with('.'))
        };
        if is_below("kubernetes.io") || is_below("k8s.io") {
            let detail =
                "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
            self.invalid(path, key, detail);
        }
    }

    /// The required claims, and the rules with expressions.
    fn parse_claim_rules(
        &mut self,
        path: &Path,
        rules: Vec<ClaimRuleFields>,
    ) -> (Vec<(String, String)>, Vec<JwtValidationRule>) {
        let (mut claims, mut compiled) = (Vec::new(), Vec::new());
        let (mut seen_claims, mut seen_expressions) = (BTreeSet::new(), BTreeSet::new());
        for (i, rule) in rules.into_iter().enumerate() {
            let rule_path = path.index(i);
            match (rule.claim.is_empty(), rule.expression.is_empty()) {
                (true, true) => self.required(&rule_path, "claim or expression is required"),
                (false, false) => {
                    self.invalid(
                        &rule_path,
                        &rule.claim,
                        "claim and expression can't both be set",
                    );
                }
                (false, true) => {
                    if !rule.message.is_empty() {
                        let detail = "may not be specified when claim is set";
                        self.invalid(&rule_path.child("message"), &rule.message, detail);
                    }
                    if !seen_claims.insert(rule.claim.clone()) {
                        self.duplicate(&rule_path.child("claim"), &rule.claim);
                    }
                    claims.push((rule.claim, rule.required_value));
                }
                (true, false) => {
                    if !rule.required_value.is_empty() {
                        let detail = "may not be specified when expression is set";
                        self.invalid(
                            &rule_path.child("requiredValue"),
                            &rule.required_value,
                            detail,
                        );
                    }
                    let rule_path = rule_path.child("expression");
                    if !seen_expressions.insert(rule.expression.clone()) {
                        self.duplicate(&rule_path, &rule.expression);
                        continue;
                    }
                    let expression = self.compile_rule(&rule_path, "claims", &rule.expression);
                    compiled.extend(expression.map(|expression| JwtValidationRule {
                        expression,
                        message: rule.message,
                    }));
                }
            }
        }
        (claims, compiled)
    }

    fn parse_user_rules(
        &mut self,
        path: &Path,
        rules: Vec<UserRuleFields>,
    ) -> Vec<JwtValidationRule> {
        let (mut seen, mut compiled) = (BTreeSet::new(), Vec::new());
        for (i, rule) in rules.into_iter().enumerate() {
            let rule_path = path.index(i).child("expression");
            if rule.expression.is_empty() {
                self.required(&rule_path, "");
                continue;
            }
            if !seen.insert(rule.expression.clone()) {
                self.duplicate(&rule_path, &rule.expression);
                continue;
            }
            let expression = self.compile_rule(&rule_path, "user", &rule.expression);
            compiled.extend(expression.map(|expression| JwtValidationRule {
                expression,
                message: rule.message,
            }));
        }
        compiled
    }
}

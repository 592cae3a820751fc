//! [`Key`]: the key of an annotation, and what its words suggest.

/// Words in the prefixes of ingress controllers. `ingress` also stands for the legacy prefix, and
/// for those that ALB, AGIC, Pomerium, Cilium, Citrix and Caddy derive from it.
const CONTROLLER_WORDS: &str = "apisix bunkerweb contour f5 getambassador gke haproxy higress \
    ingress konghq nginx ngrok projectcontour traefik tyk zalando";
/// The prefix of GKE's annotations of Services.
const GOOGLE_DOMAIN: &str = "cloud.google.com";

/// Words in the prefixes of tools that only describe, deploy or observe an Ingress.
const BYSTANDER_WORDS: &str = "a8r argoproj backstage cattle certmanager checksum fluxcd \
    forecastle gatus gethomepage glance hajimari helm k14s kubectl kustomize prometheus stakater";
/// The same, in several words.
const BYSTANDER_PARTS: [&str; 3] = ["cert-manager.io", "external-dns", "kontiki.dev"];

/// Words that speak of a restriction under any prefix.
const RESTRICTING_WORDS: &str = "acl acls auth authenticate authenticated authentication authn \
    authorization authorize authorized authz coraza iap jwt ldap mtls oauth oauth2 oidc openid \
    saml sso waf wafv2";
/// The same, however they are joined to other words.
const RESTRICTING_PARTS: &str = "accesscontrol accesspolicy allowedcidr allowedip allowlist \
    basicauth blacklist blocklist denylist forwardauth htpasswd ipallow ipdeny ipfilter \
    iprestrict modsecurity requirelogin sourcerange whitelist";

/// Words that speak of a restriction under the prefix of a controller, or of code and objects that
/// may have one.
const CONTROLLER_RESTRICTING_WORDS: &str = "access allow allowed anonymous apikey block blocked \
    cidr cidrs condition conditions countries country csrf denied deny filter filters firewall \
    forbid forbidden geo geoip hmac internal login lua match methods middleware middlewares \
    module modules owasp password plugin plugins policies policy predicate predicates private \
    protect protected public rbac reject require required restrict restricted restriction \
    restrictions script security signin snippet snippets token unauthenticated users";
/// The same, however they are joined to other words.
const CONTROLLER_RESTRICTING_PARTS: &str = "apikey clientca clientcert verifyclient";

/// With these words, `true` lifts a restriction.
const NEGATING_WORDS: &str = "anonymous bypass disable disabled no public skip unauthenticated";
/// Names that leave it to the prefix to say what they switch on.
const SWITCH_NAMES: &str = "enable enabled inject protected required";

/// The key of an annotation.
pub(super) struct Key<'a> {
    /// The whole key.
    pub(super) text: &'a str,
    /// What precedes the slash. Traefik 1 and early releases of Kong have keys without one, which
    /// are both prefix and name.
    pub(super) prefix: &'a str,
    /// What follows the slash, in lower case and with `-` for `_`.
    pub(super) name: String,
}

impl<'a> Key<'a> {
    pub(super) fn parse(text: &'a str) -> Key<'a> {
        let (prefix, name) = text.split_once('/').unwrap_or((text, text));
        let name = name.to_ascii_lowercase().replace('_', "-");
        Key { text, prefix, name }
    }

    /// Whether an ingress controller reads the annotations with this prefix.
    pub(super) fn is_of_controller(&self) -> bool {
        let is_known = has_word(self.prefix, CONTROLLER_WORDS)
            || self.prefix.ends_with(GOOGLE_DOMAIN)
            || self.text.starts_with("kubernetes.io/ingress.");
        is_known && !self.is_of_bystander()
    }

    fn is_of_bystander(&self) -> bool {
        has_word(self.prefix, BYSTANDER_WORDS)
            || BYSTANDER_PARTS
                .iter()
                .any(|part| self.prefix.contains(part))
    }

    /// Whether the words of the key speak of a restriction.
    pub(super) fn looks_like_restriction(&self) -> bool {
        let name = match SWITCH_NAMES.split(' ').any(|name| name == self.name) {
            true => self.text,
            false => self.original_name(),
        };
        let has = |words, parts| has_word(name, words) || has_part(name, parts);
        (has(RESTRICTING_WORDS, RESTRICTING_PARTS) && !self.is_of_bystander())
            || (self.is_of_controller()
                && has(CONTROLLER_RESTRICTING_WORDS, CONTROLLER_RESTRICTING_PARTS))
    }

    /// Whether the name is like `disable-auth`.
    pub(super) fn is_negated(&self) -> bool {
        has_word(self.original_name(), NEGATING_WORDS)
    }

    /// Whether the value lists the addresses that are admitted.
    pub(super) fn is_allowlist(&self) -> bool {
        has_part(
            &self.name,
            "allowlist whitelist allowedip allowedcidr inboundcidrs",
        ) && !has_word(self.original_name(), "enable enabled use")
    }

    fn original_name(&self) -> &'a str {
        self.text.rsplit('/').next().unwrap_or_default()
    }
}

/// Whether one of the words, which spaces separate, is a word of the text. In the text, a capital
/// after a small letter begins a word too.
fn has_word(text: &str, words: &str) -> bool {
    let mut spaced = String::with_capacity(text.len());
    let mut follows_small_letter = false;
    for c in text.chars() {
        if c.is_ascii_uppercase() && follows_small_letter {
            spaced.push(' ');
        }
        follows_small_letter = c.is_ascii_lowercase();
        spaced.push(c.to_ascii_lowercase());
    }
    let mut own = spaced.split(|c: char| !c.is_ascii_alphanumeric());
    own.any(|own| words.split(' ').any(|word| word == own))
}

/// Whether the text without its punctuation contains one of the parts, which spaces separate.
fn has_part(text: &str, parts: &str) -> bool {
    let mut joined = text.to_ascii_lowercase();
    joined.retain(|c| c.is_ascii_alphanumeric());
    parts.split(' ').any(|part| joined.contains(part))
}

/// Whether a name fits one of the patterns, which spaces separate. A pattern may begin or end with
/// `*`.
pub(super) fn fits(name: &str, patterns: &str) -> bool {
    patterns.split(' ').any(|pattern| {
        let part = pattern.trim_matches('*');
        match (pattern.starts_with('*'), pattern.ends_with('*')) {
            (true, true) => name.contains(part),
            (true, false) => name.ends_with(part),
            (false, true) => name.starts_with(part),
            (false, false) => name == part,
        }
    })
}

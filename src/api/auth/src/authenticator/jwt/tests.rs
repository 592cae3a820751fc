//! Unit tests of JWT authentication with fake issuers: claim mappings, key refresh, reloads and
//! configuration errors. No network I/O.

#![allow(
    clippy::needless_pass_by_value,
    reason = "tests pass literals by value"
)]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kontiki_base::FakeClock;
use kontiki_cost::Mutex;
use kontiki_json::json;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};

use super::*;

const NOW: &str = "2030-01-01T00:00:00Z";
const URL: &str = "https://login.example.com";

/// A key of an issuer.
struct TestKey {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl TestKey {
    fn new(id: &'static str) -> TestKey {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random);
        let pair = pair.expect("it is usable");
        TestKey { id, pair }
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "x": BASE64.encode(x), "y": BASE64.encode(y)})
    }

    /// A token with these claims, and with those that every token has.
    fn token(&self, extra_fields: Value) -> String {
        let now: Timestamp = NOW.parse().expect("a time");
        let mut claims =
            json!({"iss": URL, "aud": "kontiki", "sub": "jane", "exp": now.as_second() + 3600});
        let fields = extra_fields.as_object().expect("an object").clone();
        claims.as_object_mut().expect("an object").extend(fields);
        let header = json!({"alg": "ES256", "kid": self.id});
        let parts = [header, claims].map(|p| BASE64.encode(p.to_string()));
        let message = parts.join(".");
        let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes());
        let signature = BASE64.encode(signature.expect("signed"));
        format!("{message}.{signature}")
    }
}

/// Fake issuers, keyed by host. An issuer without keys never responds.
#[derive(Default)]
struct FakeIssuers {
    keys: Mutex<BTreeMap<&'static str, Vec<Value>>>,
    requests: AtomicUsize,
}

#[async_trait]
impl HttpsJsonClient for FakeIssuers {
    async fn get(&self, url: &str, _: &str) -> Result<Value, FetchError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let keys = self.keys.lock().iter().find_map(|(issuer, keys)| {
            let path = url.strip_prefix(issuer)?.to_owned();
            Some((*issuer, path, keys.clone()))
        });
        match keys {
            None => std::future::pending().await,
            Some((_, path, keys)) if path == "/keys" => Ok(json!({ "keys": keys })),
            Some((issuer, ..)) => {
                Ok(json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}))
            }
        }
    }
}

struct Fixture {
    issuers: Arc<FakeIssuers>,
    clock: FakeClock,
    jwt: JwtAuthenticator,
}

impl Fixture {
    fn new(key: &TestKey) -> Fixture {
        let issuers = Arc::new(FakeIssuers::default());
        issuers.keys.lock().insert(URL, vec![key.jwk()]);
        let clock = FakeClock::at(NOW.parse().expect("a time"));
        let tasks = Tasks::default();
        let jwt = JwtAuthenticator::new(issuers.clone(), Arc::new(clock.clone()), &tasks);
        Fixture {
            issuers,
            clock,
            jwt,
        }
    }

    fn configure(&self, issuers: &[Value]) {
        let text = configuration(issuers).to_string();
        // `https://own` is the issuer of the cluster's service account tokens, which no configured
        // issuer may be.
        let configuration = AuthenticationConfiguration::parse(&text, &["https://own".into()]);
        self.jwt.configure(configuration.expect("it is valid"));
    }

    async fn authenticate(&self, token: &str) -> Option<UserInfo> {
        let user = self.jwt.authenticate_token(token).await;
        user.map(|u| u.expect("it is of a configured issuer")).ok()
    }
}

fn configuration(issuers: &[Value]) -> Value {
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": issuers})
}

/// An issuer with these claim mappings and further fields.
fn issuer(url: &str, mappings: Value, extra_fields: Value) -> Value {
    let mut issuer =
        json!({"issuer": {"url": url, "audiences": ["kontiki"]}, "claimMappings": mappings});
    let fields = extra_fields.as_object().expect("an object").clone();
    issuer.as_object_mut().expect("an object").extend(fields);
    issuer
}

fn username_from_subject() -> Value {
    json!({"username": {"claim": "sub", "prefix": "login:"}})
}

#[tokio::test]
async fn claims_become_users() {
    let key = TestKey::new("a");
    let f = Fixture::new(&key);
    f.configure(&[issuer(
        URL,
        json!({
            "username": {"expression": "claims.email.split('@')[0]"},
            "groups": {"claim": "roles", "prefix": "login:"},
            "uid": {"claim": "sub"},
            "extra": [{"key": "example.com/team", "valueExpression": "claims.?team.orValue('')"}],
        }),
        json!({
            "claimValidationRules": [
                {"claim": "hd", "requiredValue": "example.com"},
                {"expression": "claims.?email_verified.orValue(true) == true", "message": "the address is not verified"},
            ],
            "userValidationRules": [{"expression": "!user.username.startsWith('system:')", "message": "reserved"}],
        }),
    )]);
    f.jwt.wait_for_keys().await;
    let claims = |extra_fields: Value| {
        let mut claims = json!({"email": "jane@example.com", "hd": "example.com", "roles": ["dev", "ops"], "team": "blue", "jti": "7"});
        let fields = extra_fields.as_object().expect("an object").clone();
        claims.as_object_mut().expect("an object").extend(fields);
        claims
    };
    let jane = f.authenticate(&key.token(claims(json!({})))).await;
    let jane = jane.expect("the token is valid");
    assert_eq!((jane.name.as_str(), jane.uid.as_str()), ("jane", "jane"));
    assert_eq!(jane.groups, ["login:dev", "login:ops", AUTHENTICATED]);
    let extra: Vec<String> = jane
        .extra
        .iter()
        .map(|(k, v)| format!("{k}={v:?}"))
        .collect();
    assert_eq!(
        extra,
        [
            "authentication.kubernetes.io/credential-id=[\"JTI=7\"]",
            "example.com/team=[\"blue\"]",
        ]
    );
    for wrong in [
        json!({"hd": "other.com"}),
        json!({"email_verified": false}),
        json!({"email": "system:admin@example.com"}),
        json!({"email": null}),
        json!({"roles": 7}),
        json!({"aud": ["other"]}),
        json!({"exp": 1_700_000_000}),
    ] {
        let token = key.token(claims(wrong.clone()));
        assert_eq!(f.authenticate(&token).await, None, "{wrong}");
    }
    let foreign = TestKey::new("a").token(claims(json!({})));
    assert_eq!(
        f.authenticate(&foreign).await,
        None,
        "another key of the same name"
    );
}

#[tokio::test(start_paused = true)]
async fn new_keys_are_fetched_when_they_are_needed() {
    let (old, new) = (TestKey::new("old"), TestKey::new("new"));
    let f = Fixture::new(&old);
    f.configure(&[issuer(URL, username_from_subject(), json!({}))]);
    f.jwt.wait_for_keys().await;
    assert!(f.authenticate(&old.token(json!({}))).await.is_some());
    f.issuers.keys.lock().insert(URL, vec![new.jwk()]);
    let token = new.token(json!({}));
    assert_eq!(
        f.authenticate(&token).await,
        None,
        "keys are not fetched again within the retry delay"
    );
    let requests = f.issuers.requests.load(Ordering::Relaxed);
    assert_eq!(requests, 2, "discovery and keys");
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!(
        f.authenticate(&token).await.expect("valid").name,
        "login:jane"
    );
    f.clock.advance(VERIFIED_TOKEN_CACHE_TTL);
    assert_eq!(f.authenticate(&old.token(json!({}))).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_dead_issuer_delays_no_other_and_a_reload_keeps_keys() {
    let key = TestKey::new("a");
    let f = Fixture::new(&key);
    let dead = "https://dead.example.com";
    let both = [
        issuer(dead, username_from_subject(), json!({})),
        issuer(URL, username_from_subject(), json!({})),
    ];
    f.configure(&both[1..]);
    f.jwt.wait_for_keys().await;
    f.configure(&both);
    let started = tokio::time::Instant::now();
    assert!(f.authenticate(&key.token(json!({}))).await.is_some());
    assert_eq!(
        f.authenticate(&key.token(json!({ "iss": dead }))).await,
        None
    );
    assert_eq!(started.elapsed(), Duration::ZERO);
    f.configure(&both[..1]);
    let unknown = f.jwt.authenticate_token(&key.token(json!({}))).await;
    assert_eq!(
        unknown.expect("a token of an unknown issuer is left to other authenticators"),
        None
    );
}

#[test]
fn configuration_errors_name_their_field() {
    let refused = |issuers: &[Value]| {
        let text = configuration(issuers).to_string();
        match AuthenticationConfiguration::parse(&text, &["https://own".into()]) {
            Ok(_) => String::new(),
            Err(e) => e.to_string(),
        }
    };
    let with = |mappings: Value| refused(&[issuer(URL, mappings, json!({}))]);
    assert_eq!(with(username_from_subject()), "");
    for (text, want) in [
        (
            refused(&[issuer("http://a", username_from_subject(), json!({}))]),
            "jwt[0].issuer.url: Invalid value: \"http://a\": URL scheme must be https",
        ),
        (
            refused(&[issuer("https://own", username_from_subject(), json!({}))]),
            "URL must not overlap with disallowed issuers: [https://own]",
        ),
        (
            refused(&[
                issuer(URL, username_from_subject(), json!({})),
                issuer(URL, username_from_subject(), json!({})),
            ]),
            "jwt[1].issuer.url: Duplicate value: \"https://login.example.com\"",
        ),
        (
            refused(&[issuer(URL, username_from_subject(), json!({"isuer": 1}))]),
            "unknown field `isuer`",
        ),
        (
            with(json!({})),
            "jwt[0].claimMappings.username: Required value: claim or expression is required",
        ),
        (
            with(json!({"username": {"claim": "sub"}})),
            "jwt[0].claimMappings.username.prefix: Required value: prefix is required when claim is set",
        ),
        (
            with(json!({"username": {"expression": "claims.email"}})),
            "claims.email_verified must be used in",
        ),
        (
            with(json!({"username": {"expression": "claims."}})),
            "jwt[0].claimMappings.username.expression: Invalid value: \"claims.\": compilation failed",
        ),
        (
            with(json!({"username": {"expression": "claims.sub"},
                "extra": [{"key": "a.k8s.io/x", "valueExpression": "'1'"}]})),
            "are reserved for Kubernetes use",
        ),
        (
            refused(&[issuer(
                URL,
                username_from_subject(),
                json!({"claimValidationRules": [{"expression": "1"}]}),
            )]),
            "jwt[0].claimValidationRules[0].expression: Invalid value: \"1\": must evaluate to bool",
        ),
    ] {
        assert!(text.contains(want), "{text:?} has no {want:?}");
    }
}

#[test]
fn the_modulus_of_an_rsa_key_may_have_a_leading_zero() {
    let modulus = BASE64.decode(include_str!("tests/rsa_modulus.txt").trim());
    let signed = BASE64.encode([vec![0], modulus.expect("base64")].concat());
    let key = json!({"kty": "RSA", "kid": "r", "e": "AQAB", "n": signed + "="});
    let keys = key_set::KeySet::parse(&json!({"keys": [key]})).expect("one key");
    let token = include_str!("tests/rsa_tokens.txt").lines().next();
    let jwt = UnverifiedJwt::parse(token.expect("a line")).expect("a token");
    assert!(keys.has_signed(&jwt));
}

#[test]
fn rsa_signatures_are_verified() {
    let key = json!({"kty": "RSA", "kid": "r", "e": "AQAB", "n": include_str!("tests/rsa_modulus.txt").trim()});
    let keys = key_set::KeySet::parse(&json!({"keys": [{"kty": "OKP"}, key]})).expect("one key");
    for token in include_str!("tests/rsa_tokens.txt").lines() {
        let jwt = UnverifiedJwt::parse(token).expect("a token");
        assert!(keys.has_signed(&jwt), "{}", jwt.header("alg"));
        // Changes the claim name `sub` to `suc` in the base64 of the payload.
        let changed = token.replacen("zdWIi", "zdWMi", 1);
        let jwt = UnverifiedJwt::parse(&changed);
        assert!(jwt.is_none_or(|jwt| !keys.has_signed(&jwt)));
    }
}

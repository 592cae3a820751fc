//! [`TokenIssuer`]: the names under which the cluster issues tokens of service accounts.

/// The issuer of the cluster's tokens, as upstream's `--service-account-issuer` configures it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenIssuer {
    /// The `iss` of new tokens, which is also their default audience.
    pub url: String,
    /// Other URLs that the API accepts as issuer and as audience, so that tokens stay valid while
    /// `url` is changed.
    pub other_urls: Vec<String>,
    /// Where the discovery document says that the public keys are; `None` for the API server's own
    /// address.
    pub jwks_uri: Option<String>,
}

impl TokenIssuer {
    /// An issuer with one URL, whose keys the API server publishes.
    pub fn new(url: impl Into<String>) -> TokenIssuer {
        TokenIssuer {
            url: url.into(),
            other_urls: Vec::new(),
            jwks_uri: None,
        }
    }

    /// All accepted URLs, beginning with the URL of new tokens.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        let all = std::iter::once(&self.url).chain(&self.other_urls);
        all.map(String::as_str)
    }

    /// Whether this issuer or audience of a token names the cluster.
    pub fn names_this_cluster(&self, url: &str) -> bool {
        self.urls().any(|own| own == url)
    }
}

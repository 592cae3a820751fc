//! Translates the filters of Gateway API routes. No I/O.

use super::RuleTranslator;
use crate::config::{
    AuthProtocol, AuthServer, CorsPolicy, Filter, ForwardAuth, HeaderChanges, PathRewrite, Redirect,
};
use crate::gateway_api::restrictions::filter_problem;
use crate::views::gateway_api::{
    ExternalAuthView, FilterView, HeaderModifier, PathModifier, ValueView,
};

impl RuleTranslator<'_> {
    pub(super) fn translate_filters(&mut self, views: &[FilterView]) -> Vec<Filter> {
        // Skipping an invalid filter could expose what it protects, so requests fail instead.
        let translate = |view| self.translate_filter(view).unwrap_or(Filter::Respond(500));
        let filters: Vec<Filter> = views.iter().map(translate).collect();
        let refusal = filters.iter().find(|f| matches!(f, Filter::Refuse(_)));
        refusal.cloned().map_or(filters, |refusal| vec![refusal])
    }

    fn translate_filter(&mut self, view: &FilterView) -> Option<Filter> {
        if let Some(problem) = filter_problem(view) {
            self.reject_route(problem.message);
            let reason = "The route has a filter that the gateway does not support.";
            return Some(Filter::Refuse(reason.into()));
        }
        match view.type_.as_str() {
            "ExternalAuth" => Some(self.external_auth(view.external_auth.as_ref()?)),
            "RequestHeaderModifier" => {
                let changes = self.header_changes(view.request_header_modifier.as_ref()?);
                changes.map(Filter::RequestHeaders)
            }
            "ResponseHeaderModifier" => {
                let changes = self.header_changes(view.response_header_modifier.as_ref()?);
                changes.map(Filter::ResponseHeaders)
            }
            "RequestRedirect" => {
                let redirect = view.request_redirect.as_ref()?;
                Some(Filter::Redirect(Redirect {
                    scheme: redirect.scheme.clone(),
                    hostname: redirect.hostname.clone(),
                    port: redirect.port,
                    path: redirect.path.as_ref().and_then(path_rewrite),
                    status: redirect.status_code.unwrap_or(302),
                }))
            }
            "URLRewrite" => {
                let rewrite = view.url_rewrite.as_ref()?;
                Some(Filter::Rewrite {
                    hostname: rewrite.hostname.clone(),
                    path: rewrite.path.as_ref().and_then(path_rewrite),
                })
            }
            "CORS" => {
                let cors = view.cors.as_ref()?;
                Some(Filter::Cors(CorsPolicy {
                    origins: cors.allow_origins.clone(),
                    allows_credentials: cors.allow_credentials,
                    methods: cors.allow_methods.join(", "),
                    headers: cors.allow_headers.join(", "),
                    exposed_headers: cors.expose_headers.join(", "),
                    max_age_seconds: cors.max_age.unwrap_or(5),
                }))
            }
            "RequestMirror" => {
                let mirror = view.request_mirror.as_ref()?;
                let per_million = match (&mirror.percent, &mirror.fraction) {
                    (Some(percent), _) => u64::from(*percent) * 10_000,
                    (None, Some(fraction)) => {
                        let denominator = u64::from(fraction.denominator.unwrap_or(100).max(1));
                        u64::from(fraction.numerator) * 1_000_000 / denominator
                    }
                    (None, None) => 1_000_000,
                };
                // `None`: a mirror has no cookie for session affinity.
                match self.resolve_backend(&mirror.backend_ref, None) {
                    Ok(backend) => Some(Filter::Mirror {
                        backend,
                        per_million: u32::try_from(per_million.min(1_000_000)).unwrap_or_default(),
                    }),
                    // Requests are still served, without mirroring.
                    Err(condition) => {
                        self.record_unresolved_ref(condition);
                        Some(Filter::RequestHeaders(HeaderChanges::default()))
                    }
                }
            }
            _ => None,
        }
    }

    fn external_auth(&mut self, view: &ExternalAuthView) -> Filter {
        let backend = match self.resolve_backend(&view.backend_ref, None) {
            Ok(backend) => backend,
            Err(condition) => {
                self.record_unresolved_ref(condition);
                return Filter::Refuse("The route's authentication server cannot be used.".into());
            }
        };
        Filter::ForwardAuth(Box::new(ForwardAuth {
            server: AuthServer::Backend(backend),
            protocol: AuthProtocol::GatewayApi {
                path_prefix: view.http.path.trim_end_matches('/').to_owned(),
                request_headers: view.http.allowed_headers.clone(),
                body_bytes_max: view.forward_body.max_size.try_into().unwrap_or(u16::MAX),
            },
            response_headers: view.http.allowed_response_headers.clone(),
        }))
    }

    /// Translates a header modifier; `None` if it sets the length of a message, which would allow
    /// request smuggling.
    fn header_changes(&mut self, modifier: &HeaderModifier) -> Option<HeaderChanges> {
        let mut names = modifier
            .set
            .iter()
            .chain(&modifier.add)
            .map(|v| v.name.to_lowercase());
        if let Some(name) =
            names.find(|name| matches!(&**name, "content-length" | "transfer-encoding"))
        {
            self.reject_route(format!("a filter cannot set the header {name}"));
            return None;
        }
        let pairs = |views: &[ValueView]| {
            let pairs = views.iter();
            let pairs = pairs.map(|v| (v.name.clone(), v.value.clone().unwrap_or_default()));
            pairs.collect()
        };
        Some(HeaderChanges {
            set: pairs(&modifier.set),
            add: pairs(&modifier.add),
            remove: modifier.remove.clone(),
        })
    }
}

fn path_rewrite(path: &PathModifier) -> Option<PathRewrite> {
    let full = path.replace_full_path.clone().map(PathRewrite::Full);
    full.or_else(|| path.replace_prefix_match.clone().map(PathRewrite::Prefix))
}

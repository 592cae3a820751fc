//! Handles requests for the subresources whose body has its own kind: `binding`, `eviction`,
//! `scale` and `token`.

use bytes::Bytes;
use http::{Method, StatusCode};
use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, object};
use kontiki_auth::serviceaccount::token_request;
use kontiki_json::{Value, json};
use kontiki_schema::ExpectedKind;
use kontiki_schema::managed::{self, WriteContext};

use super::{ApiRequestBody, AuthorizedOperation, Reply, decode, method_not_allowed};
use crate::engine::{SCALE_KIND, TargetObject, ensure_request_namespace};
use crate::kinds::schemas;
use crate::server::table;

const BINDING: ExpectedKind<'static> = ExpectedKind {
    group: "",
    version: "v1",
    kind: "Binding",
};
const EVICTION: ExpectedKind<'static> = ExpectedKind {
    group: "policy",
    version: "v1",
    kind: "Eviction",
};
/// The `apiVersion` of evictions from older clients. The object is the same.
const EVICTION_V1BETA1: &[u8] = b"policy/v1beta1";
const TOKEN_REQUEST: ExpectedKind<'static> = ExpectedKind {
    group: "authentication.k8s.io",
    version: "v1",
    kind: "TokenRequest",
};

impl AuthorizedOperation<'_> {
    pub(super) async fn run_subresource(
        &self,
        method: &Method,
        body: ApiRequestBody<'_>,
    ) -> Result<Reply, ApiError> {
        let context = &self.context;
        match (self.path.subresource.as_str(), method) {
            ("scale", &Method::GET) => {
                let scale = self.engine.get_scale(self.target()).await?;
                Ok(self.scale_reply(scale))
            }
            ("scale", &Method::PUT) => {
                let scale = self.read_subresource_body(body, SCALE_KIND).await?;
                let target = self.target();
                let scale = self.engine.update_scale(target, scale, context).await?;
                Ok(self.scale_reply(scale))
            }
            ("scale", &Method::PATCH) => {
                let patch = self.read_patch(body).await?;
                let target = self.target();
                let scale = self.engine.patch_scale(target, &patch, context).await?;
                Ok(self.scale_reply(scale))
            }
            ("binding", _) => {
                let binding = self.read_subresource_body(body, BINDING).await?;
                self.bind(&self.path.name, &binding).await
            }
            ("eviction", _) => {
                let bytes = self.read_body(body).await?;
                let eviction = match self.decode(&bytes, EVICTION, EVICTION) {
                    Err(_) if memchr::memmem::find(&bytes, EVICTION_V1BETA1).is_some() => {
                        let version = "v1beta1";
                        let beta = ExpectedKind {
                            version,
                            ..EVICTION
                        };
                        self.decode(&bytes, EVICTION, beta)?
                    }
                    eviction => eviction?,
                };
                self.engine.evict(self.target(), &eviction, context).await?;
                Ok(success_status_reply())
            }
            ("token", _) => {
                let mut request = self.read_subresource_body(body, TOKEN_REQUEST).await?;
                token_request::set_defaults(&mut request);
                self.request_token(&request).await
            }
            _ => Err(method_not_allowed()),
        }
    }

    /// A scale in the requested representation.
    fn scale_reply(&self, scale: Value) -> Reply {
        let now = self.engine.now();
        let printer = kontiki_registry::Printer {
            kind: "Scale",
            strategy: &kontiki_registry::Scale,
            version: kontiki_api::KubernetesVersion::newest(),
        };
        let scale =
            table::in_requested_representation(printer, scale, &self.accepted_media_type, now);
        Reply::Value(StatusCode::OK, scale)
    }

    /// The object in the body, checked against the schema of the subresource and defaulted.
    async fn read_subresource_body(
        &self,
        body: ApiRequestBody<'_>,
        expected: ExpectedKind<'_>,
    ) -> Result<Value, ApiError> {
        self.decode(&self.read_body(body).await?, expected, expected)
    }

    /// Checks and defaults a body that has already been read, using the schema of `kind`. The
    /// body's `apiVersion` and `kind` have to match `expected`.
    fn decode(
        &self,
        bytes: &Bytes,
        kind: ExpectedKind<'_>,
        expected: ExpectedKind<'_>,
    ) -> Result<Value, ApiError> {
        let schema = schemas::for_kind(kind, self.kind.kubernetes);
        let validation = self.context.options.field_validation;
        let (mut object, warnings) =
            decode::decode(self.content_type, bytes, schema, expected, validation)?;
        self.context.warn(warnings);
        kontiki_schema::default(schema, &mut object);
        ensure_request_namespace(&mut object, self.kind, &self.path.namespace)?;
        Ok(object)
    }

    /// Binds a pod to a node.
    pub(super) async fn bind(&self, pod: &str, binding: &Value) -> Result<Reply, ApiError> {
        let target = TargetObject {
            kind: &self.engine.kinds().built_in_kind("", "pods"),
            namespace: &self.path.namespace,
            name: pod,
        };
        let sent_to = (self.kind, self.path.subresource.as_str());
        self.engine
            .bind(sent_to, target, binding, &self.context)
            .await?;
        Ok(success_status_reply())
    }

    async fn request_token(&self, request: &Value) -> Result<Reply, ApiError> {
        let name = object::name(request);
        if !name.is_empty() && name != self.path.name {
            let why = "must match the service account name if specified";
            let errors = [Error::invalid(&Path::new("metadata.name"), name, why)];
            let (group, kind) = (TOKEN_REQUEST.group, TOKEN_REQUEST.kind);
            return Err(ApiError::invalid(group, kind, &self.path.name, &errors));
        }
        let target = self.target();
        let mut request = self
            .engine
            .admit_subresource(target, "token", request, &self.context)
            .await?;
        // Without a minimum revision, the newest state is read.
        let account = self.engine.get(target, None).await?.decode();
        let (manager, now) = (&self.context.options.field_manager, self.engine.now());
        let context = WriteContext {
            manager,
            api_version: "authentication.k8s.io/v1",
            subresource: "token",
            now: &object::time_text(now),
            ignored_fields: None,
        };
        let request_kind = TOKEN_REQUEST;
        let schema = schemas::for_kind(request_kind, self.kind.kubernetes);
        managed::update_managed_fields(schema, None, &mut request, &context, &[]);
        let issued = self.tokens.issue(&account, &request)?;
        self.context.warn(Vec::from_iter(issued.warning));
        Ok(Reply::Value(StatusCode::CREATED, issued.request))
    }
}

fn success_status_reply() -> Reply {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    Reply::Value(StatusCode::CREATED, status)
}

//! The `ExpandedSize` admission plugin: refuses an object that a built-in component would skip for
//! its size. An object that is too large already can still shrink.

use async_trait::async_trait;
use kontiki_api::ApiError;

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest, SizeLimit};

pub(in crate::admission) struct ExpandedSize(pub(in crate::admission) Vec<SizeLimit>);

impl ExpandedSize {
    fn limit_for(&self, request: &AdmissionRequest<'_>) -> Option<&SizeLimit> {
        self.0
            .iter()
            .find(|limit| request.is_for(limit.resource.0, limit.resource.1))
    }
}

#[async_trait]
impl AdmissionPlugin for ExpandedSize {
    fn name(&self) -> &'static str {
        "ExpandedSize"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.written_object().is_some() && self.limit_for(request).is_some()
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (Some(limit), Some(object)) = (self.limit_for(request), request.written_object())
        else {
            return Ok(());
        };
        let size_of = |object| (limit.size)(object, cx.objects);
        let size = size_of(object);
        match limit.budget.check_object(size) {
            Err(reason) if request.old_object.is_none_or(|old| size_of(old) < size) => {
                Err(request.forbidden(format!("{reason}; split it into several objects")))
            }
            _ => Ok(()),
        }
    }
}

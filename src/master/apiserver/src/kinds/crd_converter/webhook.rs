//! [`ConversionWebhook`]: calls the conversion webhook of a CustomResourceDefinition
//! (`spec.conversion.webhook`) over HTTPS.

use std::time::Duration;

use kontiki_api::ObjectReader;
use kontiki_api::object::text;
use kontiki_json::Value;
use kontiki_model::apiextensions_v1::WebhookConversion;

use super::review;
use crate::egress::webhook_client::{ReviewVersion, WebhookClient, WebhookEndpoint, WebhookPost};

/// Upstream's time limit of a review.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a response. Converted objects may grow, because many webhooks keep the
/// fields of other versions in annotations.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// A webhook and its connections.
pub(crate) struct ConversionWebhook {
    endpoint: WebhookEndpoint,
    /// The `ConversionReview` version to send; `None` if the webhook supports none that this server
    /// knows.
    version: Option<ReviewVersion>,
}

impl ConversionWebhook {
    pub(super) fn new(config: &Value) -> ConversionWebhook {
        let config = WebhookConversion::of(config);
        ConversionWebhook {
            endpoint: WebhookEndpoint::new(config.client_config().cast()),
            version: ReviewVersion::first_supported(config.conversion_review_versions()),
        }
    }

    /// Replaces the objects with the webhook's conversions.
    ///
    /// # Errors
    /// The call fails or its response is invalid; the text is upstream's. Some objects may already
    /// have been replaced.
    pub(crate) async fn convert(
        &self,
        client: &WebhookClient,
        services: &dyn ObjectReader,
        objects: Vec<&mut Value>,
        api_version: &str,
    ) -> Result<(), String> {
        let Some(version) = self.version else {
            return Err("no supported conversion review versions".to_owned());
        };
        let Some(first) = objects.first() else {
            return Ok(());
        };
        let (from, kind) = (text(first, &["apiVersion"]), text(first, &["kind"]));
        let name = format!("conversion webhook for {from}, Kind={kind}");
        let uid = kontiki_storage::uid::random();
        let post = WebhookPost {
            body: review::encode(version, &uid, api_version, &objects),
            timeout: TIMEOUT,
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let response = self.endpoint.post(client, services, &post).await;
        let response = response.map_err(|e| e.to_string());
        let converted =
            response.and_then(|response| review::parse_response(&response, version, &uid));
        let converted = converted.map_err(|why| format!("{name} failed: {why}"))?;
        if converted.len() != objects.len() {
            let (returned, expected) = (converted.len(), objects.len());
            let why = format!("{name} returned {returned} objects, expected {expected}");
            return Err(why);
        }
        for (i, (object, converted)) in objects.into_iter().zip(converted).enumerate() {
            let checked = review::validate_converted_object(object, converted, api_version);
            *object = checked.map_err(|why| {
                format!("{name} returned invalid converted object at index {i}: {why}")
            })?;
        }
        Ok(())
    }
}

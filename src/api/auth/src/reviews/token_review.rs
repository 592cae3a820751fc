//! Computes the status of a `TokenReview`: authenticates its token, and returns the user and
//! audiences.

use kontiki_api::ApiError;
use kontiki_api::user::AUTHENTICATED;
use kontiki_json::{Value, json};
use kontiki_model::authentication_v1::TokenReview;

use crate::authenticator::RequestAuthenticator;
use crate::serviceaccount::ServiceAccountTokens;

pub(super) async fn status(
    review: &Value,
    tokens: &ServiceAccountTokens,
    authenticator: &RequestAuthenticator,
) -> Result<Value, ApiError> {
    let token = TokenReview::of(review).spec().token().get();
    if token.is_empty() {
        return Err(ApiError::bad_request(
            "token is required for TokenReview in authentication",
        ));
    }
    // As in a header, a token may have the line break of the file that it comes from.
    let token = token.trim();
    let audiences = TokenReview::of(review).spec().audiences();
    let audiences = Vec::from_iter(audiences.texts());
    let error = match tokens.review(token, &audiences) {
        Ok((mut user, audiences)) => {
            if !user.is_in_group(AUTHENTICATED) {
                user.groups.push(AUTHENTICATED.into());
            }
            return Ok(
                json!({"authenticated": true, "user": user.to_value(), "audiences": audiences}),
            );
        }
        Err(error) => error,
    };
    // Tokens of other kinds, such as those of OIDC issuers, have no audience of their own: they are
    // for this API server. Its audiences are the accepted URLs of the service account issuer.
    let is_requested = |url: &&str| audiences.is_empty() || audiences.contains(url);
    let api_audiences: Vec<&str> = tokens.issuer().urls().filter(is_requested).collect();
    if !api_audiences.is_empty()
        && let Ok(user) = authenticator.authenticate_token(token).await
    {
        return Ok(
            json!({"authenticated": true, "user": user.to_value(), "audiences": api_audiences}),
        );
    }
    Ok(json!({"user": {}, "error": error}))
}

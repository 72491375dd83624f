//! Gets the token with which a link logs in to its source.

use super::fetch::{MAX_DOCUMENT_BYTES, at, parse};
use crate::support::http_client::{body_of, client_for, is_loopback, problem, roots};
use imprint_mirror::{ClientCredentials, Token};
use reqwest::{
    Client, StatusCode, Url,
    header::{ACCEPT, CONTENT_TYPE},
};
use serde_json::Value;
use std::time::Duration;

pub struct TokenRequest {
    client: Client,
    url: Url,
    credentials: ClientCredentials,
}

impl TokenRequest {
    /// Blocks, since it may read the system's CAs.
    pub fn new(credentials: ClientCredentials) -> Result<Self, String> {
        let url = token_url(&credentials.url)?;
        let ca = credentials.ca.as_ref().map(|pem| roots(pem.as_bytes()));
        let ca = ca
            .transpose()
            .map_err(|error| format!("token_ca: {error}"))?;
        Ok(Self {
            client: client_for(&url, ca)?,
            url,
            credentials,
        })
    }

    pub async fn send(self) -> Result<Token, String> {
        self.post().await.map_err(|problem| at(&self.url, problem))
    }

    async fn post(&self) -> Result<Token, String> {
        let credentials = &self.credentials;
        let form = serde_urlencoded::to_string([
            ("grant_type", Some("client_credentials")),
            ("scope", credentials.scope.as_deref()),
            ("audience", credentials.audience.as_deref()),
        ]);
        let request = self
            .client
            .post(self.url.clone())
            // Percent-encoded only if the source file asks for it, as in Kafka's Java client, so that the same values work.
            .basic_auth(&credentials.id, Some(&credentials.secret))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.map_err(|error| error.to_string())?);
        let response = request.send().await.map_err(problem)?;
        let status = response.status();
        let body = body_of(response, MAX_DOCUMENT_BYTES).await?;
        token_in(status, &body, &credentials.secret)
    }
}

fn token_url(text: &str) -> Result<Url, String> {
    let url = parse(text).map_err(|problem| format!("token_url: {problem}"))?;
    match url.scheme() == "https" || is_loopback(&url) {
        true => Ok(url),
        false => Err(at(&url, "client_secret is only sent over https")),
    }
}

/// The secret as a provider that follows RFC 6749 reads it, and may quote it.
fn decoded(secret: &str) -> String {
    let form = format!("secret={}", secret.replace('&', "%26"));
    let fields: Vec<(String, String)> = serde_urlencoded::from_str(&form).unwrap_or_default();
    let field = fields.into_iter().next();
    field.map_or_else(|| secret.to_owned(), |(_, value)| value)
}

fn token_in(status: StatusCode, body: &[u8], secret: &str) -> Result<Token, String> {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let Some(value) = json["access_token"]
        .as_str()
        .filter(|_| status.is_success())
    else {
        let reasons = ["error", "error_description"].into_iter();
        let reasons = reasons
            .filter_map(|field| json[field].as_str())
            .map(|text| {
                let text = text.replace(secret, "...").replace(&decoded(secret), "...");
                format!(": {:?}", &text[..text.floor_char_boundary(200)])
            });
        let hint = match status.is_client_error() {
            true => "; a client_secret with + or % may need urlencode = true",
            false => "",
        };
        return Err(format!(
            "answered {status} without a token{}{hint}",
            String::from_iter(reasons)
        ));
    };
    // Some providers send the number as text.
    let seconds = &json["expires_in"];
    let seconds = seconds.as_u64().or_else(|| seconds.as_str()?.parse().ok());
    Ok(Token {
        value: value.to_owned(),
        lifetime: seconds.map(Duration::from_secs),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_is_a_number_or_text_or_unknown() {
        for (json, seconds) in [("60", Some(60)), ("\"60\"", Some(60)), ("null", None)] {
            let body = format!(r#"{{"access_token": "t", "expires_in": {json}}}"#);
            let token = token_in(StatusCode::OK, body.as_bytes(), "s3cret").unwrap();
            assert_eq!(token.lifetime, seconds.map(Duration::from_secs));
        }
    }

    #[test]
    fn the_secret_is_neither_shown_nor_sent_in_the_clear() {
        let body = br#"{"error": "invalid_client", "error_description": "not s3cret\n"}"#;
        assert_eq!(
            token_in(StatusCode::UNAUTHORIZED, body, "s3cret")
                .err()
                .unwrap(),
            r#"answered 401 Unauthorized without a token: "invalid_client": "not ...\n"; a client_secret with + or % may need urlencode = true"#
        );
        let encoded = token_in(StatusCode::UNAUTHORIZED, body, "s%33cret");
        assert!(!encoded.err().unwrap().contains("s3cret"));
        assert!(token_url("http://idp.invalid/token").is_err());
        assert!(token_url("https://idp.invalid/token").is_ok());
    }
}

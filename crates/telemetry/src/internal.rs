//! Reads HTTP responses for error messages. Only Brew's own crates may use this module.

use reqwest::{Response, Url};

const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// Reads a body until it ends, fails or reaches the size limit.
pub async fn read_limited(response: &mut Response) -> Vec<u8> {
    let mut body = Vec::new();
    while body.len() < MAX_RESPONSE_BYTES
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend(chunk);
    }
    body
}

/// Removes the token and the query of `url`, because an error page can quote the request.
#[must_use]
pub fn redact(body: &[u8], url: &Url, token: Option<&str>) -> String {
    let text = String::from_utf8_lossy(body).into_owned();
    // The query comes first, because it can contain the token beside another secret.
    let secrets = [url.query(), token].into_iter().flatten();
    secrets.filter(|secret| !secret.is_empty()).fold(text, |text, secret| text.replace(secret, "..."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_removed_even_if_it_contains_the_token() {
        let url = "http://localhost/events?token=abc&key=def".parse().unwrap();
        let page = b"POST /events?token=abc&key=def with Bearer abc";
        assert_eq!(redact(page, &url, Some("abc")), "POST /events?... with Bearer ...");
    }
}

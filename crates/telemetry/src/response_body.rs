//! Quotes the body of an HTTP response in an error message, without the secrets of its request.

use std::cmp::Reverse;

use reqwest::{Response, Url};

const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const START_CHARS: usize = 200;
const END_CHARS: usize = 100;

/// Reads a body until it ends or reaches the size limit.
pub async fn read_limited(response: &mut Response) -> Vec<u8> {
    let mut body = Vec::new();
    while body.len() < MAX_RESPONSE_BYTES {
        match response.chunk().await {
            Ok(Some(chunk)) => body.extend(chunk),
            Ok(None) => break,
            // The body may end with part of a secret, which `redact` would not recognize.
            Err(_) => return Vec::new(),
        }
    }
    body
}

/// Quotes the start and the end of a body from [`read_limited`], because some frameworks put an error's cause last.
#[must_use]
pub fn excerpt(body: &[u8], url: &Url, token: Option<&str>) -> String {
    let text = redact(body, url, token);
    let text = text.trim();
    if body.len() >= MAX_RESPONSE_BYTES {
        // The size limit may have cut a secret, which `redact` would not recognize.
        return format!("{text:.START_CHARS$} ...");
    }

    let length = text.chars().count();
    if length <= START_CHARS + END_CHARS {
        return text.to_owned();
    }

    let end: String = text.chars().skip(length - END_CHARS).collect();
    format!("{text:.START_CHARS$} ... {end}")
}

/// Removes the token and the query of `url`, because an error page can quote the request.
fn redact(body: &[u8], url: &Url, token: Option<&str>) -> String {
    let text = String::from_utf8_lossy(body).into_owned();
    let mut secrets = [url.query(), token].map(Option::unwrap_or_default);
    // The longer secret can contain the shorter one.
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    secrets
        .into_iter()
        .filter(|secret| !secret.is_empty())
        .fold(text, |text, secret| text.replace(secret, "..."))
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader, Write},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn body_that_breaks_off_is_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let mut stream = listener.incoming().next().unwrap().unwrap();
            BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 99\r\n\r\nBearer ab").unwrap();
        });
        let client = crate::proxy::client_for(&url).build().unwrap();
        let mut response = client.get(url).send().await.unwrap();
        assert_eq!(read_limited(&mut response).await, b"");
        server.join().unwrap();
    }

    #[test]
    fn excerpt_keeps_both_ends_of_a_long_body() {
        let url = "http://localhost/events".parse().unwrap();
        let body = format!("insert {} - no such table, token abc\n", "é".repeat(500));

        let quoted = excerpt(body.as_bytes(), &url, Some("abc"));

        assert!(quoted.starts_with("insert é") && quoted.ends_with("no such table, token ..."), "{quoted}");
        assert_eq!(quoted.replace(" ... ", "").chars().count(), 300);
        assert_eq!(excerpt(b" out of milk\n", &url, None), "out of milk");
    }

    #[test]
    fn excerpt_omits_the_end_of_a_body_at_the_size_limit() {
        let url = "http://localhost/events".parse().unwrap();
        let body = "x".repeat(MAX_RESPONSE_BYTES) + "Bearer ab";

        assert_eq!(excerpt(body.as_bytes(), &url, Some("abc")), "x".repeat(200) + " ...");
    }

    #[test]
    fn token_is_removed_even_if_it_contains_the_query() {
        let url = "http://localhost/events?b".parse().unwrap();
        assert_eq!(redact(b"Bearer abc", &url, Some("abc")), "Bearer ...");
    }

    #[test]
    fn query_is_removed_even_if_it_contains_the_token() {
        let url = "http://localhost/events?token=abc&key=def".parse().unwrap();
        let page = b"POST /events?token=abc&key=def with Bearer abc";
        assert_eq!(redact(page, &url, Some("abc")), "POST /events?... with Bearer ...");
    }
}

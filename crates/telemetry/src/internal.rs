//! Helpers for error messages. Only Brew's own crates may use this module.

use std::cmp::Reverse;

use reqwest::{Response, Url};

pub use crate::{init::PLAIN_LOGS, repeats::Repeats};

const MAX_RESPONSE_BYTES: usize = 64 * 1024;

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

/// Removes the token and the query of `url`, because an error page can quote the request.
#[must_use]
pub fn redact(body: &[u8], url: &Url, token: Option<&str>) -> String {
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

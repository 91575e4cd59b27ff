//! Bypasses the proxy in `http_proxy` for calls to loopback addresses and to Docker Compose or Kubernetes services.

use std::net::IpAddr;

/// Returns a client builder for calls to `url`. The client ignores the environment's proxy if the host is a loopback
/// address or a Compose or Kubernetes service.
pub fn client_for(url: &str) -> reqwest::ClientBuilder {
    let builder = reqwest::Client::builder();
    if is_internal(url) { builder.no_proxy() } else { builder }
}

/// Whether the host of `url` is a loopback address, or looks like the name of a Compose or Kubernetes service.
pub(crate) fn is_internal(url: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']', '.']);
    match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => !host.contains('.') || host.ends_with(".svc") || host.ends_with(".svc.cluster.local"),
    }
}

#[cfg(test)]
mod tests {
    use super::is_internal;

    /// The internal hosts are loopback addresses, Docker Compose services and Kubernetes services.
    #[test]
    fn http_proxy_is_bypassed_only_for_internal_hosts() {
        for host in
            ["127.0.0.1:80", "[::1]", "localhost", "payment-gateway:8080", "jaeger.brew.svc.cluster.local."]
        {
            assert!(is_internal(&format!("http://{host}/")), "{host}");
        }
        for host in ["pay.example.com", "pay.svc.example.com", "192.0.2.1", "[2001:db8::1]"] {
            assert!(!is_internal(&format!("https://{host}/")), "{host}");
        }
    }
}

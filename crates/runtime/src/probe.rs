//! The container health check. The image has no shell, so the service's own binary queries the admin port.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use crate::Error;

/// The time limit for the health check. It is shorter than the probe timeouts of Docker and Kubernetes.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Checks whether the local service with the admin address `admin` is ready.
///
/// # Errors
/// Returns an error if there is no response within 2 seconds, or if the service is not ready. In the second case, the
/// error lists the parts that are not ready.
pub async fn healthcheck(admin: SocketAddr) -> Result<(), Error> {
    let address = reachable(admin);
    let no_answer = |source| Error::NoAnswer { address, source };
    let client = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build().map_err(no_answer)?;
    let response = client.get(format!("http://{address}/readyz")).send().await.map_err(no_answer)?;
    if response.status().is_success() {
        return Ok(());
    }
    Err(Error::NotReady(response.text().await.map_err(no_answer)?.trim_end().replace('\n', "; ")))
}

/// Replaces a wildcard listen address with the loopback address.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{Health, health::serve_admin_on};

    /// The error gives the reason: either a part of the service is not ready, or the admin port does not respond.
    #[tokio::test]
    async fn healthcheck_passes_only_while_the_service_is_ready() {
        let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
        let admin = listener.local_addr().unwrap();
        let (health, shutdown) = (Health::default(), CancellationToken::new());
        let serving = tokio::spawn(serve_admin_on(listener, health.clone(), shutdown.clone()));
        let early = healthcheck(admin).await.unwrap_err().to_string();
        assert_eq!(early, "not ready: start: no readiness check has run yet");
        health.not_ready("database", "away");
        assert_eq!(healthcheck(admin).await.unwrap_err().to_string(), "not ready: database: away");
        health.ready("database");
        healthcheck(admin).await.unwrap();
        shutdown.cancel();
        serving.await.unwrap().unwrap();
        let error = healthcheck(admin).await.unwrap_err().to_string();
        assert_eq!(error, format!("no response from 127.0.0.1:{}", admin.port()));
    }
}

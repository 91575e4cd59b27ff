//! Shows the unencrypted bytes of a connection to its [`Traffic`].
//!
//! tokio-postgres lets only a TLS connector wrap its socket, and skips the connector if TLS is not used. For the
//! `sslmode`s `disable` and `prefer`, it is therefore told to always call the connector, which then applies the mode.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_postgres::{
    Config, Socket,
    config::{Host, SslMode, SslNegotiation},
    tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream},
};
use tokio_util::either::Either;

use super::traffic::Traffic;
use crate::tls::Connector;

/// The message's length, 8, and its code, 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

#[derive(Clone)]
pub(super) struct Transport {
    pub(super) traffic: Traffic,
    tls: Connector,
    /// `Require` if tokio-postgres negotiates TLS itself.
    mode: SslMode,
    host: String,
}

impl Transport {
    /// Adjusts `config`, which must then connect with the returned transport.
    pub(super) fn install(config: &mut Config, tls: Connector) -> Self {
        // tokio-postgres never calls a connector without a host name. A Unix socket therefore stays unwatched.
        if config.get_hosts().is_empty() {
            let addresses: Vec<String> = config.get_hostaddrs().iter().map(ToString::to_string).collect();
            for address in addresses {
                config.host(address);
            }
        }
        let is_tcp = config.get_hosts().iter().all(|host| matches!(host, Host::Tcp(_)));

        // tokio-postgres must still refuse `sslnegotiation=direct` with `sslmode=prefer`.
        let negotiates = is_tcp && config.get_ssl_negotiation() != SslNegotiation::Direct;
        let mode = if negotiates { config.get_ssl_mode() } else { SslMode::Require };
        if mode != SslMode::Require {
            config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
        }
        Self { traffic: Traffic::default(), tls, mode, host: String::new() }
    }

    async fn negotiate_tls(&self, socket: &mut Socket) -> io::Result<bool> {
        match self.mode {
            SslMode::Disable => Ok(false),
            SslMode::Prefer => {
                socket.write_all(&SSL_REQUEST).await?;
                Ok(socket.read_u8().await? == b'S')
            }
            _ => Ok(true),
        }
    }
}

impl MakeTlsConnect<Socket> for Transport {
    type Stream = Stream;
    type TlsConnect = Self;
    type Error = std::convert::Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self, Self::Error> {
        self.traffic.restart();
        Ok(Self { host: host.to_owned(), ..self.clone() })
    }
}

impl TlsConnect<Socket> for Transport {
    type Stream = Stream;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Stream, Self::Error>>;

    fn connect(mut self, mut socket: Socket) -> Self::Future {
        Box::pin(async move {
            let inner = match self.negotiate_tls(&mut socket).await? {
                true => Either::Right(self.tls.make_tls_connect(&self.host)?.connect(socket).await?),
                false => Either::Left(socket),
            };
            Ok(Stream { inner, traffic: self.traffic })
        })
    }
}

pub(super) struct Stream {
    inner: Either<Socket, postgres_native_tls::TlsStream<Socket>>,
    traffic: Traffic,
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        match &self.inner {
            Either::Left(_) => ChannelBinding::none(),
            Either::Right(tls) => tls.channel_binding(),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let result = Pin::new(&mut self.inner).poll_read(context, buffer);
        self.traffic.record_received(&buffer.filled()[start..]);
        result
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(context, bytes);
        if let Poll::Ready(Ok(written)) = result {
            self.traffic.record_sent(&bytes[..written]);
        }
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

//! Keeps a Kafka client's password, token and certificates up to date.
//!
//! A running client accepts a new password or token, and uses it for its next authentication. It loads its certificates
//! only once, so it has to be replaced when they change. A producer is replaced after any failure, which covers that.

use std::{convert::Infallible, ffi::CString, path::Path};

use credentials::{Credential, Source};
use futures::future::select_all;
use rdkafka::{
    ClientContext, bindings,
    client::Client,
    config::FromClientConfigAndContext,
    consumer::BaseConsumer,
    error::{KafkaError, KafkaResult},
};
use secrecy::ExposeSecret;

use crate::{Error, KafkaOptions, client_log::LogContext};

/// The keys of `kafka.client` that name the source of a SASL secret. At most one of them may be set.
pub(crate) const SECRET_PROPERTIES: [&str; 4] =
    ["sasl.password.file", "sasl.password.command", "sasl.token.file", "sasl.token.command"];
const CERTIFICATE_PROPERTIES: [&str; 4] =
    ["ssl.ca.location", "ssl.certificate.location", "ssl.key.location", "ssl.keystore.location"];

/// The expiry that librdkafka is given for every token: the year 2200, in Unix milliseconds. librdkafka uses it only to
/// decide when to request a new token, and Brew supplies each new token without being asked.
const FAR_FUTURE_MS: i64 = 7_258_118_400_000;

/// Parses the value of one of the [`SECRET_PROPERTIES`]. Returns `None` for a malformed command.
pub(crate) fn secret_source(property: &str, value: &str) -> Option<Source> {
    if property.ends_with(".file") { Some(Source::File(value.into())) } else { Source::command(value) }
}

#[derive(Clone)]
enum Secret {
    Password { username: String },
    Token,
}

/// The changing credentials of one client. Create it before the client, so that no change is missed.
#[derive(Clone)]
pub(crate) struct Login {
    secret: Option<(Secret, Credential)>,
    certificates: Vec<Credential>,
}

impl Login {
    pub(crate) fn of(options: &KafkaOptions) -> Self {
        let secret = SECRET_PROPERTIES.into_iter().find_map(|property| {
            let credential = Credential::of(&secret_source(property, options.value_of(property)?)?);
            let username = options.value_of("sasl.username").unwrap_or_default().to_owned();
            Some((
                if property.contains("token") { Secret::Token } else { Secret::Password { username } },
                credential,
            ))
        });
        // `ssl.ca.location` may also name a folder, whose files OpenSSL reads when it needs them.
        let paths = CERTIFICATE_PROPERTIES.into_iter().filter_map(|property| options.value_of(property));
        let files = paths.filter(|path| Path::new(path).is_file()).map(|path| Source::Watched(path.into()));
        Self { secret, certificates: files.map(|file| Credential::of(&file)).collect() }
    }

    /// Waits until the password or token has been read for the first time.
    pub(crate) async fn loaded(options: &KafkaOptions) -> Result<(), Error> {
        let Some((_, mut credential)) = Self::of(options).secret else { return Ok(()) };
        credential.secret().await.map(drop).map_err(|error| Error::Kafka {
            context: "check the file or command in `kafka.client`",
            source: KafkaError::ClientCreation(error.to_string()),
        })
    }

    /// The password with which to create a client. librdkafka requires one, so this is a placeholder until a command
    /// has finished for the first time.
    pub(crate) fn first_password(&mut self) -> Option<String> {
        let Some((Secret::Password { .. }, credential)) = &mut self.secret else { return None };
        Some(
            credential.latest().map_or("not read yet".to_owned(), |secret| secret.expose_secret().to_owned()),
        )
    }

    /// Gives `client` the current password or token.
    pub(crate) fn apply(&mut self, client: &Client<impl ClientContext>) {
        let Some((kind, credential)) = &mut self.secret else { return };
        let Some(secret) = credential.latest() else { return };
        let applied = match kind {
            Secret::Password { username } => client.sasl_set_credentials(username, secret.expose_secret()),
            Secret::Token => set_token(client, secret.expose_secret()),
        };
        credentials::report_failing("kafka.client secret", applied.is_err());
        if applied.is_err() {
            tracing::warn!(
                "librdkafka refused the password or token; check `sasl_mechanism` in `kafka.client`"
            );
        }
    }

    /// Gives `client` the current password or token, if that has changed.
    pub(crate) fn update(&mut self, client: &Client<impl ClientContext>) {
        if self.secret.as_ref().is_some_and(|(_, credential)| credential.has_changed()) {
            self.apply(client);
        }
    }

    /// Gives `client` each new password or token. The future never completes.
    pub(crate) async fn follow(mut self, client: &Client<impl ClientContext>) -> Infallible {
        while let Some((_, credential)) = &mut self.secret {
            credential.changed().await;
            self.apply(client);
        }
        std::future::pending().await
    }

    /// Whether the certificate files have changed since the last call, and librdkafka accepts them. This blocks.
    pub(crate) fn has_new_certificates(&mut self, options: &KafkaOptions) -> bool {
        let mut has_changed = false;
        for file in self.certificates.iter_mut().filter(|file| file.has_changed()) {
            has_changed = file.latest().is_some();
        }
        has_changed && accepts_certificates(options)
    }

    /// Waits until the certificate files have changed, and librdkafka accepts them.
    pub(crate) async fn until_new_certificates(&mut self, options: &KafkaOptions) {
        while !self.certificates.is_empty() {
            select_all(self.certificates.iter_mut().map(|file| Box::pin(file.changed()))).await;
            let options = options.clone();
            if tokio::task::spawn_blocking(move || accepts_certificates(&options)).await.unwrap_or(false) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Reports changed certificate files that librdkafka refuses, before a replacement client needs them.
    pub(crate) async fn check_new_certificates(mut self, options: &KafkaOptions) -> Infallible {
        loop {
            self.until_new_certificates(options).await;
        }
    }
}

/// Whether a client can be created from the current files. That fails if a certificate does not match its key, which
/// happens for a moment while the two files are replaced.
fn accepts_certificates(options: &KafkaOptions) -> bool {
    let mut config = options.client("brew-certificate-check");
    let created = BaseConsumer::from_config_and_context(config.remove("bootstrap.servers"), LogContext);
    let refusal = created.err().map(Error::kafka("failed to load the changed certificates"));
    credentials::report_failing("kafka.client certificates", refusal.is_some());
    refusal.inspect(|error| tracing::warn!("{}", telemetry::chain(error))).is_none()
}

/// Sets the token for SASL/OAUTHBEARER. The rdkafka crate offers this only through a callback, which runs when the
/// client is polled. Idle clients are not polled, and an admin client cannot be.
#[expect(unsafe_code, reason = "the rdkafka crate has no safe function for this")]
fn set_token(client: &Client<impl ClientContext>, token: &str) -> KafkaResult<()> {
    let (token, mut message) = (CString::new(token)?, [0; 256]);
    // SAFETY: `client` keeps the handle alive, and librdkafka's functions are thread-safe. Both strings end in NUL, and
    // librdkafka copies them. There are no extensions. `message` has the length that is passed with it.
    let code = unsafe {
        bindings::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            token.as_ptr(),
            FAR_FUTURE_MS,
            c"brew".as_ptr(),
            std::ptr::null_mut(),
            0,
            message.as_mut_ptr(),
            message.len(),
        )
    };
    // The message is discarded, because it may quote the token.
    match code {
        bindings::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR => Ok(()),
        code => Err(KafkaError::Global(code.into())),
    }
}

//! A Kafka client that joins no group. It serves requests for metadata and offsets, and reads assigned partitions.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rdkafka::{
    ClientConfig,
    admin::AdminClient,
    consumer::{BaseConsumer, Consumer as _},
};

use crate::{Error, KafkaOptions, client_log::LogContext, login::Login};

pub(crate) type Plain = BaseConsumer<LogContext>;

/// Creates a client from `config`, which must be derived from `options`. Pass the client to [`Login::update`] regularly
/// if it is used for more than one request.
pub(crate) fn create(options: &KafkaOptions, config: &ClientConfig) -> Result<(Plain, Login), Error> {
    let mut login = Login::of(options);
    let client: Plain =
        config.create_with_context(LogContext).map_err(Error::kafka("failed to create a client"))?;
    login.apply(client.client());
    Ok((client, login))
}

/// Empties the client's event queue, in which connection errors would otherwise pile up.
pub(crate) fn discard_events(client: &Plain) {
    while client.poll(Duration::from_millis(1)).is_some() {}
}

pub(crate) async fn admin_client(options: &KafkaOptions) -> Result<AdminClient<LogContext>, Error> {
    Login::loaded(options).await?;
    let config = options.client("brew-admin");

    // Loading the CA certificates blocks.
    let created = tokio::task::spawn_blocking(move || config.create_with_context(LogContext)).await?;
    let admin: AdminClient<_> = created.map_err(Error::kafka("failed to create an admin client"))?;
    Login::of(options).apply(admin.inner());
    Ok(admin)
}

/// A client for requests over a long time. It is replaced when its certificates change.
pub(crate) struct LongLived {
    options: KafkaOptions,
    config: ClientConfig,
    current: Mutex<(Arc<Plain>, Login)>,
}

impl LongLived {
    pub(crate) fn new(options: &KafkaOptions, config: ClientConfig) -> Result<Self, Error> {
        let (client, login) = create(options, &config)?;
        Ok(Self { options: options.clone(), config, current: Mutex::new((Arc::new(client), login)) })
    }

    /// Runs the blocking function `request` on another thread, with a client that has the current credentials.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        request: impl FnOnce(&Plain) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        Login::loaded(&self.options).await?;
        let client = Arc::clone(self);
        tokio::task::spawn_blocking(move || request(&client.current())).await?
    }

    fn current(&self) -> Arc<Plain> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.1.has_new_certificates(&self.options)
            && let Ok((client, login)) = create(&self.options, &self.config)
        {
            *current = (Arc::new(client), login);
        }
        let (client, login) = &mut *current;
        login.update(client.client());
        Arc::clone(client)
    }
}

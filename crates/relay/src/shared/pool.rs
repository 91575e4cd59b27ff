//! A bounded pool of Postgres connections. The pool moves a connection from one outbox to another by changing the
//! connection's `search_path`. Borrowers are served in the order of their arrival, so a busy outbox cannot starve the
//! others.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use database::ConnectionString;
use messaging::producer::Producer;
use outbox::{Error, Session, SessionOptions, shared};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tokio_postgres::Client;

/// An unused connection is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a connection has published rows, it stays reserved for the same outbox for this long. Moving it to another
/// outbox and back would make Postgres plan every statement twice. Other outboxes get a reserved connection only if the
/// pool is exhausted.
const RESERVED_FOR: Duration = Duration::from_secs(1);

/// What a polling worker borrows.
pub(crate) struct Connections {
    pub(crate) session: Session,
    /// `None` until a worker has had rows to send on this session.
    pub(crate) producer: Option<Producer>,
}

/// A pooled value that contains a Postgres connection.
pub(crate) trait Pooled {
    fn client(&self) -> &Client;
}

impl Pooled for Client {
    fn client(&self) -> &Client {
        self
    }
}

impl Pooled for Connections {
    fn client(&self) -> &Client {
        self.session.client()
    }
}

pub(crate) struct Pool<T> {
    is_shared: bool,
    idle_timeout: Duration,
    permits: Arc<Semaphore>,
    /// The most recently returned connection is last.
    idle: Mutex<Vec<Idle<T>>>,
}

struct Idle<T> {
    connection: T,
    state: State,
    since: Instant,
}

struct State {
    /// The schema on the connection's search path, or `None` for the login's default search path.
    schema: Option<String>,
    /// False behind a pooler, where the search path must not be changed.
    is_direct: bool,
    published_at: Option<Instant>,
}

/// The right to use one of the pool's connections. After an error, drop both the lease and the connection.
pub(crate) struct Lease {
    state: State,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Lease {
    /// Records that the connection has just published rows, which reserves it for its outbox for `RESERVED_FOR`.
    pub(crate) fn reserve(&mut self) {
        self.state.published_at = Some(Instant::now());
    }
}

impl<T: Pooled> Pool<T> {
    pub(crate) fn new(size: usize, is_shared: bool) -> Self {
        let permits = Arc::new(Semaphore::new(size.min(Semaphore::MAX_PERMITS)));
        Self { is_shared, idle_timeout: IDLE_TIMEOUT, permits, idle: Mutex::default() }
    }

    /// Creates a pool of one connection, which is closed after each use. This suits infrequent work on a single outbox.
    pub(crate) fn without_reuse() -> Self {
        Self { idle_timeout: Duration::ZERO, ..Self::new(1, false) }
    }

    /// Waits for a free connection, and points it at `schema`. Awaits `connect` only if no idle connection is suitable.
    pub(crate) async fn borrow(
        &self,
        schema: Option<&str>,
        connect: impl Future<Output = Result<T, Error>>,
    ) -> Result<(T, Lease), Error> {
        // Acquiring fails only if the semaphore is closed, which never happens.
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok();
        let (connection, is_direct) = match (self.take_idle(schema), schema) {
            (Some(Idle { connection, state, .. }), _) if state.schema.as_deref() == schema => {
                return Ok((connection, Lease { state, _permit: permit }));
            }
            (Some(Idle { connection, state, .. }), Some(schema)) if state.is_direct => {
                shared::use_schema(connection.client(), schema).await?;
                (connection, true)
            }
            (unsuitable, _) => {
                drop(unsuitable);
                let connection = connect.await?;
                let is_direct = self.is_shared && outbox::connection::is_direct(connection.client()).await?;
                (connection, is_direct)
            }
        };
        let state = State { schema: schema.map(str::to_owned), is_direct, published_at: None };
        Ok((connection, Lease { state, _permit: permit }))
    }

    /// Returns a connection to the pool. The connection must not be in a transaction. Also closes the connections that
    /// have been unused for too long.
    pub(crate) fn give_back(&self, connection: T, lease: Lease) {
        let mut idle = self.idle();
        idle.push(Idle { connection, state: lease.state, since: Instant::now() });
        idle.retain(|one| one.since.elapsed() < self.idle_timeout);
    }

    /// Removes and returns all idle connections.
    pub(crate) fn drain(&self) -> Vec<T> {
        self.idle().drain(..).map(|one| one.connection).collect()
    }

    /// Takes an idle connection. Prefers a connection that has just served `schema`, and then an unreserved connection.
    /// A reserved connection is taken only if the pool has reached its size limit. The caller must hold a permit.
    fn take_idle(&self, schema: Option<&str>) -> Option<Idle<T>> {
        let mut idle = self.idle();
        idle.retain(|one| !one.connection.client().is_closed());
        let is_free = |one: &Idle<T>| one.state.published_at.is_none_or(|at| at.elapsed() > RESERVED_FOR);
        let is_exhausted = idle.len() > self.permits.available_permits();
        // Prefer this outbox's previous connection only if it was used recently, or if its search path cannot be
        // changed. If each idle outbox always got its previous connection, their periodic polls would keep one
        // connection open per outbox.
        let must_stay = |one: &Idle<T>| schema.is_none() || !one.state.is_direct;
        let own = idle.iter().rposition(|one| {
            one.state.schema.as_deref() == schema && (one.since.elapsed() < RESERVED_FOR || must_stay(one))
        });
        let position = own.or_else(|| idle.iter().rposition(is_free)).or(is_exhausted.then_some(0))?;
        Some(idle.remove(position))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle<T>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pool<Client> {
    /// Runs `work` on a connection to the outbox that is specified in `options`. An error or a cancellation closes the
    /// connection, so that it cannot leave a transaction or a lock behind for the next borrower.
    pub(crate) async fn with_client<T>(
        &self,
        options: &SessionOptions,
        work: impl AsyncFnOnce(&mut Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let connect = async {
            if self.is_shared {
                shared::connect(options).await
            } else {
                outbox::connection::connect_for_relay(options).await
            }
        };
        let (mut client, lease) = self.borrow(schema_of(&options.url).as_deref(), connect).await?;
        let result = work(&mut client).await?;
        self.give_back(client, lease);
        Ok(result)
    }
}

/// The schema that `url` puts on the search path.
pub(crate) fn schema_of(url: &str) -> Option<String> {
    url.parse::<ConnectionString>().ok()?.search_path_schema().map(str::to_owned)
}

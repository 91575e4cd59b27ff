//! Aliases that keep the old public names of renamed items working.

#[doc(hidden)]
#[deprecated(note = "use `assert_readiness_follows_database`")]
pub use crate::process::assert_readiness_follows_database as ready_while_the_database_is_there;
#[doc(hidden)]
#[deprecated(note = "use `http_get`")]
pub use crate::process::http_get as asked;

impl crate::Server {
    #[doc(hidden)]
    #[deprecated(note = "use `stop_wal_writer`")]
    pub async fn write_no_more(&self) {
        self.stop_wal_writer().await;
    }
}

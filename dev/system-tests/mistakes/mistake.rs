//! Makes and undoes one mistake in a service's database.

use testkit::{run_to_end, until};
use tokio_postgres::Client;

use crate::shop::{Shop, program};

const CREATE_ROLES: &str = "
    do $$ begin
        create role barista login password 'barista';
        create role barista_outbox;
    exception when duplicate_object then
    end $$";

#[derive(Clone, Copy)]
pub(crate) enum Mistake {
    /// Adds a required column to this table.
    Migration(&'static str),
    /// Refuses the updates of `rows` with the SQLSTATE `code`.
    Trigger {
        table: &'static str,
        rows: &'static str,
        code: &'static str,
    },
    Constraint {
        table: &'static str,
        check: &'static str,
    },
    /// Revokes this privilege from the service's role.
    Grant(&'static str),
    /// Locks these rows, and leaves the transaction open.
    RowLock(&'static str),
    TableLock(&'static str),
    NoConnections,
}

impl Mistake {
    /// A superuser needs no grants, so for [`Self::Grant`] the service gets the role of a production deployment.
    pub(crate) async fn prepare(self, shop: &mut Shop, service: &'static str) {
        let Self::Grant(_) = self else { return };
        let url = shop.database(service).url;
        shop.admin.execute(CREATE_ROLES).await;

        let migrate = ["migrate", "--service-role", "barista", "--outbox-role", "barista_outbox"];
        let migrated = run_to_end(&program(service), &migrate, &[("BREW__DATABASE__URL", &url)]).await;
        assert!(migrated.status.success(), "{migrated:?}");

        let (_, server) = url.rsplit_once('@').unwrap();
        shop.start(service, &[("BREW__DATABASE__URL", &format!("postgres://barista:barista@{server}"))])
            .await;
    }

    /// Returns the session of whoever has made the mistake.
    pub(crate) async fn make(self, shop: &Shop, service: &str) -> Client {
        let session = shop.database(service).client().await;
        match self {
            Self::Migration(table) => {
                let sql = format!(
                    "alter table {table} add barista text not null default 'Ada';
                     alter table {table} alter barista drop default"
                );
                run(&session, &sql).await;
            }
            Self::Trigger { table, rows, code } => {
                let sql = format!(
                    "create function refuse() returns trigger language plpgsql
                         as $$ begin raise 'no milk' using errcode = '{code}'; end $$;
                     create trigger refuse before update on {table}
                        for each row when ({rows}) execute function refuse()"
                );
                run(&session, &sql).await;
            }
            Self::Constraint { table, check } => {
                run(
                    &session,
                    &format!("alter table {table} add constraint refuse check ({check}) not valid"),
                )
                .await;
            }
            Self::Grant(privilege) => run(&session, &format!("revoke {privilege} from barista")).await,
            Self::RowLock(rows) => {
                let lock = format!("select from {rows} for update");
                run(&session, "begin").await;
                until("a row to lock", async || session.query(&lock, &[]).await.unwrap().pop()).await;
            }
            Self::TableLock(table) => run(&session, &format!("begin; lock table {table}")).await,
            Self::NoConnections => shop.refuse_connections(service).await,
        }
        session
    }

    pub(crate) async fn undo(self, shop: &Shop, service: &str, session: &Client) {
        let sql = match self {
            Self::Migration(table) => format!("alter table {table} drop barista"),
            Self::Trigger { .. } => "drop function refuse cascade".to_owned(),
            Self::Constraint { table, .. } => format!("alter table {table} drop constraint refuse"),
            Self::Grant(privilege) => format!("grant {privilege} to barista"),
            Self::RowLock(_) | Self::TableLock(_) => "rollback".to_owned(),
            Self::NoConnections => return shop.allow_connections(service).await,
        };
        run(session, &sql).await;
    }
}

async fn run(session: &Client, sql: &str) {
    session.batch_execute(sql).await.unwrap();
}

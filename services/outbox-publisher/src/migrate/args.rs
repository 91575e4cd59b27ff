//! The command line of `migrate`.

/// Create, upgrade or repair the outbox tables and bridges in every source database.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(id = "migrate")]
pub struct Args {
    /// The name of a new outbox. Its records carry it in the `outbox-source` header. Defaults to the source's name.
    ///
    /// A number is appended to the default name, and to a tenant's name, if another outbox of the database has it.
    #[arg(long)]
    pub name: Option<String>,
    /// Take over an existing table `outbox (id, aggregate_id, topic, payload, created_at, published_at)`.
    ///
    /// First stop the program that has published this table until now. Writers can keep running, and are blocked for
    /// two seconds at most. If the command is interrupted, it can be run again.
    ///
    /// Without --writers-lock-first, this leaves the table alone, and prints a `bridge` command for it.
    #[arg(long)]
    pub adopt: bool,
    /// With --adopt, confirm that every writer locks an aggregate, such as its row, before it inserts that aggregate's
    /// event.
    ///
    /// Otherwise events can be published out of order. Hibernate, for example, inserts before it updates.
    #[arg(long, requires = "adopt")]
    pub writers_lock_first: bool,
    /// Also create the inbox tables, which a consumer needs.
    #[arg(long)]
    pub inbox: bool,
    /// With --inbox, create only the inbox. Use this for a service that consumes events but publishes none.
    #[arg(long, requires = "inbox", conflicts_with_all = ["adopt", "name"])]
    pub no_outbox: bool,
    /// Grant this role what the publisher needs. Use this if the publisher has another login than `migrate`.
    ///
    /// With upkeep.enabled, the role also becomes the owner of the table outbox, so that it can maintain the
    /// partitions. The previous owner must then be a member of the role.
    #[arg(long, value_name = "ROLE", conflicts_with = "no_outbox")]
    pub publisher_role: Option<String>,
    /// Grant this role what an application needs to append and accept events.
    #[arg(long, value_name = "ROLE")]
    pub app_role: Option<String>,
    /// Grant this role what inbox-receiver needs.
    #[arg(long, value_name = "ROLE")]
    pub receiver_role: Option<String>,
    /// Grant this role what brewctl and the console need in the inbox.
    ///
    /// To operate the outbox too, the role must be a member of the publisher's role.
    #[arg(long, value_name = "ROLE")]
    pub operator_role: Option<String>,
    /// Refuse to create an outbox beside one that no source names.
    #[arg(long, env = "BREW_NO_SECOND_OUTBOX", conflicts_with = "sql")]
    pub no_second_outbox: bool,
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Print the migrations as one SQL script that is safe to run more than once. Does not connect to the database,
    /// but takes the schema from ?schema= in its URL.
    #[arg(long, conflicts_with_all = ["adopt", "dry_run"])]
    pub sql: bool,
}

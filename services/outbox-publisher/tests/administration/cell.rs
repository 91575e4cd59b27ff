//! The rule that every cell of the matrix must meet.
//!
//! Events are written before and after the operation. Either every committed event arrives in order under its own
//! outbox's name, or `doctor` fails, and its printed fixes make that true. Events that cannot be recovered are
//! reported. No role gains privileges.

use std::collections::{BTreeMap, BTreeSet};

use outbox::shell_word;
use serde_json::Value;

use crate::{
    installations::Installation,
    operations::{Effect, Operation, Step},
    site::Site,
};

const EVENTS_PER_WRITE: u32 = 6;
const AGGREGATES: u32 = 3;
/// One fix can reveal the next problem.
const MAX_FIXES: usize = 6;

/// The fixes that need an operator's judgement or change the publisher's settings, each with its script.
const SETTING_FIXES: [(&str, &str); 5] = [
    ("if this database replaces the slot's", r#"sql "select pg_drop_replication_slot('debezium')""#),
    ("check slot.name", "create_slot"),
    ("check pg_hba.conf and max_wal_senders, and connect without a pooler", "assign POOLER_PORT ''"),
    ("point url at Postgres itself", "assign POOLER_PORT ''"),
    ("set upkeep.enabled = false until", "assign BREW__UPKEEP__ENABLED false"),
];

/// Lists what the writer and the outsider may do to any table, and what the publisher may do to the application's.
const PRIVILEGES: &str = "
    select concat_ws(' ', role, privilege, oid)
      from pg_class, unnest('{writer, outsider, publisher}'::text[]) role,
           unnest('{select, insert, update, delete, truncate, trigger}'::text[]) privilege
     where relkind in ('r', 'p') and (role <> 'publisher' or relname !~ '^outbox') and relname !~ '^(pg|sql)_'
       -- The temporary table belongs to trap.sql.
       and relpersistence <> 't' and has_table_privilege(role, oid, privilege)
     union
    select concat_ws(' ', member::regrole, 'is a member of', roleid::regrole) from pg_auth_members";

#[derive(Clone, Copy)]
pub(crate) struct Cell {
    pub(crate) installation: &'static Installation,
    pub(crate) operation: &'static Operation,
}

/// A committed event.
#[derive(Debug, Clone, PartialEq)]
struct Event {
    number: u32,
    /// The name that its outbox had.
    source: String,
}

struct Trial {
    cell: Cell,
    site: Site,
    /// The number of the last event that a writer has tried to commit.
    last_number: u32,
    committed: Vec<Event>,
    /// The name of the outbox. Only a fix may change it.
    source: String,
    /// Whether a write has failed since `doctor` last asked for a fix.
    has_failed_write: bool,
    /// The events up to this number may be lost, because `doctor` has said so.
    lost_through: u32,
    fixes: Vec<String>,
}

impl Cell {
    pub(crate) fn name(&self) -> String {
        format!("{} / {}", self.installation.name, self.operation.name)
    }

    /// Panics if the cell breaks the rule. Returns the fixes that were applied. Brew's commands get `settings`.
    pub(crate) async fn run(self, settings: &[(&str, &str)]) -> Vec<String> {
        let mut site = Site::new(&[self.installation.variables, settings].concat()).await;
        site.run(&format!("{}\ngrant_writer\noutbox-publisher doctor", self.installation.install)).await;
        let mut trial = Trial {
            source: outbox_name(&site).await,
            cell: self,
            site,
            last_number: 0,
            committed: Vec::new(),
            has_failed_write: false,
            lost_through: 0,
            fixes: Vec::new(),
        };
        // The operation meets both published and pending rows.
        let before = [Step::Write, Step::Publish, Step::Write];
        let after = [Step::Write, Step::Doctor, Step::Write, Step::Publish];
        for step in before.iter().chain(self.operation.steps).chain(&after) {
            trial.take(step).await;
        }
        assert!(!trial.has_failed_write, "{}: writers fail, although doctor passes", self.name());
        assert!(
            trial.fixes.is_empty() || trial.effect() != Effect::Harmless,
            "{}: {:?}",
            self.name(),
            trial.fixes
        );
        trial.assert_delivered().await;
        trial.fixes
    }
}

impl Trial {
    fn is_connector(&self) -> bool {
        !self.site.get("IS_CONNECTOR").is_empty()
    }

    fn effect(&self) -> Effect {
        let operation = self.cell.operation;
        if self.is_connector() && operation.can_break_slot() { Effect::LosesEvents } else { operation.effect }
    }

    async fn take(&mut self, step: &Step) {
        match step {
            Step::Run(script) => self.site.run(script).await,
            Step::Recipe(heading) => self.site.run(&recipe(&self.site, heading)).await,
            Step::Write => self.write().await,
            Step::Publish => self.publish().await,
            Step::Doctor => self.follow_doctor().await,
        }
    }

    /// Only a publisher can find WAL that Postgres cannot decode. It must then fail, and `doctor` must have the fix.
    async fn publish(&mut self) {
        const DRAIN: &str = "exec outbox-publisher --exit-when-drained";
        let output = self.site.try_run(DRAIN).await;
        if output.status.success() {
            return;
        }

        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("--skip-unreadable"), "{}: {error}", self.cell.name());
        self.follow_doctor().await;
        self.site.run(DRAIN).await;
    }

    async fn write(&mut self) {
        let writer = self.site.connect("writer").await;
        for _ in 0..EVENTS_PER_WRITE {
            self.last_number += 1;
            let number = self.last_number;
            let statement = self.site.expand(self.cell.installation.write);
            let statement = statement.replace(":key", &key(number)).replace(":n", &number.to_string());
            match writer.batch_execute(&statement).await {
                Ok(()) => self.committed.push(Event { number, source: self.source.clone() }),
                Err(_) => self.has_failed_write = true,
            }
        }
    }

    /// Applies the first fix that `doctor` prints, until `doctor` passes.
    async fn follow_doctor(&mut self) {
        let name = self.cell.name();
        let privileges_before = self.privileges().await;
        loop {
            let output = self.site.try_run("exec outbox-publisher doctor --json").await;
            if output.status.success() {
                break;
            }
            let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
            assert!(self.fixes.len() < MAX_FIXES, "{name}: {:#?} did not help: {findings:#?}", self.fixes);
            let problem = findings.iter().find(|finding| finding["level"] == "problem").unwrap();
            if problem["found"].as_str().unwrap().contains("cannot be recovered") {
                self.lost_through = self.last_number;
            }
            let fix = problem["fix"].as_str().unwrap();
            self.site
                .run(&script_of(fix).unwrap_or_else(|| panic!("{name}: cannot apply {problem:#}")))
                .await;
            if fix.contains("outbox_set_source") || fix.contains("outbox rename") {
                self.source = outbox_name(&self.site).await;
            }
            self.has_failed_write = false;
            self.fixes.push(fix.to_owned());
        }
        let privileges = self.privileges().await;
        let gained: Vec<_> = privileges.difference(&privileges_before).collect();
        assert!(gained.is_empty(), "{name}: {gained:?}");
    }

    /// Also asserts that a role with only `USAGE` cannot run its code as another role.
    async fn privileges(&self) -> BTreeSet<String> {
        let outsider = self.site.connect("outsider").await;
        outsider.batch_execute(include_str!("trap.sql")).await.unwrap();
        let has_escalated: bool =
            outsider.query_one("select pg_advisory_unlock(1)", &[]).await.unwrap().get(0);
        assert!(!has_escalated, "{}: the outsider ran code as another role", self.cell.name());
        let rows = self.site.connect("admin").await.query(PRIVILEGES, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    async fn assert_delivered(&self) {
        let name = self.cell.name();
        let mut arrived = BTreeMap::<String, Vec<Event>>::new();
        for record in testkit::read(self.site.get("TOPIC")).await {
            let number = serde_json::from_slice(&record.payload).unwrap();
            let event = match self.is_connector() {
                true => self.committed.iter().find(|event| event.number == number).unwrap().clone(),
                false => Event { number, source: record.header("outbox-source").unwrap().to_owned() },
            };
            let events = arrived.entry(record.aggregate().unwrap().to_owned()).or_default();
            // In the WAL, a restored row is a new insert.
            if !(self.is_connector() && self.cell.operation.can_break_slot() && events.contains(&event)) {
                events.push(event);
            }
        }
        let may_lose = if self.effect() == Effect::LosesEvents { self.lost_through } else { 0 };
        let mut expected = BTreeMap::<String, Vec<Event>>::new();
        for event in &self.committed {
            if event.number > may_lose || arrived.values().flatten().any(|other| other == event) {
                expected.entry(key(event.number)).or_default().push(event.clone());
            }
        }
        // An emptied inbox accepts the first event again.
        if may_lose > 0 {
            let mut seen = BTreeSet::new();
            arrived.values_mut().for_each(|events| events.retain(|event| event.number > 1 || seen.insert(1)));
        }
        // No publisher was interrupted, so no event may arrive twice either.
        assert_eq!(arrived, expected, "{name}: other events arrived, after {:#?}", self.fixes);
    }
}

fn key(number: u32) -> String {
    format!("key-{}", number % AGGREGATES)
}

async fn outbox_name(site: &Site) -> String {
    let query = site.expand("select $SCHEMA.outbox_source_name()");
    site.connect("admin").await.query_one(&query, &[]).await.unwrap().get(0)
}

/// Returns the script that applies `fix`. A fix is a command or SQL, which may follow advice and the word `run:`.
fn script_of(fix: &str) -> Option<String> {
    if let Some((_, script)) = SETTING_FIXES.iter().find(|(start, _)| fix.starts_with(start)) {
        return Some((*script).to_owned());
    }
    let action = fix.rsplit("run: ").next()?;
    if fix.contains("with the publisher's login") {
        return Some(action.to_owned());
    }
    if action.ends_with(';') {
        return Some(format!("sql {}", shell_word(action)));
    }
    (action.starts_with("outbox-publisher ") || action.starts_with("brewctl "))
        .then(|| format!("as_owner {action}"))
}

/// Returns a script that runs a recipe of the manual, with the variables that the manual defines.
fn recipe(site: &Site, heading: &str) -> String {
    let manual = include_str!("../../../../docs/operations/maintenance.md");
    let section = manual.split_once(&format!("\n{heading}\n")).expect(heading).1;
    let commands = section.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    format!(
        r#"export ADMIN_URL={} OWNER_URL={} OLD_DATA=$PWD/old NEW_DATA=$PWD/new PGUSER=admin
           ${{RECIPE_USER:+as_postgres}} bash -eo pipefail -c {}"#,
        site.url("admin"),
        site.url(site.get("OWNER")),
        shell_word(commands)
    )
}

//! Formats the benchmark results as tables or JSON. The correctness checks are printed before the measurements.

use std::collections::BTreeMap;

use comfy_table::{Row, Table};
use serde::Serialize;
use serde_json::json;
use telemetry::output::{align_numbers, line, table, verdict};

use super::{
    append::AppendCost,
    backlog::BacklogDrain,
    bridge::{BridgeCost, WriterRates},
    console::ConsoleCost,
    consumer::Consumed,
    correctness::{Check, Checked},
    drain::Drained,
    environment::Setup,
    inbox::{Growth, IdCost, InboxRates},
    latency::{Latency, Quantiles},
    meter::{Measurement, median},
    peers::Contender,
    place_order::{Cost, Variant},
    replicas::ScaleOut,
    shop::ShopRuns,
    tenants::TenantRun,
    traced::Traced,
};

/// The headers of the table columns that [`row`] fills.
const RATE_COLUMNS: [&str; 11] = [
    "",
    "events/s",
    "vs fetch\nand mark",
    "client\nCPU s/M",
    "Postgres\nCPU s/M",
    "Kafka\nCPU s/M",
    "total\nCPU s/M",
    "WAL\nB/event",
    "WAL less\nFPI",
    "peak\nMB",
    "other\ncores",
];
const NONE: &str = "-";
const NOT_MEASURED: &str = "n/a";

/// The throughput of the publish modes and of the baselines.
#[derive(Serialize)]
pub(crate) struct Rates {
    /// The result of the polling mode.
    pub(crate) drain: Checked<Drained>,
    pub(crate) cdc: Checked<Drained>,
    pub(crate) exactly_once: Checked<Drained>,
    pub(crate) fetch_and_mark: Vec<Measurement>,
    pub(crate) produce: Vec<Measurement>,
}

#[derive(Default, Serialize)]
pub(crate) struct Results {
    pub(crate) setting: Setup,
    pub(crate) rates: Option<Rates>,
    pub(crate) traced: Vec<Traced>,
    pub(crate) latency: Vec<Checked<Latency>>,
    pub(crate) consumer: Option<Checked<Consumed>>,
    pub(crate) place_order: Option<Cost>,
    pub(crate) replicas: Option<Checked<ScaleOut>>,
    pub(crate) shop: Option<Checked<ShopRuns>>,
    pub(crate) inbox: Option<InboxRates>,
    pub(crate) bridge: Option<BridgeCost>,
    pub(crate) peers: Vec<Contender>,
    pub(crate) append: Option<AppendCost>,
    pub(crate) tenants: Option<Checked<Vec<TenantRun>>>,
    pub(crate) console: Option<Checked<ConsoleCost>>,
    pub(crate) replica_wal_peers: Vec<Contender>,
    pub(crate) replica_wal_append: Option<AppendCost>,
    pub(crate) backlog: Option<Checked<BacklogDrain>>,
}

impl Rates {
    pub(crate) fn modes(&self) -> [(&'static str, &Checked<Drained>); 3] {
        [("polling", &self.drain), ("CDC", &self.cdc), ("exactly-once", &self.exactly_once)]
    }
}

impl Results {
    /// Returns the median figures of the polling mode's rounds.
    fn polling(&self) -> Option<Summary> {
        Summary::of_drain(&self.rates.as_ref()?.drain)
    }

    fn consumed(&self) -> Option<&Consumed> {
        self.consumer.as_ref()?.figures.as_ref()
    }

    fn checks(&self) -> Vec<(&'static str, &Check)> {
        let mut checks = Vec::new();
        let modes = self.rates.iter().flat_map(Rates::modes);
        checks.extend(modes.map(|(name, drained)| (name, &drained.check)));
        checks.extend(self.traced.iter().map(|traced| (traced.name(), &traced.drained.check)));
        let latency = ["latency with NOTIFY", "latency without NOTIFY"].into_iter().zip(&self.latency);
        checks.extend(latency.map(|(name, latency)| (name, &latency.check)));
        checks.extend(self.consumer.iter().map(|consumer| ("consumer", &consumer.check)));
        checks.extend(self.replicas.iter().map(|replicas| ("replicas", &replicas.check)));
        checks.extend(self.shop.iter().map(|shop| ("shop", &shop.check)));
        let peers = self.peers.iter().chain(&self.replica_wal_peers);
        checks.extend(peers.map(|peer| (peer.name, &peer.drained.check)));
        checks.extend(self.tenants.iter().map(|tenants| ("tenants", &tenants.check)));
        checks.extend(self.console.iter().map(|console| ("console", &console.check)));
        checks.extend(self.backlog.iter().map(|backlog| ("backlog", &backlog.check)));
        checks
    }

    /// Whether every benchmark passed its correctness check.
    pub(crate) fn all_passed(&self) -> bool {
        self.checks().iter().all(|(_, check)| check.passed())
    }
}

/// Returns all results and their medians as JSON.
pub(crate) fn json(figures: &Results) -> anyhow::Result<String> {
    let rates = figures.rates.as_ref();
    let traced = figures.traced.iter().map(|traced| (traced.name(), Summary::of_drain(&traced.drained)));
    let medians = json!({
        "drain": figures.polling(),
        "cdc": rates.and_then(|rates| Summary::of_drain(&rates.cdc)),
        "exactly_once": rates.and_then(|rates| Summary::of_drain(&rates.exactly_once)),
        "fetch_and_mark": rates.map(|rates| Summary::of(&rates.fetch_and_mark)),
        "produce": rates.map(|rates| Summary::of(&rates.produce)),
        "traced": traced.collect::<BTreeMap<_, _>>(),
        "consumer": figures.consumed().map(|consumed| Summary::of(&consumed.rounds)),
    });
    Ok(serde_json::to_string_pretty(&json!({"medians": medians, "measured": figures}))?)
}

pub(crate) fn show(figures: &Results) {
    figures.setting.lines().iter().for_each(line);
    line("\ncorrectness");
    line(correctness(figures));
    let good = figures.all_passed();
    let text = if good { "all correct" } else { "NOT CORRECT: results of the failed parts are omitted" };
    line(verdict(text, good));
    if figures.rates.is_some() || figures.consumed().is_some() {
        line(
            "\nthroughput: median of undisturbed rounds; * = other processes used over 0.3 cores in a round",
        );
        line("client: the service or brew itself; s/M: seconds per million events; FPI: full-page images");
        line(rates(figures));
    }
    if !figures.traced.is_empty() {
        line(
            "\ntracing: throughput with and without tracing, in alternating rounds; brew collects the spans",
        );
        line(traced(figures));
    }
    if !figures.latency.is_empty() {
        line("\nlatency in ms, open loop");
        line(latencies(figures));
    }
    if let Some(cost) = &figures.place_order {
        line("\ncost of the outbox row: the SQL statements of PlaceOrder with and without it");
        line(place_order(cost));
    }
    if let Some(ScaleOut { one_replica, four_replicas }) =
        figures.replicas.as_ref().and_then(|run| run.figures.as_ref())
    {
        line("\nreplicas, each with its link from Postgres capped at 0.5 MB/s");
        let ratio = four_replicas / one_replica;
        line(format_args!(
            "one: {one_replica:.0} events/s; four: {four_replicas:.0} events/s; ratio: {ratio:.2}"
        ));
    }
    if let Some(runs) = figures.shop.as_ref().and_then(|shop| shop.figures.as_ref()) {
        line("\nthe whole shop");
        runs.show();
    }
    if let Some(InboxRates { stored, rust, sql, sql_ordered, after_checkpoint }) = &figures.inbox {
        line(format_args!("\ninbox, with {stored} ids stored by each implementation\nRust: {rust:.0} ids/s"));
        for (ids, rate) in [("random", sql), ("time-ordered", sql_ordered)] {
            line(format_args!("inbox_accept_batch, {ids} UUIDs: {rate:.0} ids/s; ratio: {:.2}", rate / rust));
        }
        for Growth { stored, random, ordered } in after_checkpoint {
            for (ids, IdCost { per_second, wal_bytes }) in [("random", random), ("time-ordered", ordered)] {
                line(format_args!(
                    "after a checkpoint, {stored} stored, {ids}: {per_second:.0} ids/s, {wal_bytes:.0} WAL bytes each"
                ));
            }
        }
    }
    if let Some(BridgeCost { rounds, backlog_rows, backlog_seconds, longest_write_ms }) = &figures.bridge {
        line("\nbridge: the writers' transactions per second, and their share of the unbridged rate");
        line(writer_rates(rounds));
        line(format_args!(
            "bridging {backlog_rows} pending rows took {backlog_seconds:.0} s; longest write: {longest_write_ms:.0} ms"
        ));
    }
    show_comparisons("", &figures.peers, figures.append.as_ref());
    show_comparisons(", wal_level=replica", &figures.replica_wal_peers, figures.replica_wal_append.as_ref());
    if let Some(runs) = figures.tenants.as_ref().and_then(|tenants| tenants.figures.as_ref()) {
        line("\noutboxes in one database; an active outbox receives 100 events/s; CPU in % of a core");
        line(tenants(runs));
    }
    if let Some(cost) = figures.console.as_ref().and_then(|console| console.figures.as_ref()) {
        show_console(cost);
    }
    if let Some(drain) = figures.backlog.as_ref().and_then(|backlog| backlog.figures.as_ref()) {
        let others = drain.span.other_cores.map_or("unknown".to_owned(), |cores| format!("{cores:.2}"));
        line(format_args!("\nbacklog; cores used by other processes: {others}"));
        line(backlog(figures, drain));
    }
}

/// A table whose columns after the first are aligned to the right.
fn number_table(header: impl Into<Row>) -> Table {
    let mut table = table();
    table.set_header(header);
    align_numbers(&mut table);
    table
}

/// Formats `value`, or a dash if it is unknown.
fn number(value: Option<f64>, decimals: usize) -> String {
    value.map_or(NONE.to_owned(), |value| format!("{value:.decimals$}"))
}

/// Formats `rate` as a percentage of `baseline`.
fn share(rate: f64, baseline: Option<f64>) -> String {
    baseline.map_or(NONE.to_owned(), |baseline| format!("{:.0} %", rate / baseline * 100.0))
}

fn show_console(cost: &ConsoleCost) {
    let ConsoleCost { rows, drain_seconds, console_cores, session_cores, resident_mb, page_ms } = cost;
    let percent = |cores: &f64| format!("{:.1} %", cores * 100.0);
    let sessions = session_cores.as_ref().map_or(NOT_MEASURED.to_owned(), percent);
    line(format_args!("\nconsole with three live pages, while {rows} rows drain in {drain_seconds:.0} s"));
    line(format_args!(
        "{} of a core; its Postgres sessions: {sessions}; peak {resident_mb:.0} MB",
        percent(console_cores)
    ));
    let mut table = number_table(["page", "slowest ms"]);
    table.add_rows(page_ms.iter().map(|(path, ms)| [path.clone(), format!("{ms:.0}")]));
    line(table);
}

fn show_comparisons(setting: &str, contenders: &[Contender], append: Option<&AppendCost>) {
    if !contenders.is_empty() {
        line(format_args!("\nBrew beside other relays{setting}; latency at 1000 events/s"));
        line(peers(contenders));
    }
    if let Some(AppendCost { plain_per_second, insert_share, append_share }) = append {
        line(format_args!("\nwriters{setting}\nplain outbox: {plain_per_second:.0} transactions/s"));
        let (insert, append) = (insert_share * 100.0, append_share * 100.0);
        line(format_args!("INSERT into Brew's table: {insert:.0} %; outbox_append: {append:.0} %"));
    }
}

fn peers(contenders: &[Contender]) -> Table {
    let mut table = number_table(
        RATE_COLUMNS
            .map(|name| name.replace("fetch\nand mark", "Brew"))
            .into_iter()
            .chain(["p50 ms", "p99 ms", "relay\ncores"].map(String::from)),
    );
    let brew = contenders.first().and_then(|first| Summary::of_drain(&first.drained));
    for Contender { name, drained, latency } in contenders {
        let (Some(summary), Some(latency)) = (Summary::of_drain(drained), latency) else { continue };
        let (times, span) = (&latency.commit_to_readable, &latency.span);
        let mut cells = row(name, &summary, brew.as_ref(), Some(latency.resident_mb));
        cells.extend(
            [times.p50_ms, times.p99_ms, span.client_cpu_s / span.seconds].map(|value| format!("{value:.2}")),
        );
        table.add_row(cells);
    }
    table
}

fn tenants(runs: &[TenantRun]) -> Table {
    let mut table = number_table([
        "outboxes",
        "active",
        "publisher\nCPU",
        "Postgres\nCPU",
        "connections",
        "peak MB",
        "p50 ms",
        "p99 ms",
    ]);
    for run in runs {
        let times = run.commit_to_readable.as_ref();
        table.add_row([
            run.outboxes.to_string(),
            run.active.to_string(),
            format!("{:.1}", run.publisher_cores * 100.0),
            number(run.postgres_cores.map(|cores| cores * 100.0), 1),
            run.connections.to_string(),
            format!("{:.0}", run.resident_mb),
            number(times.map(|times| times.p50_ms), 1),
            number(times.map(|times| times.p99_ms), 1),
        ]);
    }
    table
}

fn writer_rates(rounds: &[WriterRates]) -> Table {
    let mut table = table();
    table.set_header(["unbridged", "bridge", "bridge and publisher", "Debezium", "connector mode"]);
    for &WriterRates { unbridged, bridged, bridged_and_published, debezium, connector_mode } in rounds {
        let cell = |rate: f64| format!("{rate:.0} ({:.0} %)", rate / unbridged * 100.0);
        table.add_row([unbridged, bridged, bridged_and_published, debezium, connector_mode].map(cell));
    }
    table
}

fn correctness(figures: &Results) -> Table {
    let mut table = number_table(["", "events", "lost", "duplicates", "out of order", "other errors"]);
    for (name, check) in figures.checks() {
        table.add_row([
            name.to_owned(),
            check.events.to_string(),
            check.lost.to_string(),
            check.duplicates.to_string(),
            check.out_of_order.to_string(),
            check.other.join("\n"),
        ]);
    }
    table
}

fn rates(figures: &Results) -> Table {
    let mut table = number_table(RATE_COLUMNS);
    if let Some(rates) = &figures.rates {
        let baseline = Summary::of(&rates.fetch_and_mark);
        for (name, drained) in rates.modes() {
            let (Some(summary), Some(drained)) = (Summary::of_drain(drained), &drained.figures) else {
                continue;
            };
            let name = format!("outbox-publisher, {name}");
            table.add_row(row(&name, &summary, Some(&baseline), Some(drained.resident_mb)));
        }
        table.add_row(row("fetch and mark, no Kafka", &baseline, Some(&baseline), None));
        let produce = Summary::of(&rates.produce);
        table.add_row(row("produce, no Postgres", &produce, Some(&baseline), None));
    }
    if let Some(consumed) = figures.consumed() {
        let summary = Summary::of(&consumed.rounds);
        table.add_row(row("inventory-service", &summary, None, Some(consumed.resident_mb)));
    }
    table
}

fn traced(figures: &Results) -> Table {
    let mut table = number_table([
        "",
        "events/s",
        "vs untraced",
        "client\nCPU s/M",
        "% of spans\nreceived",
        "peak\nMB",
        "other\ncores",
    ]);
    let of = |traced: &Traced| Summary::of_drain(&traced.drained);
    let untraced = figures.traced.iter().find(|traced| traced.percent.is_none()).and_then(of);
    for traced in &figures.traced {
        let (Some(summary), Some(drained)) = (of(traced), &traced.drained.figures) else { continue };
        let due = traced.percent.map(|percent| traced.drained.check.events * percent / 100);
        table.add_row([
            traced.name().to_owned(),
            format!("{:.0}{}", summary.per_second, if summary.disturbed { "*" } else { "" }),
            share(summary.per_second, untraced.as_ref().map(|untraced| untraced.per_second)),
            format!("{:.1}", summary.client_cpu_s),
            number(due.map(|due| traced.collected as f64 / due as f64 * 100.0), 0),
            format!("{:.0}", drained.resident_mb),
            number(summary.other_cores, 2),
        ]);
    }
    table
}

fn row(name: &str, summary: &Summary, baseline: Option<&Summary>, resident_mb: Option<f64>) -> Vec<String> {
    let server = |cpu_s: Option<f64>| cpu_s.map_or(NOT_MEASURED.to_owned(), |cpu_s| format!("{cpu_s:.1}"));
    let all = summary
        .postgres_cpu_s
        .zip(summary.kafka_cpu_s)
        .map(|(postgres, kafka)| summary.client_cpu_s + postgres + kafka);
    vec![
        name.to_owned(),
        format!("{:.0}{}", summary.per_second, if summary.disturbed { "*" } else { "" }),
        share(summary.per_second, baseline.map(|baseline| baseline.per_second)),
        format!("{:.1}", summary.client_cpu_s),
        server(summary.postgres_cpu_s),
        server(summary.kafka_cpu_s),
        number(all, 1),
        format!("{:.0}", summary.wal_bytes),
        number(summary.wal_bytes_without_images, 0),
        number(resident_mb, 0),
        number(summary.other_cores, 2),
    ]
}

/// The median figures of a benchmark's rounds. A round is disturbed if unrelated processes competed with it for the
/// CPU. Disturbed rounds are left out, unless every round was disturbed. CPU time is in seconds per million events, and
/// WAL is in bytes per event.
#[derive(Serialize)]
struct Summary {
    per_second: f64,
    client_cpu_s: f64,
    postgres_cpu_s: Option<f64>,
    kafka_cpu_s: Option<f64>,
    wal_bytes: f64,
    wal_bytes_without_images: Option<f64>,
    other_cores: Option<f64>,
    /// Whether unrelated processes competed with the benchmark for the CPU in at least one round.
    disturbed: bool,
}

impl Summary {
    /// Summarizes the rounds of a drain. Returns `None` if the drain failed its correctness check.
    fn of_drain(drained: &Checked<Drained>) -> Option<Self> {
        let rounds: Vec<Measurement> =
            drained.figures.as_ref()?.rounds.iter().map(|round| round.span.clone()).collect();
        Some(Self::of(&rounds))
    }

    fn of(rounds: &[Measurement]) -> Self {
        let quiet: Vec<&Measurement> = rounds.iter().filter(|span| span.quiet()).collect();
        let disturbed = quiet.len() < rounds.len();
        let chosen = if quiet.is_empty() { rounds.iter().collect() } else { quiet };
        let all = |value: &dyn Fn(&Measurement) -> Option<f64>| {
            median(chosen.iter().filter_map(|span| value(span)).collect())
        };
        let per_event = |bytes: i64, span: &Measurement| bytes as f64 / span.events as f64;
        Self {
            per_second: all(&|span| Some(span.rate())).unwrap_or_default(),
            client_cpu_s: all(&|span| Some(span.per_million(span.client_cpu_s))).unwrap_or_default(),
            postgres_cpu_s: all(&|span| Some(span.per_million(span.postgres_cpu_s?))),
            kafka_cpu_s: all(&|span| Some(span.per_million(span.kafka_cpu_s?))),
            wal_bytes: all(&|span| Some(per_event(span.wal_bytes, span))).unwrap_or_default(),
            wal_bytes_without_images: all(&|span| {
                Some(per_event(span.wal_bytes - span.wal_image_bytes?, span))
            }),
            other_cores: all(&|span| span.other_cores),
            disturbed,
        }
    }
}

fn latencies(figures: &Results) -> Table {
    let mut table =
        number_table(["", "p50", "p95", "p99", "max", "relay\ncores", "peak\nMB", "other\ncores"]);
    for latency in figures.latency.iter().filter_map(|latency| latency.figures.as_ref()) {
        let with = if latency.notify { "with" } else { "without" };
        let name = |what: &str| format!("{}/s {with} NOTIFY: {what}", latency.per_second);
        let span = &latency.span;
        let more = [
            format!("{:.2}", span.client_cpu_s / span.seconds),
            format!("{:.0}", latency.resident_mb),
            number(span.other_cores, 2),
        ];
        table.add_row(times(name("commit to readable"), &latency.commit_to_readable, more));
        let none = || [(); 3].map(|()| String::new());
        table.add_row(times(name("schedule to readable"), &latency.scheduled_to_readable, none()));
        table.add_row(times(name("writer delay"), &latency.writer_late, none()));
    }
    table
}

fn times<const N: usize>(name: String, times: &Quantiles, more: [String; N]) -> Vec<String> {
    let of = [times.p50_ms, times.p95_ms, times.p99_ms, times.max_ms];
    [name].into_iter().chain(of.map(|ms| format!("{ms:.2}"))).chain(more).collect()
}

fn place_order(cost: &Cost) -> Table {
    let mut table = number_table(["", "p50 ms", "p95 ms", "p99 ms", "max ms", "WAL\nB/order", "cost at p50"]);
    let mut add = |name: &str, variant: &Variant, percent: String| {
        let wal = format!("{:.0}", variant.wal_bytes);
        table.add_row(times(name.to_owned(), &variant.times, [wal, percent]));
    };
    add(&format!("without, {} orders", cost.orders), &cost.without, String::new());
    add("with", &cost.with, format!("{:+.1} %", cost.percent()));
    table
}

fn backlog(figures: &Results, drain: &BacklogDrain) -> Table {
    let mut table = number_table(["", "events/s", "vs small backlog"]);
    let small_backlog_rate = figures.polling().map(|summary| summary.per_second);
    let mut add = |name: String, rate: f64| {
        table.add_row([name, format!("{rate:.0}"), share(rate, small_backlog_rate)]);
    };
    small_backlog_rate.into_iter().for_each(|rate| add("small backlog".to_owned(), rate));
    let held = if drain.held_snapshot { ", snapshot held" } else { "" };
    add(format!("{} events{held}", drain.span.events), drain.span.rate());
    for (tenth, rate) in (1..).zip(&drain.tenths) {
        add(format!("  part {tenth} of 10"), *rate);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(seconds: f64, other_cores: f64) -> Measurement {
        Measurement {
            events: 1000,
            seconds,
            client_cpu_s: 0.1,
            postgres_cpu_s: None,
            kafka_cpu_s: None,
            other_cores: Some(other_cores),
            wal_bytes: 600_000,
            wal_image_bytes: Some(100_000),
        }
    }

    /// If every round had competing load, the summary uses all rounds.
    #[test]
    fn benchmark_summary_omits_rounds_with_competing_cpu_load() {
        let summary = Summary::of(&[span(1.0, 0.0), span(10.0, 1.5), span(2.0, 0.1)]);
        assert_eq!((summary.per_second, summary.disturbed), (1000.0, true));
        assert_eq!((summary.client_cpu_s, summary.postgres_cpu_s), (100.0, None));
        assert_eq!((summary.wal_bytes, summary.wal_bytes_without_images), (600.0, Some(500.0)));
        let summary = Summary::of(&[span(1.0, 1.0), span(10.0, 1.5), span(2.0, 1.1)]);
        assert_eq!(summary.per_second, 500.0);
    }
}

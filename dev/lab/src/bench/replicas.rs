//! Measures whether more publisher replicas drain a backlog faster. One machine cannot give each replica its own cores.
//! Instead, each replica reads from Postgres through its own bandwidth-limited proxy, which simulates a slow link.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use database::Decider;
use messaging::reader::Ends;
use reqwest::Url;
use serde::Serialize;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Mutex,
    task::JoinSet,
    time::Instant,
};

use super::{
    args::Args,
    correctness::Checked,
    drain::{Until, check_topic, vacuum_and_checkpoint, wait_until_marked, watch_drain},
    environment::{Environment, Part, TIMEOUT},
    seed::fill,
    services::{URL_SETTING, create_outbox, start_publisher},
};

const LINK_BYTES_PER_SECOND: f64 = 500_000.0;
/// The maximum delay that a proxy may make up for by briefly exceeding its bandwidth limit. Such delays occur because
/// the timer's resolution makes the proxy sleep longer than requested. If it could not catch up, the proxy would stay
/// below [`LINK_BYTES_PER_SECOND`].
const BURST: Duration = Duration::from_millis(10);
/// How long to wait before a drain, so that each replica has registered itself in Postgres and has seen the others.
const SETTLE: Duration = Duration::from_millis(1500);

/// Drain rates in events per second.
#[derive(Serialize)]
pub(crate) struct ScaleOut {
    pub(crate) one_replica: f64,
    pub(crate) four_replicas: f64,
}

pub(crate) async fn measure(env: &Environment, args: &Args) -> anyhow::Result<Checked<ScaleOut>> {
    let mut client = create_outbox(env, Part::Replicas).await?;
    let topic = env.create_topic(Part::Replicas).await?;
    let ends = Ends::of(&env.kafka()?, &topic, TIMEOUT).await?;
    let events = args.events * 3 / 10;
    let decider = Decider { who: "brew bench", why: "build a backlog" };
    let (mut links, mut publishers, mut rates) = (JoinSet::new(), Vec::new(), [0.0; 2]);
    for (replicas, rate) in [1, 4].into_iter().zip(&mut rates) {
        outbox::admin::pause(&mut client, true, decider).await?;
        while publishers.len() < replicas {
            let url = capped_link(&env.url(Part::Replicas)?, &mut links).await?;
            publishers.push(start_publisher(env, Part::Replicas, &[(URL_SETTING, url)])?);
        }
        fill(env, Part::Replicas, &topic, events, 10).await?;
        vacuum_and_checkpoint(&client).await?;
        tokio::time::sleep(SETTLE).await;

        let until = Until::Records(u64::try_from(ends.sum().await?)? + events);
        let start = until.read_start(&ends).await?;
        outbox::admin::pause(&mut client, false, decider).await?;
        let samples = watch_drain(&ends, until, start, &mut publishers[0]).await?;
        *rate = events as f64 / samples.last().context("nothing was published")?.seconds;
        wait_until_marked(&client, TIMEOUT).await?;
    }
    for publisher in publishers {
        publisher.stop().await?;
    }
    let [one_replica, four_replicas] = rates;
    let check = check_topic(env, &topic, 2 * events, &client).await?;
    Ok(Checked::new(check, ScaleOut { one_replica, four_replicas }))
}

/// Starts a TCP proxy to the Postgres server at `url`, and returns a URL that connects through the proxy. All of the
/// proxy's connections together receive at most [`LINK_BYTES_PER_SECOND`] from Postgres.
async fn capped_link(url: &str, links: &mut JoinSet<()>) -> anyhow::Result<String> {
    let mut url = Url::parse(url).context("the database URL")?;
    let server =
        format!("{}:{}", url.host_str().context("the database URL has no host")?, url.port().unwrap_or(5432));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    url.set_host(Some("127.0.0.1"))?;
    url.set_port(Some(listener.local_addr()?.port())).ok().context("the database URL takes no port")?;
    links.spawn(async move {
        let (free_at, mut connections) = (Arc::new(Mutex::new(Instant::now())), JoinSet::new());
        while let Ok((client, _)) = listener.accept().await {
            connections.spawn(forward(client, server.clone(), Arc::clone(&free_at)));
        }
    });
    Ok(url.into())
}

/// Forwards one connection to `server`, and delays the replies to enforce the bandwidth limit. `free_at` is the time at
/// which the simulated link will have delivered all queued replies. The proxy's connections share this value.
async fn forward(mut client: TcpStream, server: String, free_at: Arc<Mutex<Instant>>) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
    let capped = async {
        let mut buffer = [0; 4096];
        while let bytes @ 1.. = replies.read(&mut buffer).await? {
            let arrives = {
                let mut free_at = free_at.lock().await;
                *free_at = (Instant::now() - BURST).max(*free_at)
                    + Duration::from_secs_f64(bytes as f64 / LINK_BYTES_PER_SECOND);
                *free_at
            };
            tokio::time::sleep_until(arrives).await;
            to_client.write_all(&buffer[..bytes]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = capped => ended,
        ended = tokio::io::copy(&mut requests, &mut to_server) => ended.map(drop),
    }
}

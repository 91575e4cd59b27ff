//! `brewctl console`, which serves the web console and the HTTP API.

use std::{convert::Infallible, net::SocketAddr, process::ExitCode, sync::Arc, time::Duration};

use anyhow::Context;
use brew_console::{Access, Options};
use operations::{Databases, shop::login::Login};
use telemetry::output::note;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::outbox::selector::PipelineSelector;

const DISCOVERY_INTERVAL: Duration = Duration::from_secs(15);
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
#[command(
    after_help = "The BREW__AUTH__ and BREW__TLS__ variables turn on JWT and TLS (docs/operations/security.md)."
)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: PipelineSelector,
    /// The address to listen on.
    #[arg(long, env = "BREW_CONSOLE_LISTEN", default_value = "127.0.0.1:8088")]
    listen: SocketAddr,
    /// Allow running without a token, and enable the crash lab page, which creates its own database and topic.
    #[arg(long)]
    development: bool,
    /// A shared operator token of at least 16 characters. Prefer the environment variable, because other users can see
    /// a command line.
    #[arg(long, env = "BREW_CONSOLE_TOKEN", hide_env_values = true)]
    console_token: Option<String>,
    /// Refuse every request that would change something.
    #[arg(long)]
    read_only: bool,
    /// A host name or address, without a port, by which browsers reach the console. Loopback is always allowed.
    #[arg(long, env = "BREW_CONSOLE_HOSTS", value_delimiter = ',', value_name = "HOST")]
    allowed_host: Vec<String>,
    /// The URL of a consumer's admin port, whose metrics give the number of skipped duplicates. Can be repeated.
    #[arg(long, env = "BREW_CONSOLE_METRICS", value_delimiter = ',', value_name = "URL")]
    metrics: Vec<url::Url>,
    /// URL of order-service.
    #[arg(long, env = "BREW_ORDER_SERVICE", default_value = "http://127.0.0.1:50051")]
    order_service: String,
    #[command(flatten)]
    login: Login,
    /// The address of the Jaeger UI for a browser. The default is JAEGER_URL. Without either, pages have no links to
    /// traces.
    #[arg(long, env = "JAEGER_LINK")]
    jaeger_link: Option<String>,
    /// Check that a console is already running at --listen, then exit. Works only if that console does not use TLS.
    #[arg(long)]
    healthcheck: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if args.healthcheck {
        runtime::healthcheck(args.listen).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let telemetry = telemetry::init("brew-console")?;
    let auth::Options { auth, tls } = auth::Options::from_variables(settings::environment()?)?;
    let guard = auth::Guard::new(&auth, &tls).await?;
    let scheme = if guard.tls().is_some() { "https" } else { "http" };
    let access = Access {
        guard,
        shared_token: args.console_token.map(|token| token.trim().into()),
        development: args.development,
        read_only: args.read_only,
        allowed_hosts: args.allowed_host,
    };
    access.validate()?;
    if !args.listen.ip().is_loopback() && (access.development || scheme == "http") {
        note("warning: this address is not loopback, and the console is in development mode or has no TLS");
    }
    let databases = args.selector.monitored().await?;
    let jaeger = args.jaeger_link.or_else(|| std::env::var("JAEGER_URL").ok());
    let is_shop = databases.is_shop();
    let kafka = args.selector.target().kafka_for(&databases)?;
    let databases = watch::Sender::new(Arc::new(databases));
    let options = Options {
        access,
        kafka,
        databases: databases.subscribe(),
        advisor: args.selector.advisor().await,
        order_service: args.login.server(&args.order_service)?,
        jaeger: jaeger.as_deref().unwrap_or_default().trim_end_matches('/').to_owned(),
        metrics: args.metrics,
    };
    let listener = tokio::net::TcpListener::bind(args.listen)
        .await
        .with_context(|| format!("cannot listen on {} (--listen)", args.listen))?;
    note(format_args!("the console is at {scheme}://{}", listener.local_addr()?));
    let shutdown = runtime::shutdown_within(true, SHUTDOWN_GRACE)?;
    let memory = runtime::return_freed_memory(shutdown.clone());
    tokio::select! {
        served = brew_console::serve(options, listener, shutdown) => served?,
        never = follow_tenants(&args.selector, &databases), if !is_shop => match never {},
        Err(error) = memory => return Err(error.into()),
    }
    tokio::task::spawn_blocking(|| telemetry.finish()).await?;
    Ok(ExitCode::SUCCESS)
}

/// After an error, the known databases stay, and the console reports them as unreachable.
async fn follow_tenants(
    selector: &PipelineSelector,
    databases: &watch::Sender<Arc<Databases>>,
) -> Infallible {
    loop {
        sleep(DISCOVERY_INTERVAL).await;
        if let Ok(Ok(found @ Databases::Own(_))) = timeout(DISCOVERY_INTERVAL, selector.all()).await {
            databases.send_replace(Arc::new(found));
        }
    }
}

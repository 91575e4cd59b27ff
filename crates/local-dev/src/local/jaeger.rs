//! Finds an external Jaeger, or starts one in Docker.

use anyhow::{Context, bail};
use telemetry::output::note;

use super::{
    compose,
    state::{Jaeger, JaegerKind, OTLP},
};
use crate::profile::Profile;

/// Uses the Jaeger at `JAEGER_URL` and `OTEL_EXPORTER_OTLP_ENDPOINT`, or else starts one in Docker.
pub(crate) async fn start(profile: &Profile, docker: &Result<(), String>) -> anyhow::Result<Jaeger> {
    match (std::env::var("JAEGER_URL"), std::env::var(OTLP)) {
        (Ok(url), Ok(otlp)) => {
            reqwest::get(&url).await.context("cannot connect to Jaeger at JAEGER_URL")?;
            let what = format!("given by JAEGER_URL and {OTLP}");
            return Ok(Jaeger { url, otlp, what, how: JaegerKind::Given });
        }
        (Ok(_), Err(_)) => bail!("JAEGER_URL is set; also set {OTLP} to Jaeger's OTLP endpoint"),
        (Err(_), Ok(_)) => bail!("{OTLP} is set; also set JAEGER_URL to the URL of the Jaeger UI"),
        (Err(_), Err(_)) => {}
    }
    if let Err(why) = docker {
        bail!("cannot start Jaeger: {why}; set JAEGER_URL and {OTLP} to use an existing one");
    }
    note("jaeger: docker compose up ...");
    let ports = [("16686", "BREW_JAEGER_PORT"), ("4317", "BREW_OTLP_PORT")];
    let [ui, otlp] = compose::up(profile, "jaeger", ports, None, None).await?;
    Ok(Jaeger {
        url: format!("http://127.0.0.1:{ui}"),
        otlp: format!("http://127.0.0.1:{otlp}"),
        what: "Jaeger in Docker".to_owned(),
        how: JaegerKind::Compose,
    })
}

pub(crate) async fn stop(profile: &Profile, jaeger: &Jaeger) -> anyhow::Result<()> {
    match jaeger.how {
        JaegerKind::Given => Ok(()),
        JaegerKind::Compose => compose::stop(profile, "jaeger").await,
    }
}

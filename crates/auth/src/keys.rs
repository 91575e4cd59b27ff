//! Caches the token issuer's public keys. A background task reloads them, so a key rotation needs no restart, and a
//! request with a known key never waits for the issuer.

use std::{collections::HashMap, path::PathBuf, sync::Arc, time::Duration};

use jsonwebtoken::{
    DecodingKey,
    jwk::{JwkSet, PublicKeyUse},
};
use reqwest::Url;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use crate::Denied;

/// The keys are reloaded when they are this old. If the issuer removes a key, tokens signed with it are still accepted
/// until the next successful reload.
const MAX_AGE: Duration = Duration::from_secs(60);
/// A token that is signed with an unknown key triggers a reload of the keys, but only if the last reload was at least
/// this long ago. A failed reload is repeated after this time too.
const MIN_AGE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("a URL must use https, unless its host is 127.0.0.1 or localhost")]
    Url,
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Http(#[from] reqwest::Error),
    #[error("expected a JSON Web Key Set of at most 1 MiB")]
    Format,
}

enum Source {
    File(PathBuf),
    Url(reqwest::Client, Url),
}

/// The latest keys that could be loaded, and the result of the latest attempt.
struct Loaded {
    by_id: HashMap<String, DecodingKey>,
    attempted_at: Instant,
    has_failed: bool,
}

pub(crate) struct Keys {
    loaded: watch::Receiver<Loaded>,
    reload_wanted: Arc<Notify>,
}

impl Keys {
    /// Loads the keys from `location`, which is a file path or a URL. A file that cannot be loaded is an error. A
    /// failed download is only logged, so that the service can start while the issuer is down.
    pub(crate) async fn new(location: &str) -> Result<Self, LoadError> {
        let (source, reload_wanted) = (Source::new(location)?, Arc::new(Notify::new()));
        let empty = Loaded { by_id: HashMap::new(), attempted_at: Instant::now(), has_failed: true };
        let (sender, loaded) = watch::channel(empty);
        let first = reload(&source, &sender).await;
        if matches!(source, Source::File(_)) {
            first?;
        }
        tokio::spawn(keep_reloading(source, sender, Arc::clone(&reload_wanted)));
        Ok(Self { loaded, reload_wanted })
    }

    pub(crate) fn has_any(&self) -> bool {
        !self.loaded.borrow().by_id.is_empty()
    }

    pub(crate) async fn find(&self, id: &str) -> Result<DecodingKey, Denied> {
        let mut loaded = self.loaded.clone();
        let needs_reload = {
            let latest = loaded.borrow_and_update();
            !latest.by_id.contains_key(id) && latest.attempted_at.elapsed() >= MIN_AGE
        };
        if needs_reload {
            self.reload_wanted.notify_one();
            loaded.changed().await.map_err(|_| Denied::KeysUnavailable)?;
        }
        let latest = loaded.borrow();
        latest.by_id.get(id).cloned().ok_or(match latest.has_failed {
            true => Denied::KeysUnavailable,
            false => Denied::BadToken("is signed with an unknown key"),
        })
    }
}

/// Reloads the keys until the [`Keys`] are dropped.
async fn keep_reloading(source: Source, loaded: watch::Sender<Loaded>, wanted: Arc<Notify>) {
    while !loaded.is_closed() {
        sleep(MIN_AGE).await;
        if !loaded.borrow().has_failed {
            let _wanted_or_due = timeout(MAX_AGE - MIN_AGE, wanted.notified()).await;
        }
        let _logged = reload(&source, &loaded).await;
    }
}

/// Loads the keys and records the attempt. If loading fails, the previous keys stay in use.
async fn reload(source: &Source, loaded: &watch::Sender<Loaded>) -> Result<(), LoadError> {
    let mut result = source.load().await;
    credentials::report_failing("auth.jwks", result.is_err());
    loaded.send_modify(|loaded| {
        (loaded.attempted_at, loaded.has_failed) = (Instant::now(), result.is_err());
        if let Ok(keys) = &mut result {
            loaded.by_id = std::mem::take(keys);
        }
    });
    result.map(drop).inspect_err(|error| tracing::warn!(?error, "failed to load `auth.jwks`"))
}

impl Source {
    fn new(location: &str) -> Result<Self, LoadError> {
        if !location.contains("://") {
            return Ok(Self::File(location.into()));
        }
        let url = Url::parse(location).map_err(|_| LoadError::Url)?;
        let is_local = url.scheme() == "http" && matches!(url.host_str(), Some("127.0.0.1" | "localhost"));
        if url.scheme() != "https" && !is_local {
            return Err(LoadError::Url);
        }
        Ok(Self::Url(
            telemetry::proxy::client_for(location).https_only(!is_local).timeout(TIMEOUT).build()?,
            url,
        ))
    }

    async fn load(&self) -> Result<HashMap<String, DecodingKey>, LoadError> {
        let json = match self {
            Self::File(path) => tokio::fs::read(path).await?,
            Self::Url(client, url) => download(client, url).await.map_err(reqwest::Error::without_url)?,
        };
        let set: JwkSet = serde_json::from_slice(&json).map_err(|_| LoadError::Format)?;
        let signing =
            set.keys.iter().filter(|key| key.common.public_key_use != Some(PublicKeyUse::Encryption));
        Ok(signing
            .filter_map(|key| Some((key.common.key_id.clone()?, DecodingKey::from_jwk(key).ok()?)))
            .collect())
    }
}

/// Downloads the key set at `url`. Stops reading once the body exceeds [`MAX_BYTES`].
async fn download(client: &reqwest::Client, url: &Url) -> reqwest::Result<Vec<u8>> {
    let (mut response, mut body) = (client.get(url.clone()).send().await?.error_for_status()?, Vec::new());
    while body.len() <= MAX_BYTES
        && let Some(chunk) = response.chunk().await?
    {
        body.extend(chunk);
    }
    Ok(body)
}

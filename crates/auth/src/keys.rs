//! Caches the token issuer's public keys. When the keys are out of date, the next request reloads them, so a key
//! rotation needs no restart.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{PoisonError, RwLock},
    time::Duration,
};

use jsonwebtoken::{
    DecodingKey,
    jwk::{JwkSet, PublicKeyUse},
};
use reqwest::Url;
use tokio::{sync::Mutex, time::Instant};

use crate::Denied;

/// The keys are reloaded when they are this old. If the issuer removes a key, tokens signed with it are still accepted
/// until the next successful reload.
const MAX_AGE: Duration = Duration::from_secs(60);
/// A token that is signed with an unknown key triggers a reload of the keys, but only if the last reload was at least
/// this long ago.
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

struct Attempt {
    at: Instant,
    succeeded: bool,
}

pub(crate) struct Keys {
    source: Source,
    by_id: RwLock<HashMap<String, DecodingKey>>,
    /// The most recent attempt to load the keys. The mutex is held during a reload, so only one runs at a time.
    last: Mutex<Attempt>,
}

impl Keys {
    /// Loads the keys from `location`, which is a file path or a URL. A file that cannot be loaded is an error. A
    /// failed download is only logged, so that the service can start while the issuer is down.
    pub(crate) async fn new(location: &str) -> Result<Self, LoadError> {
        let last = Mutex::new(Attempt { at: Instant::now(), succeeded: false });
        let keys = Self { source: Source::new(location)?, by_id: RwLock::default(), last };
        let loaded = keys.reload(&mut *keys.last.lock().await).await;
        if matches!(keys.source, Source::File(_)) {
            loaded?;
        }
        Ok(keys)
    }

    pub(crate) async fn find(&self, id: &str) -> Result<DecodingKey, Denied> {
        let cached = || self.by_id.read().unwrap_or_else(PoisonError::into_inner).get(id).cloned();
        let (mut last, max_age) = match cached() {
            None => (self.last.lock().await, MIN_AGE),
            Some(key) => match self.last.try_lock() {
                Ok(last) => (last, MAX_AGE),
                // Another request is reloading the keys. Use the cached key instead of waiting for the reload.
                Err(_) => return Ok(key),
            },
        };
        if last.at.elapsed() >= max_age {
            let _logged = self.reload(&mut last).await;
        }
        cached().ok_or(if last.succeeded {
            Denied::BadToken("is signed with an unknown key")
        } else {
            Denied::KeysUnavailable
        })
    }

    /// Loads the keys again and records the attempt in `last`. If loading fails, the previous keys stay in use.
    async fn reload(&self, last: &mut Attempt) -> Result<(), LoadError> {
        let loaded = self.source.load().await;
        *last = Attempt { at: Instant::now(), succeeded: loaded.is_ok() };
        let keys = loaded.inspect_err(|error| tracing::warn!(?error, "failed to load `auth.jwks`"))?;
        *self.by_id.write().unwrap_or_else(PoisonError::into_inner) = keys;
        Ok(())
    }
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

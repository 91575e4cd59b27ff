//! Recognises the databases of a `brewctl dev` that runs several services.

use anyhow::bail;
use database::urls::dev_urls_from_environment;
use local_dev::dev::Running;
use operations::{Database, consumers::knows_consumer};

/// If `url` is one of several databases of `brewctl dev`, returns the URLs of them all.
pub(crate) fn dev_services(url: &str) -> Option<Vec<String>> {
    // A terminal can have its variables from an earlier run, with fewer databases.
    let mut lists = [Running::find().urls, dev_urls_from_environment()].into_iter();
    lists.find(|urls| urls.iter().any(|known| known == url)).filter(|urls| urls.len() > 1)
}

/// Whether `databases` are several services of `brewctl dev`.
pub(super) fn are_dev_services(databases: &[Database]) -> bool {
    let Some(urls) = databases.first().and_then(|first| dev_services(&first.url)) else { return false };
    databases.iter().map(|database| &database.url).eq(&urls)
}

/// Returns the one of `databases` whose inbox knows `consumer`.
pub(super) async fn find_inbox(databases: &[Database], consumer: Option<&str>) -> anyhow::Result<Database> {
    let names = |all: &[Database]| Vec::from_iter(all.iter().map(|one| one.name.as_str())).join(", ");
    let Some(consumer) = consumer else {
        bail!(
            "name the consumer with --of, or its database with --source, which is one of: {}",
            names(databases)
        );
    };

    let mut found = Vec::new();
    for database in databases {
        if knows_consumer(database, consumer).await? {
            found.push(database.clone());
        }
    }

    match found.as_slice() {
        [only] => Ok(only.clone()),
        [] => bail!(
            "no database has the consumer {consumer}; check --of, or pass --source with one of: {}",
            names(databases)
        ),
        several => {
            bail!(
                "several databases have the consumer {consumer}; pass --source with one of: {}",
                names(several)
            )
        }
    }
}

//! Asks the broker what its ACLs allow this login.

use std::time::Duration;

use rdkafka::consumer::Consumer as _;

use crate::{Error, KafkaOptions, login::Login, native, plain_client};

/// The rights whose absence a trial would not show. A broker that does not report them counts as granting them.
#[derive(Debug, Clone, Copy)]
pub struct Rights {
    /// Without Describe on the cluster, the list of groups silently omits those that the login may not describe.
    pub may_describe_cluster: bool,
    /// Reading an empty topic sends no request that an ACL could deny.
    pub may_read_topic: bool,
}

/// Returns this login's rights on the cluster and on `topic`, which must exist.
pub async fn rights(options: &KafkaOptions, topic: &str, timeout: Duration) -> Result<Rights, Error> {
    Login::loaded(options).await?;
    let options = options.clone();
    let topic = topic.to_owned();

    let request = move || {
        let (plain, _) = plain_client::create(&options, &options.client("brew-admin"))?;
        let client = plain.client();
        let failed = "failed to fetch the login's rights";
        Ok(Rights {
            may_describe_cluster: native::may_describe_cluster(client, timeout)
                .map_err(Error::kafka(failed))?,
            may_read_topic: native::may_read_topic(client, &topic, timeout).map_err(Error::kafka(failed))?,
        })
    };
    tokio::task::spawn_blocking(request).await?
}

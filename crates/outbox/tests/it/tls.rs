//! Tests that SQL sessions and the replication connection follow the URL's TLS options. Each test starts its own
//! Postgres server, and is skipped if Postgres is not installed.

use std::path::Path;

use openssl::{pkey::PKey, rsa::Rsa};
use outbox::{
    cdc::{Leader, StreamStart, setup_stream},
    connection::connect_for_relay as connect,
    migrations,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use testkit::{Server, TestDatabase, session_options};
use tokio_postgres::Client;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Returns a certificate that `authority` has signed, and its private key. `host` is the server's host name, or the
/// user name for a client certificate.
fn certificate(authority: &Authority, host: &str, key: &KeyPair) -> (String, String) {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, host);
    (params.signed_by(key, authority).unwrap().pem(), key.serialize_pem())
}

/// On macOS, native-tls uses Secure Transport, which cannot import an elliptic-curve key.
fn client_keys() -> Vec<KeyPair> {
    let rsa = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap().private_key_to_pem_pkcs8().unwrap();
    let mut keys = vec![KeyPair::from_pem(std::str::from_utf8(&rsa).unwrap()).unwrap()];
    if !cfg!(target_os = "macos") {
        keys.push(KeyPair::generate().unwrap());
    }
    keys
}

/// Runs `command` on the server, in its data folder, with `text` as standard input.
async fn run_on_server(admin: &Client, text: &str, command: &str) {
    let copy = format!("copy (select unnest(string_to_array('{text}', E'\n'))) to program '{command}'");
    admin.batch_execute(&copy).await.unwrap();
}

/// Configures the server with a certificate for `localhost` that `authority` has signed.
async fn install_certificate(database: &TestDatabase, authority: &Authority) {
    let admin = database.client().await;
    let (certificate, key) = certificate(authority, "localhost", &KeyPair::generate().unwrap());
    run_on_server(&admin, &authority.pem(), "cat > root.crt").await;
    run_on_server(&admin, &certificate, "cat > server.crt").await;
    run_on_server(&admin, &key, "umask 077; cat > server.key").await;
    for setting in ["ssl_ca_file = 'root.crt'", "ssl = on"] {
        admin.batch_execute(&format!("alter system set {setting}")).await.unwrap();
    }
    admin.batch_execute("select pg_reload_conf()").await.unwrap();
    let accepts_tls = async || {
        let session = connect(&session_options(&format!("{}?sslmode=require", database.url))).await;
        session.is_ok().then_some(())
    };
    testkit::until("the server to accept TLS", accepts_tls).await;
}

async fn tls_server() -> Option<(Server, TestDatabase, Authority)> {
    let server = Server::if_any().await?;
    let database = server.database(migrations("shop")).await;
    setup_stream(&database.client().await).await.unwrap();
    let authority = authority("Coffee");
    install_certificate(&database, &authority).await;
    Some((server, database, authority))
}

/// Connects to `url`, and returns whether the SQL session and the replication connection are encrypted.
async fn is_encrypted(url: &str, admin: &Client) -> Result<[bool; 2], outbox::Error> {
    let session = connect(&session_options(url)).await?;
    let session_ssl =
        session.query_one("select ssl from pg_stat_ssl where pid = pg_backend_pid()", &[]).await?;
    let started = Leader::connect(&session_options(url)).await?.start_stream(StreamStart::SameSlot).await?;
    let streams =
        "select ssl from pg_stat_ssl join pg_stat_replication using (pid) where state = 'streaming'";
    let stream = async || admin.query_opt(streams, &[]).await.unwrap().map(|row| row.get(0));
    let stream = testkit::until("the stream to begin", stream).await;
    started.changes.close().await;
    let ended = async || admin.query_opt(streams, &[]).await.unwrap().is_none().then_some(());
    testkit::until("the stream to end", ended).await;
    Ok([session_ssl.get(0), stream])
}

fn write(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[tokio::test]
async fn sql_session_and_replication_connection_follow_the_tls_options_in_the_url() {
    let Some((_server, database, ours)) = tls_server().await else { return };
    let admin = database.client().await;
    let folder = tempfile::tempdir().unwrap();
    let root = write(folder.path(), "root.crt", &format!("{}{}", authority("Tea").pem(), ours.pem()));
    let other = write(folder.path(), "other.crt", &authority("Coffee").pem());
    let empty = write(folder.path(), "empty.crt", "");
    let by_address = &database.url;
    let by_name = &by_address.replace("127.0.0.1", "localhost");
    let refused = "outbox database error";
    // Only the replication connection fails with this error, because the replication library checks the host name even
    // under `verify-ca`. If the library stops doing so, update docs/design/cdc.md.
    let strict = "replication stream";
    for (url, query, expected) in [
        (by_address, "", Ok(true)),
        (by_address, "?sslmode=disable", Ok(false)),
        (by_address, "?sslmode=allow", Ok(true)),
        (by_address, "?application_name=x&sslmode=prefer", Ok(true)),
        (by_address, "?sslmode=require", Ok(true)),
        (by_name, &*format!("?sslmode=require&sslrootcert={root}"), Ok(true)),
        (by_address, &format!("?sslmode=require&sslrootcert={root}"), Err(strict)),
        (by_address, &format!("?sslmode=require&sslrootcert={other}"), Err(refused)),
        (by_name, &format!("?sslmode=verify-ca&sslrootcert={root}"), Ok(true)),
        (by_address, &format!("?sslmode=verify-ca&sslrootcert={root}"), Err(strict)),
        (by_address, &format!("?sslmode=verify-full&sslrootcert={root}"), Err(refused)),
        (by_address, &format!("?ssl=verify-full&sslrootcert={root}"), Err(refused)),
        (by_name, &format!("?ssl=verify-full&sslrootcert={root}"), Ok(true)),
        (by_name, &format!("?sslmode=verify-full&sslrootcert={}", root.replace('/', "%2F")), Ok(true)),
        (by_name, &format!("?sslmode=verify-full&sslrootcert={other}"), Err(refused)),
        (by_name, &format!("?sslmode=verify-full&sslrootcert={empty}"), Err("no certificate in")),
        (by_name, "?sslmode=verify-full&sslrootcert=/not/there", Err("/not/there")),
        (by_name, "?sslmode=verify-full", Err(refused)),
        (by_name, "?sslmode=verify", Err("sslmode `verify`")),
        (by_name, "?sslcert=/there", Err("sslkey")),
    ] {
        match (is_encrypted(&format!("{url}{query}"), &admin).await, expected) {
            (Ok(secure), Ok(expected)) => assert_eq!(secure, [expected; 2], "{query}"),
            (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{query}: {error}"),
            (actual, expected) => panic!("{query}: {actual:?} instead of {expected:?}"),
        }
    }
}

#[tokio::test]
async fn url_of_the_production_page_verifies_the_certificate_and_the_host_name() {
    let page = include_str!("../../../../docs/outbox/production.md");
    let address = page.lines().find_map(|line| line.strip_prefix("export DATABASE=")).unwrap();
    let (_, query) = address.trim_matches('\'').split_once('?').unwrap();

    let Some((_server, database, ours)) = tls_server().await else { return };
    let folder = tempfile::tempdir().unwrap();
    let root = write(folder.path(), "root.crt", &ours.pem());
    let other = write(folder.path(), "other.crt", &authority("Coffee").pem());
    let by_name = database.url.replace("127.0.0.1", "localhost");
    for (url, ca_file, is_trusted) in
        [(&by_name, &root, true), (&by_name, &other, false), (&database.url, &root, false)]
    {
        let url = format!("{url}?{}", query.replace("/etc/brew/postgres-ca/ca.crt", ca_file));
        assert_eq!(connect(&session_options(&url)).await.is_ok(), is_trusted, "{url}");
    }
}

/// The server's certificate changes to an untrusted one after the SQL session has connected.
#[tokio::test]
async fn replication_connection_rejects_an_untrusted_certificate() {
    let Some((_server, database, ours)) = tls_server().await else { return };
    let folder = tempfile::tempdir().unwrap();
    let root = write(folder.path(), "root.crt", &ours.pem());
    let url = database.url.replace("127.0.0.1", "localhost");
    for mode in ["verify-ca", "verify-full"] {
        install_certificate(&database, &ours).await;
        let options = session_options(&format!("{url}?sslmode={mode}&sslrootcert={root}"));
        let mut leader = Leader::connect(&options).await.unwrap();
        install_certificate(&database, &authority("Coffee")).await;
        let Err(outbox::Error::Stream(error)) = leader.start_stream(StreamStart::SameSlot).await else {
            panic!("{mode}: not refused")
        };
        assert!(error.to_string().contains("certificate"), "{error}");
    }
}

#[tokio::test]
async fn client_certificate_authenticates_the_sql_session_and_the_replication_connection() {
    let Some((_server, database, ours)) = tls_server().await else { return };
    let admin = database.client().await;
    admin.batch_execute("create role barista login superuser").await.unwrap();
    let first = "cat - pg_hba.conf > hba && mv hba pg_hba.conf";
    run_on_server(&admin, "hostssl all,replication barista all cert", first).await;
    admin.batch_execute("select pg_reload_conf()").await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let url = database.url.replace("brew:brew@", "barista@");
    connect(&session_options(&url)).await.unwrap_err();

    for (number, key) in client_keys().iter().enumerate() {
        let (certificate, key) = certificate(&ours, "barista", key);
        let certificate = write(folder.path(), &format!("{number}.crt"), &certificate);
        let key = write(folder.path(), &format!("{number}.key"), &key);
        let url = format!("{url}?sslmode=require&sslcert={certificate}&sslkey={key}");
        assert_eq!(is_encrypted(&url, &admin).await.unwrap(), [true; 2]);
    }
}

//! Connections that are encrypted as the URL says: sessions, and the stream beside them. On a server of the test's own,
//! where the system has Postgres' programs.

use std::path::Path;

use outbox::{Begin, Keeper, connect, migrations, setup_stream};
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

/// A certificate for `host`, or a user of that name, and its key.
fn certificate(authority: &Authority, host: &str) -> (String, String) {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, host);
    let key = KeyPair::generate().unwrap();
    (params.signed_by(&key, authority).unwrap().pem(), key.serialize_pem())
}

/// Has the server run `command` in its data folder, with `text` to read.
async fn run(admin: &Client, text: &str, command: &str) {
    let copy = format!("copy (select unnest(string_to_array('{text}', E'\n'))) to program '{command}'");
    admin.batch_execute(&copy).await.unwrap();
}

/// The server shows a certificate for `localhost` from now on.
async fn show(database: &TestDatabase, authority: &Authority) {
    let admin = database.client().await;
    let (certificate, key) = certificate(authority, "localhost");
    run(&admin, &authority.pem(), "cat > root.crt").await;
    run(&admin, &certificate, "cat > server.crt").await;
    run(&admin, &key, "umask 077; cat > server.key").await;
    for setting in ["ssl_ca_file = 'root.crt'", "ssl = on"] {
        admin.batch_execute(&format!("alter system set {setting}")).await.unwrap();
    }
    admin.batch_execute("select pg_reload_conf()").await.unwrap();
    let shown = async || {
        let session = connect(&session_options(&format!("{}?sslmode=require", database.url))).await;
        session.is_ok().then_some(())
    };
    testkit::until("the server to speak TLS", shown).await;
}

async fn encrypted() -> Option<(Server, TestDatabase, Authority)> {
    let server = Server::if_any().await?;
    let database = server.database(migrations("shop")).await;
    setup_stream(&database.client().await).await.unwrap();
    let authority = authority("Coffee");
    show(&database, &authority).await;
    Some((server, database, authority))
}

/// Whether session and stream are encrypted; or why there is none.
async fn secure(url: &str, admin: &Client) -> Result<[bool; 2], outbox::Error> {
    let session = connect(&session_options(url)).await?;
    let mine = session.query_one("select ssl from pg_stat_ssl where pid = pg_backend_pid()", &[]).await?;
    let begun = Keeper::connect(&session_options(url)).await?.begin(Begin::ReadOn).await?;
    let streams =
        "select ssl from pg_stat_ssl join pg_stat_replication using (pid) where state = 'streaming'";
    let stream = async || admin.query_opt(streams, &[]).await.unwrap().map(|row| row.get(0));
    let stream = testkit::until("the stream to begin", stream).await;
    begun.changes.close().await;
    let ended = async || admin.query_opt(streams, &[]).await.unwrap().is_none().then_some(());
    testkit::until("the stream to end", ended).await;
    Ok([mine.get(0), stream])
}

fn write(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[tokio::test]
async fn session_and_stream_are_encrypted_and_checked_as_the_url_says() {
    let Some((_server, database, ours)) = encrypted().await else { return };
    let admin = database.client().await;
    let folder = tempfile::tempdir().unwrap();
    let root = write(folder.path(), "root.crt", &format!("{}{}", authority("Tea").pem(), ours.pem()));
    let other = write(folder.path(), "other.crt", &authority("Coffee").pem());
    let empty = write(folder.path(), "empty.crt", "");
    let by_number = &database.url;
    let by_name = &by_number.replace("127.0.0.1", "localhost");
    let refused = "outbox database error";
    // The stream's library checks the name where it should not; when it no longer does, docs/decisions/0017 says too
    // much.
    let strict = "replication stream";
    for (url, query, expected) in [
        (by_number, "", Ok(true)),
        (by_number, "?sslmode=disable", Ok(false)),
        (by_number, "?sslmode=allow", Ok(true)),
        (by_number, "?application_name=x&sslmode=prefer", Ok(true)),
        (by_number, "?sslmode=require", Ok(true)),
        (by_name, &*format!("?sslmode=require&sslrootcert={root}"), Ok(true)),
        (by_number, &format!("?sslmode=require&sslrootcert={root}"), Err(strict)),
        (by_number, &format!("?sslmode=require&sslrootcert={other}"), Err(refused)),
        (by_name, &format!("?sslmode=verify-ca&sslrootcert={root}"), Ok(true)),
        (by_number, &format!("?sslmode=verify-ca&sslrootcert={root}"), Err(strict)),
        (by_number, &format!("?sslmode=verify-full&sslrootcert={root}"), Err(refused)),
        (by_name, &format!("?sslmode=verify-full&sslrootcert={}", root.replace('/', "%2F")), Ok(true)),
        (by_name, &format!("?sslmode=verify-full&sslrootcert={other}"), Err(refused)),
        (by_name, &format!("?sslmode=verify-full&sslrootcert={empty}"), Err("no certificate in")),
        (by_name, "?sslmode=verify-full&sslrootcert=/not/there", Err("/not/there")),
        (by_name, "?sslmode=verify-full", Err(refused)),
        (by_name, "?sslmode=verify", Err("sslmode `verify`")),
        (by_name, "?sslcert=/there", Err("sslkey")),
    ] {
        match (secure(&format!("{url}{query}"), &admin).await, expected) {
            (Ok(secure), Ok(expected)) => assert_eq!(secure, [expected; 2], "{query}"),
            (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{query}: {error}"),
            (is, expected) => panic!("{query}: {is:?} instead of {expected:?}"),
        }
    }
}

/// Of a server that is somebody else's since the session was made.
#[tokio::test]
async fn a_stream_checks_the_certificate_itself() {
    let Some((_server, database, ours)) = encrypted().await else { return };
    let folder = tempfile::tempdir().unwrap();
    let root = write(folder.path(), "root.crt", &ours.pem());
    let url = database.url.replace("127.0.0.1", "localhost");
    for mode in ["verify-ca", "verify-full"] {
        show(&database, &ours).await;
        let options = session_options(&format!("{url}?sslmode={mode}&sslrootcert={root}"));
        let mut keeper = Keeper::connect(&options).await.unwrap();
        show(&database, &authority("Coffee")).await;
        let Err(outbox::Error::Stream(error)) = keeper.begin(Begin::ReadOn).await else {
            panic!("{mode}: not refused")
        };
        assert!(error.to_string().contains("certificate"), "{error}");
    }
}

#[tokio::test]
async fn who_logs_in_is_known_by_a_certificate() {
    let Some((_server, database, ours)) = encrypted().await else { return };
    let admin = database.client().await;
    admin.batch_execute("create role barista login superuser").await.unwrap();
    let first = "cat - pg_hba.conf > hba && mv hba pg_hba.conf";
    run(&admin, "hostssl all,replication barista all cert", first).await;
    admin.batch_execute("select pg_reload_conf()").await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = certificate(&ours, "barista");
    let (certificate, key) =
        (write(folder.path(), "barista.crt", &certificate), write(folder.path(), "barista.key", &key));
    let url = database.url.replace("brew:brew@", "barista@");
    connect(&session_options(&url)).await.unwrap_err();
    let url = format!("{url}?sslmode=require&sslcert={certificate}&sslkey={key}");
    assert_eq!(secure(&url, &admin).await.unwrap(), [true; 2]);
}

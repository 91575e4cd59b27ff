//! `brewctl local` must refuse servers that already hold someone else's shop, and must stop the servers that it
//! started.

use std::process::Stdio;

use nix::{
    sys::signal::{self, Signal},
    unistd::Pid,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpStream,
};

use crate::harness::Lab;

/// The commands under test delete the shop's databases and topics when they clean up. They must therefore refuse to
/// touch someone else's shop. A shop counts as someone else's if it was created with a different state folder
/// (`BREW_STATE`).
pub(crate) async fn commands_refuse_another_state_folders_shop(lab: &Lab) {
    let other = Lab::new("other");
    lab.brew("local up").await;
    for (step, found) in [("lab topic-create", "has Brew topics"), ("lab db-init", "has Brew databases")] {
        lab.brew(step).await;
        for command in ["demo", "dual-write db-first", "local up", "local run -- true"] {
            let (code, stdout, stderr) = other.try_brew(command, None).await;
            assert!(code == Some(1) && stderr.contains(found), "{command}: {stdout}{stderr}");
        }
    }
    // Other tests start private servers while the shared servers hold this shop. Check that this still works.
    drop(testkit::Server::if_any().await);
    assert_eq!(lab.brew("lab db-count").await, "0\n");
    assert!(lab.brew("lab end-offsets").await.contains("brew.orders.v1"));
    // The commands still work with the state folder that created the shop.
    lab.brew("local up").await;
    lab.brew("local reset").await;
}

pub(crate) async fn an_interrupted_run_stops_its_servers(lab: &Lab) {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let mut command = lab.command("local run -- sh -c");
        command.arg("echo $BREW_TEST_KAFKA; exec sleep 600");
        command.env_remove("KAFKA_BROKERS").env("BREW_KAFKA", "embedded");
        let mut brew = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(brew.stdout.take().unwrap()).lines();
        let broker = stdout.next_line().await.unwrap().expect("the command runs");
        assert!(TcpStream::connect(&broker).await.is_ok(), "{broker}");

        signal::kill(Pid::from_raw(brew.id().unwrap().try_into().unwrap()), signal).unwrap();
        assert_eq!(brew.wait().await.unwrap().code(), Some(1));
        assert!(TcpStream::connect(&broker).await.is_err(), "{signal}: {broker} still answers");
        assert!(!lab.state.join("lab").exists(), "{signal}");
    }
}

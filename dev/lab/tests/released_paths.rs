//! Some public items have moved from `lab` to `cli-common`. This test checks that their old paths in `lab` still work,
//! with the same signatures.
//!
//! cargo-semver-checks cannot follow a re-export into another crate, so `dev/compat/semver.sh` skips these items and
//! relies on this test. A changed path or signature makes this file fail to compile.

use std::process::ExitCode;

use lab::{findings, interrupt::Interrupt, local, login::Login, output, selftest};
use operations::{client::Server, verify::Finding};

fn is_shareable_args<T: clap::Args + Send + Sync + Unpin>() {}

#[tokio::test]
#[expect(deprecated, reason = "checks the released names")]
async fn items_moved_to_cli_common_are_still_usable_through_their_old_paths_in_lab() {
    is_shareable_args::<Login>();
    is_shareable_args::<local::Profile>();
    is_shareable_args::<selftest::Args>();
    let _: fn(&local::Profile) -> local::Profile = Clone::clone;
    let _: fn(&Login, &str) -> anyhow::Result<Server> = Login::server;
    let _: fn(&Login) -> bool = Login::has_token;
    let _: fn(&[Finding]) = findings::show;
    let _: [fn(String); 2] = [output::line, output::note];
    let _: fn(&str, bool) -> String = output::verdict;
    let _ = async |args: &selftest::Args| -> anyhow::Result<ExitCode> { selftest::run(args).await };
    let _ = async |interrupt: Interrupt| interrupt.heard().await;
    output::align_numbers(&mut output::table());

    assert_eq!(findings::exit_code(&[]), ExitCode::SUCCESS);
    assert_eq!(output::printable("a\nb"), "a b");
    assert_eq!(local::kafka_options("kafka:9092").unwrap().brokers, "kafka:9092");
    assert_eq!(Interrupt::listen().unwrap().unless(async { Ok(7) }).await.unwrap(), 7);
}

//! The entry point of inbox-receiver.

// The receiver mostly waits for I/O, so one thread is enough.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    inbox_receiver::main().await
}

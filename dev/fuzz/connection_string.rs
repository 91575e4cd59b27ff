//! Fuzzes the connection string parser. Every string that it accepts must convert to a `tokio-postgres` configuration.
#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(parsed) = text.parse::<database::ConnectionString>() {
        assert!(parsed.tokio_postgres().is_ok());
    }
});

//! A connection string that is accepted can also be used.
#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(parsed) = text.parse::<database::ConnectionString>() {
        assert!(parsed.tokio_postgres().is_ok());
    }
});

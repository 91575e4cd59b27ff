//! Reports a test that needs something which this machine lacks.

use std::io::Write;

/// Reports that the calling test cannot run. `dev/test.sh` then counts the test as skipped.
///
/// # Panics
/// Panics if the variable `CI` is set, because CI must run every test.
pub fn not_run(reason: &str) {
    assert!(std::env::var_os("CI").is_none(), "CI must run this test, but {reason}");
    // The test harness would hide the output of `eprintln!`.
    std::io::stderr().write_all(format!("test not run: {reason}\n").as_bytes()).unwrap();
}

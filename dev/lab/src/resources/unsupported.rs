//! Stubs for the CPU and memory measurements on systems other than Linux, which lack `/proc`. Each returns an error.

const UNSUPPORTED: &str = "CPU time and memory can be measured only on Linux";

pub(crate) fn cpu_s(_pid: i32) -> anyhow::Result<f64> {
    anyhow::bail!(UNSUPPORTED)
}

pub(crate) fn family_cpu_s(_pid: i32) -> anyhow::Result<f64> {
    anyhow::bail!(UNSUPPORTED)
}

pub(crate) fn peak_resident_mb(_pid: i32) -> anyhow::Result<f64> {
    anyhow::bail!(UNSUPPORTED)
}

pub(crate) fn machine_cpu_s() -> anyhow::Result<f64> {
    anyhow::bail!(UNSUPPORTED)
}

pub(crate) fn cpu_model() -> anyhow::Result<String> {
    anyhow::bail!(UNSUPPORTED)
}

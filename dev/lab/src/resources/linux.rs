//! CPU time and memory of local processes, from `/proc`.

use anyhow::Context;
use procfs::{CpuInfo, Current, CurrentSI, KernelStats, process};

/// Returns the user and system CPU time of one process, in seconds.
pub(crate) fn cpu_s(pid: i32) -> anyhow::Result<f64> {
    let stat = process::Process::new(pid)
        .and_then(|process| process.stat())
        .with_context(|| format!("failed to read the CPU time of process {pid}"))?;
    Ok((stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64)
}

/// Returns the user and system CPU time of a process and its children, both running and exited, in seconds.
pub(crate) fn family_cpu_s(pid: i32) -> anyhow::Result<f64> {
    let mut ticks = 0;
    for found in process::all_processes()? {
        // Skip a process that has just exited. If it was a child, its time is in the parent's `cutime` and `cstime`.
        let Ok(stat) = found.and_then(|process| process.stat()) else { continue };
        if stat.pid == pid {
            ticks += stat.utime + stat.stime + u64::try_from(stat.cutime + stat.cstime).unwrap_or_default();
        } else if stat.ppid == pid {
            ticks += stat.utime + stat.stime;
        }
    }
    Ok(ticks as f64 / procfs::ticks_per_second() as f64)
}

/// The peak resident memory of a process, in megabytes.
pub(crate) fn peak_resident_mb(pid: i32) -> anyhow::Result<f64> {
    let status = process::Process::new(pid)
        .and_then(|process| process.status())
        .with_context(|| format!("failed to read the memory use of process {pid}"))?;
    Ok(status.vmhwm.context("the process reports no peak memory (VmHWM)")? as f64 / 1024.0)
}

/// The busy time of all cores since boot, in seconds.
pub(crate) fn machine_cpu_s() -> anyhow::Result<f64> {
    let ticks = procfs::ticks_per_second() as f64;
    let total = KernelStats::current()?.total;
    let busy = total.user
        + total.nice
        + total.system
        + total.irq.unwrap_or_default()
        + total.softirq.unwrap_or_default()
        + total.steal.unwrap_or_default();
    Ok(busy as f64 / ticks)
}

pub(crate) fn cpu_model() -> anyhow::Result<String> {
    Ok(CpuInfo::current()?.model_name(0).unwrap_or("unknown CPU model").to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn procfs_reports_the_cpu_time_and_peak_memory_of_a_busy_process() {
        let pid = i32::try_from(std::process::id()).unwrap();
        let before = family_cpu_s(pid).unwrap();
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(60) {
            std::hint::black_box(fastrand::u64(..));
        }
        assert!(family_cpu_s(pid).unwrap() > before);
        assert!(peak_resident_mb(pid).unwrap() > 1.0);
    }
}

//! Downloads Apache Kafka's jars with Maven, from the repositories that Maven is configured to use.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use nix::unistd::{AccessFlags, access};
use telemetry::output::note;

pub(crate) const VERSION: &str = "4.1.0";
/// The version of log4j's slf4j binding to download. Kafka's distribution includes this binding. Kafka's Maven POMs do
/// not, so it has to be requested separately. The version must equal the log4j version in Kafka's POM.
const LOG4J_VERSION: &str = "2.24.3";
/// With the plugin's short name, Maven reports every network error as "No plugin found".
const MAVEN_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:copy-dependencies";
/// This file marks a finished download.
const COMPLETE: &str = "complete";

/// The environment variable that lets Java handle non-ASCII paths. Java decodes file names according to the locale.
pub(super) const UTF8_PATHS: (&str, &str) =
    ("LC_ALL", if cfg!(target_os = "linux") { "C.UTF-8" } else { "en_US.UTF-8" });

#[derive(Debug, thiserror::Error)]
#[error("Kafka needs Docker, or Java 17 and Maven")]
pub(super) struct MissingTool;

/// Returns the jars' path in the state folder, which links to the user's cache. Downloads them on first use.
pub(crate) async fn get() -> anyhow::Result<PathBuf> {
    check_java().await.context(MissingTool)?;

    let root = crate::profile::state_root();
    std::fs::create_dir_all(&root)?;
    let folder = root.canonicalize()?.join(format!("kafka-{VERSION}"));
    if folder.join(COMPLETE).exists() {
        return Ok(folder);
    }
    let Some(cached) = cache_folder() else { return download(&folder).await.map(|()| folder) };

    // Another checkout or test worker may be downloading the jars now.
    let lock = File::create(cached.with_file_name("kafka.lock"))
        .with_context(|| format!("cannot write beside {}", cached.display()))?;
    let _lock = tokio::task::spawn_blocking(move || lock.lock().map(|()| lock)).await??;
    if !cached.join(COMPLETE).exists() {
        download(&cached).await?;
    }
    if !folder.join(COMPLETE).exists() {
        remove_if_present(&folder)?;
        std::os::unix::fs::symlink(&cached, &folder)?;
    }
    Ok(folder)
}

async fn check_java() -> anyhow::Result<()> {
    let output =
        tokio::process::Command::new("java").arg("-version").output().await.context("failed to run java")?;
    let version = String::from_utf8_lossy(&output.stderr);

    let major = java_major(&version).with_context(|| format!("java printed: {}", version.trim()))?;
    ensure!(major >= 17, "found Java {major}");
    Ok(())
}

/// Returns `None` if the cache is not writable, as in some containers.
fn cache_folder() -> Option<PathBuf> {
    let configured = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let root = configured.or_else(|| Some(std::env::home_dir()?.join(".cache")))?.join("brew-outbox");

    std::fs::create_dir_all(&root).ok()?;
    access(&root, AccessFlags::W_OK).ok()?;
    Some(root.join(format!("kafka-{VERSION}")))
}

/// If `folder` is a symbolic link, its target stays.
fn remove_if_present(folder: &Path) -> std::io::Result<()> {
    if folder.symlink_metadata().is_ok() { std::fs::remove_dir_all(folder) } else { Ok(()) }
}

async fn download(folder: &Path) -> anyhow::Result<()> {
    note(format_args!("kafka: downloading Apache Kafka {VERSION} with Maven (first run only) ..."));
    remove_if_present(folder)?;
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("pom.xml"), pom_xml())?;

    let output = tokio::process::Command::new("mvn")
        .current_dir(folder)
        .envs([UTF8_PATHS])
        .args(["--quiet", "--batch-mode", MAVEN_GOAL])
        .args(["-DincludeScope=runtime", "-DoutputDirectory=."])
        .output()
        .await
        .context("failed to run mvn")
        .context(MissingTool)?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        let cause = text.lines().find(|line| line.contains("[ERROR]")).unwrap_or(text.trim());
        bail!("Maven failed to download Kafka: {cause}");
    }

    std::fs::write(folder.join(COMPLETE), "")?;
    Ok(())
}

/// Parses the major version from the output of `java -version`. For example, `openjdk version "17.0.15" 2025-04-15`
/// gives 17.
fn java_major(text: &str) -> Option<u32> {
    text.split('"').nth(1)?.split(['.', '-', '+']).next()?.parse().ok()
}

fn pom_xml() -> String {
    let dependency = |group: &str, artifact: &str, version: &str| {
        format!(
            "<dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId>\
             <version>{version}</version></dependency>"
        )
    };
    format!(
        "<project xmlns=\"http://maven.apache.org/POM/4.0.0\"><modelVersion>4.0.0</modelVersion>\
         <groupId>brew</groupId><artifactId>kafka</artifactId><version>1</version><packaging>pom</packaging>\
         <dependencies>{}{}</dependencies></project>",
        dependency("org.apache.kafka", "kafka_2.13", VERSION),
        dependency("org.apache.logging.log4j", "log4j-slf4j-impl", LOG4J_VERSION)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_version_parser_returns_the_first_number_of_the_quoted_version() {
        assert_eq!(java_major("openjdk version \"17.0.15\" 2025-04-15"), Some(17));
        assert_eq!(java_major("java version \"21\" 2023-09-19 LTS"), Some(21));
        assert_eq!(java_major("openjdk version \"25-ea\""), Some(25));
        assert_eq!(java_major("java version \"1.8.0_452\""), Some(1));
        assert_eq!(java_major("no"), None);
    }
}

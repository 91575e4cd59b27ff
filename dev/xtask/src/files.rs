//! Checks the source files for line width, an opening `//!` comment and forbidden strings. Also checks the Cargo
//! manifests and the migrations.

use std::path::{Path, PathBuf};

use anyhow::Context;

const MAX_COLUMNS: usize = 120;

/// A rule that forbids the strings in `texts`. It applies to files whose path contains a string from `inside`. A path
/// that contains a string from `except` is exempt.
struct Forbidden {
    texts: &'static [&'static str],
    inside: &'static [&'static str],
    except: &'static [&'static str],
    why: &'static str,
}

const FORBIDDEN: &[Forbidden] = &[
    Forbidden {
        texts: &["client.transaction()"],
        inside: &["/src/"],
        except: &["database/src/session.rs", "dev/lab/", "crash_lab"],
        why: "use `database::session::begin`, which does not inherit the database's defaults",
    },
    Forbidden {
        texts: &["rdkafka::"],
        inside: &["/"],
        except: &["crates/messaging/"],
        why: "only `messaging` may use rdkafka",
    },
    Forbidden {
        texts: &["sleep("],
        inside: &["tests/"],
        except: &[],
        why: "poll for the condition with testkit::until instead of sleeping",
    },
    Forbidden { texts: &["#[ignore"], inside: &["/"], except: &[], why: "fix the test or delete it" },
    Forbidden {
        texts: &["anyhow"],
        inside: &["crates/", "services/", "dev/testkit/"],
        except: &[
            "main.rs",
            "crates/cli/",
            "crates/local-dev/",
            "inbox-receiver/",
            "shop-service/src/program.rs",
        ],
        why: "libraries have typed errors; only programs use anyhow",
    },
    Forbidden {
        texts: &["async fn", "sea_orm", "tonic", "tracing"],
        inside: &["/src/domain/"],
        except: &[],
        why: "`domain` holds pure rules, without I/O or logs",
    },
    Forbidden {
        texts: &["\"brew.orders", "\"brew.inventory", "\"brew.payments"],
        inside: &["/src/"],
        except: &["crates/events/", "crates/proto/"],
        why: "use the constants in `events::topic`",
    },
    Forbidden { texts: &["TODO", "FIXME"], inside: &["/"], except: &[], why: "finish it, or open an issue" },
];

pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut files = Vec::new();
    for folder in ["crates", "services", "dev/lab", "dev/system-tests", "dev/testkit", "dev/xtask", "proto"] {
        collect(&root.join(folder), &mut files)?;
    }
    let mut problems = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        let path = file.strip_prefix(root).unwrap_or(&file).to_string_lossy().into_owned();
        if path.ends_with(".rs") {
            check_rust(&path, &text, &mut problems);
        }
        if path.ends_with("Cargo.toml") {
            check_manifest(&path, &text, &mut problems);
        }
        if path.ends_with(".sql") {
            check_migration(&file, &path, &mut problems);
        }
    }
    Ok(problems)
}

pub(crate) fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(())
}

fn check_rust(path: &str, text: &str, problems: &mut Vec<String>) {
    if !text.starts_with("//!") {
        problems.push(format!("{path}: begin with a `//!` line that says what the file is for"));
    }

    for (number, line) in (1..).zip(text.lines()) {
        if line.chars().count() > MAX_COLUMNS {
            problems.push(format!("{path}:{number}: longer than {MAX_COLUMNS} columns"));
        }
        // Skip xtask's own files, because the rules themselves contain the forbidden strings.
        for rule in FORBIDDEN.iter().filter(|_| !path.starts_with("dev/xtask/")) {
            let matches = |parts: &[&str]| parts.iter().any(|part| path.contains(part));
            let found = rule.texts.iter().find(|text| line.contains(*text));
            if let Some(text) = found.filter(|_| matches(rule.inside) && !matches(rule.except)) {
                problems.push(format!("{path}:{number}: `{text}`: {}", rule.why));
            }
        }
    }
}

fn check_manifest(path: &str, text: &str, problems: &mut Vec<String>) {
    if !text.contains("[lints]\nworkspace = true") {
        problems.push(format!("{path}: add `[lints] workspace = true`"));
    }
    for (number, line) in (1..).zip(text.lines()) {
        // An optional dependency, such as a database driver, may declare its own version, because it must not inherit
        // the features that the workspace enables.
        let versioned =
            line.contains("version = \"") && !line.starts_with("version") && !line.contains("optional");
        if versioned || line.contains("= \"^") || line.contains("git = ") {
            problems.push(format!("{path}:{number}: declare the version in the root manifest"));
        }
    }
}

/// Reports an `.up.sql` file that has no `.down.sql` file.
fn check_migration(file: &Path, path: &str, problems: &mut Vec<String>) {
    let name = file.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    if let Some(stem) = name.strip_suffix(".up.sql")
        && !file.with_file_name(format!("{stem}.down.sql")).exists()
    {
        problems.push(format!("{path}: there is no {stem}.down.sql"));
    }
}

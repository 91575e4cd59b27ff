//! The `brew` and `brewctl` programs.

fn main() -> std::process::ExitCode {
    cli::main()
}

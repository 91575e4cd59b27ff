# shellcheck shell=bash
# Lists, selects and orders the Rust tests for test.sh, which sources this file.

# Cargo calls this with each test binary, in the folder of the binary's package.
# It prints that folder, the binary, and each test as "PACKAGE/TARGET NAME".
list_binary() {
    local name
    local target=${1##*/}
    "$1" --list --format terse | while read -r name; do
        printf '%s\t%s\t%s\n' "$PWD" "$1" "${PWD##*/}/${target%-*} ${name%: test}"
    done
}

# Usage: list_tests CARGO_ARGUMENT...
list_tests() {
    "$CARGO" test --quiet "$@" --config "target.'cfg(all())'.runner = ['''$SELF''', 'list']"
}

# Prints "BINARY PREFIX PATH..." for each pattern of slow_tests.txt.
slow_lines() {
    awk '$1 == "guards" { $1 = ""; paths = paths $0; next }
        /^[a-z]/ { print $1, $2 paths }
        /^$/ { paths = "" }' "$ROOT/dev/slow_tests.txt"
}

slow_patterns() {
    slow_lines | awk '{ print $1, $2 }'
}

# Usage: with_patterns listed|unlisted PATTERNS. Filters the output of list_tests.
with_patterns() {
    PATTERNS=$2 awk -F '\t' -v wanted="$1" 'BEGIN { count = split(ENVIRON["PATTERNS"], patterns, "\n") } {
        state = "unlisted"
        for (i = 1; i <= count; i++) if (index($3, patterns[i]) == 1) state = "listed"
        if (state == wanted) print
    }'
}

# A renamed test or file must not silently stop guarding anything.
check_slow_list() {
    local binary prefix paths path
    slow_lines | while read -r binary prefix paths; do
        grep -qF $'\t'"$binary $prefix" "$RESULTS/all" || die "dev/slow_tests.txt: $binary has no test $prefix"
        for path in $paths; do
            compgen -G "$path*" >/dev/null || die "dev/slow_tests.txt: no path starts with $path"
        done
    done
}

# Every test also guards its own source, the shared fixtures and the dependencies.
guards_since() {
    local changed binary prefix paths path
    changed=$(git diff --name-only --no-renames "$1" -- ':!*.md' && git ls-files --others --exclude-standard) || exit
    slow_lines | while read -r binary prefix paths; do
        case $binary in
        cli/commands) paths+=" dev/system-tests/cli/" ;;
        cli/*) paths+=" dev/system-tests/${binary#*/}/ dev/system-tests/shop/" ;;
        *) paths+=" crates/${binary%/*}/tests/ services/${binary%/*}/tests/" ;;
        esac
        for path in $paths dev/testkit/ Cargo.lock; do
            [[ $'\n'$changed == *$'\n'"$path"* ]] || continue
            echo "$binary $prefix"
            break
        done
    done
}

# Prints the packages that can have a test whose name contains TEXT: their source has its longest part.
packages_with() {
    local part
    local longest=
    for part in ${1//:/ }; do
        ((${#part} <= ${#longest})) || longest=$part
    done
    { grep -rlF --include='*.rs' -e "$longest" crates services dev/{lab,system-tests,testkit,xtask} || true; } |
        sed -e 's|^dev/system-tests/|crates/cli/|' | cut -d / -f 2 | sort -u
}

# Neighbouring tests tend to wait together, or to need the CPU together. The longest tests start first.
interleave() {
    awk '{ print (/conformance::/ ? 0 : NR * 619 % 1009 + 1) "\t" $0 }' | sort -n | cut -f 2-
}

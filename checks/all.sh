# shellcheck shell=bash
# ./check --all: the tests of Quorate and its client libraries. .config/nextest.toml says which tests run at the same time, and
# which tests are left to --long.

# This also selects the tests that plain `cargo test` leaves out. `--all-targets` would miss the targets with `test = false`.
all_packages=(--workspace --features other-programs)
all_tests=("${all_packages[@]}" --lib --bins --test '*')

# PHP and Ruby are clients of the proxy.
programs_of_tests=(cargo-nextest make redis-cli redis-server python3 python3-pip npm pip-and-npm-packages chromium openssl ip)
programs_of_tests+=(php php-redis php-predis ruby ruby-redis)

# This many tests keep all cores busy. With more, servers answer too late for the tests that limit a time.
tests_at_once=$((5 * $(nproc) / 2))

# The tests whose names end in these words are skipped.
lacking=()

# A test that needs root or namespaces says so at the end of its name, and fails without them. In CI, it must run.
find_lacking() {
    local isolated=(unshare --mount --net)
    lacking=()
    if [ "${CI:-}" = true ]; then return; fi
    if [ "$(id -u)" != 0 ]; then
        lacking+=(_needs_root)
        isolated+=(--map-root-user)
    fi
    "${isolated[@]}" sh -c 'mount -t tmpfs tmpfs /tmp && ip link set lo up' 2>/dev/null || lacking+=(_needs_namespaces)
    if [ ${#lacking[@]} != 0 ]; then
        echo "This machine cannot run the tests whose names end in these words, so they are skipped: ${lacking[*]}"
    fi
}

build_tests() {
    find_lacking
    # The tests start Python hundreds of times, and the launcher of a tool such as pyenv takes longer than Python itself.
    if is_present python3; then PATH=$tools/bin:$(dirname "$(python3 -c 'import sys; print(sys.executable)')"):$PATH; fi
    step "build the tests"
    # A developer's own wrapper, such as sccache, stays.
    RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/checks/rustc} cargo nextest run "${all_tests[@]}" --locked --no-run
}

# run_tests FILTER [OPTION…], with a filter in the language of nextest. It fails if the filter selects nothing.
run_tests() {
    local filter="($1)" ending
    for ending in "${lacking[@]}"; do filter+=" - test(/$ending\$/)"; done
    cargo nextest run "${all_tests[@]}" --locked --no-tests fail --test-threads "$tests_at_once" -E "$filter" "${@:2}"
}

check_tests() {
    need "${programs_of_tests[@]}" valgrind
    build_tests

    step doctests
    cargo test "${all_packages[@]}" --locked --doc --quiet

    step "instructions of typical commands; order, limits, TLS and shutdown with socket threads"
    # The count mostly waits, and does not depend on other load.
    scripts/instructions --keep "$target/logs/instructions" &
    local counting=$!
    QUORATE_SOCKET_THREADS=2 run_tests \
        'binary(server) & test(/(bad_input|basics|client_tls|leaving|capacity|long_writes|subscribers|users|blocking)::/) - test(disk)'
    wait "$counting"

    # The summary of the runner comes last, and has the time of this step.
    print_times
    run_tests "$1"
}

check_all() {
    check_tests 'all()'
}

check_rest() {
    check_tests "not ($(essential_filter))"
}

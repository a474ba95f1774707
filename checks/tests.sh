# shellcheck shell=bash
# ./check: the tests of Quorate and its client libraries. .config/nextest.toml says which tests run at the same time.

# This many tests keep all cores busy. With more, servers answer too late for the tests that limit a time.
tests_at_once=$((5 * $(nproc) / 2))

# The tests whose names end in these words are skipped.
lacking=()

install_for_tests() {
    local missing
    # PHP and Ruby are clients of the proxy.
    mapfile -t missing < <(
        missing_packages redis-cli:redis-tools redis-server python3 npm chromium openssl make ip:iproute2 php:php-cli ruby valgrind "$@"
        php -r 'exit((int) !(extension_loaded("redis") && stream_resolve_include_path("Predis/autoload.php")));' 2>/dev/null ||
            printf '%s\n' php-redis php-predis
        ruby -e 'require "redis"' 2>/dev/null || echo ruby-redis
    )
    install_packages "${missing[@]}"
    install_nextest
    # The tests start Python hundreds of times, and the launcher of a tool such as pyenv takes longer than Python itself.
    PATH=$(dirname "$(python3 -c 'import sys; print(sys.executable)')"):$PATH
}

# A test that needs root, mounts or a network says so at the end of its name, and fails without them. In CI, it must run.
find_lacking() {
    lacking=()
    if [ "${CI:-}" = true ]; then return; fi
    [ "$(id -u)" = 0 ] || lacking+=(_needs_root)
    unshare --mount mount -t tmpfs tmpfs /tmp 2>/dev/null || lacking+=(_needs_namespaces)
    if [ ${#lacking[@]} != 0 ]; then
        echo "This machine cannot run the tests whose names end in these words, so they are skipped: ${lacking[*]}"
    fi
}

# The arguments are commands that are needed in addition, as for `missing_packages`.
build_tests() {
    install_for_tests "$@"
    find_lacking
    step "build the tests"
    # A developer's own wrapper, such as sccache, stays.
    RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/checks/rustc} cargo nextest run --workspace --locked --no-run
}

# run_tests FILTER [OPTION…], with a filter in the language of nextest.
run_tests() {
    local filter="($1)" ending
    for ending in "${lacking[@]}"; do filter+=" - test(/$ending\$/)"; done
    cargo nextest run --workspace --locked --test-threads "$tests_at_once" -E "$filter" "${@:2}"
}

check_tests() {
    build_tests

    step "instructions of SET and GET; order, limits, TLS and shutdown with socket threads"
    # The count mostly waits, and does not depend on other load.
    scripts/instructions --keep "$target/logs/instructions" &
    local counting=$!
    QUORATE_SOCKET_THREADS=2 run_tests \
        'binary(server) & test(/(bad_input|basics|client_tls|leaving|capacity|long_writes|subscribers|users|blocking)::/) - test(disk)'
    wait "$counting"

    # The summary of the runner comes last, and has the time of this step.
    print_times
    run_tests 'all()'
}

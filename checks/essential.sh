# shellcheck shell=bash
# ./check: the tests that prove the most for their time. They need only Rust and a C compiler, and are built without
# optimisations, because an optimised build alone would take longer than all of them.

essential_packages=(quorate quorate-{client,cutover,forwarding,frontend,json,keyspace,layout,lua,raft,rdb,replica,resp,routing,sim,storage})

# Each row begins with a test target, or with `lib` for the unit tests of these packages. The other words are parts of the
# names of tests: NAME selects only such tests, and -NAME leaves them out because they are slow without optimisations.
essential_tests=(
    "lib -collection:: -data_budget:: -deadlines:: -dump:: -key_table:: -scripts::tests -tree:: -machine::snapshot::
        -stored_replies_are_part -the_child_continues -many_names_are_compared"
    "raft -random_schedules -no_message_causes_a_panic"
    "storage -bugs:: -lives:: -at_any_operation -during_recovery -highest_claim"
    "replica -bounds:: -clocks:: -flipped_bits:: -log_memory::"
    "keyspace keyspace:: corrections:: database_limits:: json:: -a_loaded_snapshot -expensive -many_ -long_lists -too_much
        -intersections"
    "client -at_most_once::"
    "frontend -costs::"
    "resp"
    "sim lab:: -the_longest_tests a_commit_without_a_majority a_read_of_a_leader_that_is_cut_off a_vote_before_its_sync
        seeds::a_client_expects_only seeds::a_leader_whose_clock_jumps seeds::a_server_that_shuts_down
        seeds::a_server_that_was_frozen groups::a_blocking_command_outlasts groups::an_error_from_an_earlier
        machines::two_restores migrations::two_moves"
    "essential -under_load -reference::"
)

# cargo_essential TARGET… -- ARGUMENT…. Each call selects all packages, or cargo would choose other features and build again.
cargo_essential() {
    local targets=()
    while [ "$1" != -- ]; do
        if [ "$1" = lib ]; then targets+=(--lib); else targets+=(--test "$1"); fi
        shift
    done
    # The only default feature is jemalloc, which needs `make`.
    cargo test --profile essential --no-default-features --locked "${essential_packages[@]/#/--package=}" "${targets[@]}" "${@:2}"
}

# run_row TARGET [NAME | -NAME]…
run_row() {
    local listed word filters=()
    listed=$(cargo_essential "$1" -- --quiet -- --list)
    for word in "${@:2}"; do
        [[ $listed == *"${word#-}"* ]] || fail "checks/essential.sh names '$word', but '$1' has no such test."
        filters+=("${word/#-/--skip=}")
    done
    cargo_essential "$1" -- --quiet -- "${filters[@]}"
}

# Prints a filter in the language of nextest, which selects the same tests.
essential_filter() {
    local row word words programs selected skipped
    printf 'none()'
    for row in "${essential_tests[@]}"; do
        read -ra words <<<"${row//$'\n'/ }"
        programs="binary(=${words[0]})" selected="" skipped=""
        if [ "${words[0]}" = lib ]; then programs="kind(lib) & (none()$(printf ' | package(=%s)' "${essential_packages[@]}"))"; fi
        for word in "${words[@]:1}"; do
            if [[ $word == -* ]]; then skipped+=" - test(${word#-})"; else selected+="${selected:+ | }test($word)"; fi
        done
        printf ' | (%s & (%s)%s)' "$programs" "${selected:-all()}" "$skipped"
    done
}

check_essential() {
    local row words
    step "build the essential tests"
    cargo_essential "${essential_tests[@]%%[[:space:]]*}" -- --no-run

    for row in "${essential_tests[@]}"; do
        read -ra words <<<"${row//$'\n'/ }"
        step "tests: ${words[0]}"
        run_row "${words[@]}"
    done

    print_times
    echo "The essential tests have passed."
    echo "Left out: slow tests, most seeds and tests with servers, and all that need root or other programs. ./check --all runs them."
}

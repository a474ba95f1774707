# shellcheck shell=bash
# ./check --long: what takes too long for each change. Each part can run alone, and is sized for at most an hour on two cores.

# The tests of three parts, in the language of nextest.
packaging_tests='binary(server) & test(/^packaging::/)'
frameworks_tests='binary(server) & test(/^frameworks::/)'
comparison_tests='binary(server) & test(differential::newer_commands)'
# The part `slow` gets each test that neither --all nor another part runs, so no test can be left without a tier.
slow_tests="not (default() | binary(expensive) | $packaging_tests | $frameworks_tests | $comparison_tests)"

# Each part has a function `part_NAME`.
describe_parts() {
    cat <<'END'
  slow         the slowest tests; --all has a quicker test of each of their guarantees
  comparison   QUORATE_DIFFERENTIAL_SEEDS (1000) random sequences beside Redis 7.0, Redis 8.8 and Valkey 9.1; needs micromamba
  release      the tests with servers, against the static binary that scripts/release builds
  packaging    all files of a release, the manual on bare Debian, HAProxy and Prometheus
  kubernetes   the container image and the Helm chart; needs micromamba
  frameworks   other projects' frameworks, such as Celery, Django, BullMQ and Sidekiq
  scripts      every measurement and test in scripts/, at a small size; needs micromamba
  day          applications and an operator on one secured cluster, for QUORATE_DAY_MINUTES (20)
  costs        the processor time and memory of every command in the worst case
  bugs         a search for every deliberate bug
  seeds        all numbered seeds, and QUORATE_LONG_SEEDS fresh ones (500) from QUORATE_LONG_SEEDS_FROM (random)
  faults       QUORATE_FAULT_RUNS runs (34) of the fault test for each way to reach Quorate
  fuzzing      libFuzzer, for QUORATE_FUZZ_SECONDS_PER_TARGET (240)
  mutations    random changes of the fuzz targets' inputs, for QUORATE_FUZZ_SECONDS (2400) with all targets at once
  licenses     the licenses, sources and advisories of all dependencies
END
}

list_parts() {
    describe_parts | awk '{ print $1 }'
}

is_part() {
    declare -F "part_$1" >/dev/null
}

# Prints the other programs that a part needs. scripts/small adds those of the scripts.
programs_of_part() {
    case $1 in
        slow) echo "${programs_of_tests[@]}" ;;
        release) echo "${programs_of_tests[@]}" git ;;
        comparison) echo cargo-nextest make redis-server redis-server-8.8 valkey-server-9.1 ;;
        packaging) echo "${programs_of_tests[@]}" git python3-venv prometheus haproxy debootstrap ;;
        kubernetes) echo python3 python3-pip npm make git haproxy ip openssl pgrep prometheus kubernetes ;;
        frameworks) echo "${programs_of_tests[@]}" ruby-sidekiq laravel symfony-messenger go-libraries ;;
        scripts) echo python3 make git ;;
        day) echo python3 python3-pip make npm php php-redis ruby-sidekiq redis-py ioredis ;;
        faults) echo cargo-nextest make ip ;;
        fuzzing) echo g++ cargo-fuzz ;;
        licenses) echo cargo-deny ;;
    esac
}

part_slow() {
    build_tests
    step "the slowest tests"
    run_tests "$slow_tests" --ignore-default-filter
}

part_comparison() {
    build_tests
    step "random commands beside Redis and Valkey"
    QUORATE_DIFFERENTIAL_SEEDS=${QUORATE_DIFFERENTIAL_SEEDS:-1000} \
        run_tests "$comparison_tests | test(differential::redis_gives_the_same_answers)" --ignore-default-filter --profile long
}

# Builds the files of a release around the static binary. The Debian package is not tested here, and gets the same binary
# as the tests, because another optimised build would take a quarter of an hour.
build_static_release() {
    step "build the static binary"
    QUORATE_BINARY=$target/debug/quorate scripts/release "$target/static-release"
}

part_release() {
    build_tests
    build_static_release
    tar --extract --file "$target"/static-release/quorate-*-linux-x86_64.tar.gz --directory "$target/static-release" --strip-components 1
    step "the tests with servers, against the static binary"
    # A static binary loads no libraries.
    QUORATE_TEST_BINARY=$target/static-release/quorate run_tests \
        "binary(/^(essential|server|faults)\$/) & (default() | $slow_tests) - test(/_needs_preloading\$/)" --ignore-default-filter
}

part_packaging() {
    build_tests
    step "bare Debian, HAProxy and Prometheus"
    run_tests "$packaging_tests" --ignore-default-filter
    step "build the files of a release"
    scripts/release "$target/release-files"
    step "try the files of the release"
    as_root scripts/test-release "$target/release-files"
}

part_kubernetes() {
    step "build a binary for the Debian package"
    cargo build --locked
    build_static_release
    step "the chart and the other files for Kubernetes"
    as_root scripts/test-deploy "$target"/static-release/quorate-*-linux-x86_64-image.tar --tools "$tools/kubernetes/bin"
}

part_frameworks() {
    build_tests
    step "other projects' frameworks"
    run_tests "$frameworks_tests" --ignore-default-filter
}

part_scripts() {
    step "build Quorate with optimisations"
    cargo build --release --locked -p quorate -p quorate-bench
    step "every script at a small size"
    scripts/small
}

part_day() {
    step "build Quorate with optimisations"
    cargo build --release --locked -p quorate
    step "an ordinary day"
    # Quorate warns about each variable of its prefix that is no setting.
    PYTHONPATH=$redis_py NODE_PATH=$ioredis/node_modules \
        env -u QUORATE_DAY_MINUTES scripts/day --minutes "${QUORATE_DAY_MINUTES:-20}"
}

part_costs() {
    step "what commands cost at most"
    cargo test --release --locked -p quorate-keyspace --test expensive
}

part_bugs() {
    step "build the simulator with optimisations"
    cargo build --release --locked -p quorate-sim
    step "simulator: every deliberate bug is found"
    "$target/release/quorate-sim" sabotage --all
}

part_seeds() {
    local count=${QUORATE_LONG_SEEDS:-500}
    step "simulator: all numbered seeds, and an hour at a distance of 100 ms"
    QUORATE_ALL_SEEDS=1 QUORATE_DISTANCE_SECONDS=3600 cargo test --release --locked -p quorate-sim --test sim
    step "a million random searches equal a plain scan"
    QUORATE_SEARCH_QUERIES=1000000 cargo test --release --locked -p quorate-keyspace --test keyspace search_model::
    step "simulator: $count fresh seeds of each simulation"
    scripts/seeds "$count" ${QUORATE_LONG_SEEDS_FROM:+"$QUORATE_LONG_SEEDS_FROM"}
    step "simulator: every order of events around a read"
    "$target/release/quorate-sim" explore --reads
}

part_faults() {
    local faults=$target/debug/quorate-faults status=0
    build_tests
    step "fault test: Quorate has no violation"
    as_root "$faults" run quorate quorate-{proxy,retries,sharded,split} --runs "${QUORATE_FAULT_RUNS:-34}" --seed "$(date +%s)"
    step "fault test: the deliberate bug is found"
    as_root "$faults" run quorate-with-bug --runs 6 || status=$?
    [ "$status" = 1 ]
}

part_fuzzing() {
    step "libFuzzer"
    scripts/fuzz "${QUORATE_FUZZ_SECONDS_PER_TARGET:-240}"
}

part_mutations() {
    step "random changes of the inputs"
    # With more threads than targets, all targets share the time.
    QUORATE_FUZZ_SECONDS=${QUORATE_FUZZ_SECONDS:-2400} \
        cargo test --release --locked -p quorate-sim --test sim -- fuzz_smoke:: --test-threads 32
}

part_licenses() {
    lint_dependencies
}

check_long() {
    local part programs parts=("$@")
    if [ $# = 0 ]; then mapfile -t parts < <(list_parts); fi
    # A missing program must not end the check after hours.
    read -ra programs < <(for part in "${parts[@]}"; do programs_of_part "$part"; done | xargs)
    need "${programs[@]}"
    if [[ " ${parts[*]} " == *" scripts "* ]]; then
        if [ "$may_install" = true ]; then scripts/small --install; else scripts/small --missing; fi
    fi
    for part in "${parts[@]}"; do "part_$part"; done
    print_times
    echo "These parts have passed: ${parts[*]}"
}

# shellcheck shell=bash
# ./check --lint: formatting, linters and type checkers. It runs no test.

# The profile of the tests lets them reuse the build scripts and macros. The only default feature is jemalloc, whose C code
# would take a third of the time, for two lines of Rust.
lint_options=(--profile test --no-default-features --locked)

lint_workspace() {
    step fmt
    cargo fmt --all --check

    step clippy
    cargo clippy "${all_tests[@]}" --examples --benches "${lint_options[@]}" -- -D warnings
}

lint_python() {
    local typed=(scripts/comparison/{applications,everyday_commands,large}.py scripts/{disks,distance,documents,everyday,fixtures,footprint,groups,guide,harness,idle,instructions})
    typed+=(scripts/{large_values,machines,manual,memory,migrating,migration,outages,pipelines,pods,proxy,queues,refusals,s3,size,small})
    typed+=(scripts/{crowding,daily,databases,day,neighbours,search,searching,split,splitting,tenants,test-deploy,test-release,threads,upgrade})
    typed+=(crates/quorate/tests/data/*.py)
    step "lint the Python files"
    "$python_linters/bin/ruff" check --no-cache crates/quorate/tests/clients clients/python clients/testing "${typed[@]}"
    PYTHONPATH=$python_linters MYPYPATH=scripts python3 -m mypy --cache-dir=/dev/null --config-file clients/python/pyproject.toml \
        --scripts-are-modules --follow-imports=silent clients/python/src clients/testing/python/{src,hatch_build.py} "${typed[@]}"
}

lint_javascript() {
    step "lint the package for JavaScript"
    NODE_PATH=$javascript_linter/node_modules "$javascript_linter/node_modules/.bin/eslint" \
        --config clients/javascript/eslint.config.cjs clients/{,testing/}javascript \
        crates/quorate/tests/clients/{defaults/*,fixture*,idle_clients,machine_*,one_write,pipelines,slow_server}.cjs \
        scripts/{comparison,daily}/programs crates/server/console/{charts,lists,work}.js
}

# Needs cargo-deny.
lint_dependencies() {
    step "licenses and sources of the dependencies"
    cargo deny --locked check licenses bans sources
    if cargo deny --locked fetch db >/dev/null 2>&1; then
        cargo deny --locked check advisories
    else
        echo "advisories: skipped, because their database cannot be reached from here"
    fi
}

check_lint() {
    need python3 python3-pip npm shellcheck ruff-and-mypy eslint

    step "lint the checks"
    shellcheck --external-sources --check-sourced check checks/rustc scripts/library-packages

    lint_python
    lint_javascript
    lint_workspace

    # Together with the simulator, cargo turns on features that the product does not have.
    step "clippy for the product alone"
    cargo clippy "${lint_options[@]}" -- -D warnings

    step doc
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps "${lint_options[@]}"

    if is_present cargo-deny; then lint_dependencies; fi

    print_times
    echo "The linters have passed."
}

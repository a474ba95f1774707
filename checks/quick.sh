# shellcheck shell=bash
# ./check --quick: what to run after each edit.

# The crates with new or changed files, including the commits that the upstream branch (or else origin/main) does not have.
changed_crates() {
    local base
    base=$(git merge-base HEAD '@{upstream}' 2>/dev/null || git merge-base HEAD origin/main 2>/dev/null || echo HEAD)
    { git diff --name-only --no-renames "$base" -- crates && git ls-files --others --exclude-standard -- crates; } |
        cut -d/ -f2 | sort -u
}

# Runs the tests of one crate, without those that take minutes. One crate at a time, because cargo
# chooses the features of the dependencies by the selected crates, and would build them again for each combination.
quick_tests() {
    local package=quorate-$1 targets=(--tests)
    case $1 in
        quorate) package=quorate targets=(--bins) ;;
        sim) targets=(--lib --bins) ;;
        # This leaves out `everyday`.
        keyspace) targets=(--lib --test keyspace --test large_collections --test memory) ;;
    esac
    if is_present cargo-nextest; then
        cargo nextest run --cargo-profile quick --locked --status-level slow --no-tests pass -p "$package" "${targets[@]}"
    else
        cargo test --profile quick --locked --no-fail-fast --quiet -p "$package" "${targets[@]}"
    fi
}

check_quick() {
    local changed crate
    need git
    # All crates, so that a change of an interface shows which callers it breaks. ./check --lint reuses this result.
    lint_workspace

    step "find the changed crates"
    changed=$(changed_crates)
    # The binary has jemalloc.
    if grep -qx quorate <<<"$changed"; then need make; fi
    for crate in $changed; do
        if [ "$crate" = tidy ] || [ ! -f "crates/$crate/Cargo.toml" ]; then continue; fi
        step "tests of $crate"
        quick_tests "$crate"
    done

    step "rules for the text of the repository"
    quick_tests tidy

    print_times
    echo "The quick check has passed. Run ./check --lint and ./check --all before you send the change."
}

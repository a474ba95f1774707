# shellcheck shell=bash
# What all tiers of ./check share: timed steps, failures and downloads.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Python compiles each module that is used once, and leaves nothing beside the sources.
unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX=$target/pycache

step_times=""
step_name=""
step_began=0

# Ends the current step, and begins one with this name.
step() {
    if [ -n "$step_name" ]; then step_times+=$(printf '%5d s  %s' $((SECONDS - step_began)) "$step_name")$'\n'; fi
    step_name=$1
    step_began=$SECONDS
    if [ -n "$step_name" ]; then printf '\n== %s\n' "$step_name"; fi
}

# Ends the last step.
print_times() {
    step ""
    printf '\n== time of each step\n%s\n' "$step_times"
}

# Names what has failed, also if the command itself wrote nothing.
name_failure() {
    local status=$?
    if [ "$status" != 0 ]; then printf '\n./check failed with %s: %s\n' "$status" "${step_name:-the tests}" >&2; fi
}

# Ends the check with these lines.
fail() {
    printf '%s\n' "$@" >&2
    exit 1
}

# Runs a command that downloads something. A registry may not answer for a moment, so it is tried again.
download() {
    local pause
    for pause in 2 5 15 30; do
        if "$@"; then return; fi
        printf 'failed, and is tried again in %s s: %s\n' "$pause" "$*" >&2
        sleep "$pause"
    done
    "$@"
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo env "PATH=$PATH" "$@"; fi
}

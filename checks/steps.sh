# shellcheck shell=bash
# What all tiers of ./check share: timed steps, and the installation of what they need.

nextest_version=0.9.143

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
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# In a terminal, asks before `as_root` uses sudo to install these packages.
ask_to_install() {
    if [ "$(id -u)" = 0 ] || [ "${CI:-}" = true ] || [ ! -t 0 ]; then return; fi
    local answer=""
    read -r -p "The checks need these packages: $*. Install them with sudo apt-get? [y/N] " answer || true
    case $answer in
        [yY] | [yY][eE][sS]) ;;
        *) echo "Nothing was installed. Install the packages yourself, or run ./check --quick." >&2; exit 1 ;;
    esac
}

install_packages() {
    if [ $# = 0 ]; then return; fi
    step "install $*"
    ask_to_install "$@"
    download as_root apt-get update -qq
    download as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
}

# Prints Debian's package for each command that is missing. An argument is COMMAND:PACKAGE, or the name of both.
missing_packages() {
    local needed
    for needed; do
        command -v "${needed%:*}" >/dev/null || echo "${needed#*:}"
    done
}

install_commands() {
    local missing
    mapfile -t missing < <(missing_packages "$@")
    install_packages "${missing[@]}"
}

has_nextest() {
    cargo nextest --version >/dev/null 2>&1
}

install_nextest() {
    if has_nextest; then return; fi
    step "install cargo-nextest"
    download cargo install --quiet --locked "cargo-nextest@$nextest_version"
}

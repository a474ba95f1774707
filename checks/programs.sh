# shellcheck shell=bash
# The other programs that tiers need: how to find each of them, and how to install it.

# Whatever can run from here is installed here, so that `cargo clean` removes it.
tools=$target/tools
PATH=$tools/bin:$PATH:/usr/sbin

ruff_version=0.17.8
mypy_version=2.5.0
pytest_version=9.2.0
redis_py_version=8.1.0
ioredis_version=6.2.0
eslint_version=10.17.0
python_linters=$tools/ruff-$ruff_version-mypy-$mypy_version-pytest-$pytest_version
javascript_linter=$tools/eslint-$eslint_version
redis_py=$tools/redis-py-$redis_py_version
ioredis=$tools/ioredis-$ioredis_version

# The flag --install sets this too.
may_install=${CI:-false}

has_php_library() {
    php -r "exit((int) !stream_resolve_include_path('$1/autoload.php'));"
}

is_present() {
    case $1 in
        cargo-*) cargo "${1#cargo-}" --version ;;
        chromium) command -v chromium chromium-browser google-chrome ;;
        eslint) [ -x "$javascript_linter/node_modules/.bin/eslint" ] ;;
        go-libraries) command -v go && [ -d /usr/share/gocode/src/gopkg.in/redis.v5 ] ;;
        ioredis) [ -d "$ioredis/node_modules/ioredis" ] ;;
        kubernetes) [ -x "$tools/kubernetes/bin/helm" ] ;;
        laravel) has_php_library Illuminate/Queue && has_php_library Illuminate/Redis ;;
        php-predis) has_php_library Predis ;;
        php-redis) php -r 'exit((int) !extension_loaded("redis"));' ;;
        pip-and-npm-packages) [ -d "$target/tmp/clients" ] ;;
        python3-pip) python3 -m pip --version ;;
        python3-venv) python3 -c 'import ensurepip' ;;
        redis-py) [ -d "$redis_py/redis" ] ;;
        ruby-*) ruby -e "require '${1#ruby-}'" ;;
        ruff-and-mypy) [ -x "$python_linters/bin/ruff" ] ;;
        symfony-messenger) has_php_library Symfony/Component/Messenger/Bridge/Redis ;;
        *) command -v "$1" ;;
    esac >/dev/null 2>&1
}

# Prints a source and its packages. The source is `debian`, or has a function `install_from_SOURCE`.
origin() {
    case $1 in
        cargo-deny) echo cargo cargo-deny@0.20.2 ;;
        cargo-fuzz) echo cargo cargo-fuzz@0.13.2 ;;
        cargo-nextest) echo cargo cargo-nextest@0.9.143 ;;
        eslint) echo npm "eslint@$eslint_version" @eslint/js@10.0.1 ;;
        ioredis) echo npm "ioredis@$ioredis_version" ;;
        redis-py) echo pip "redis==$redis_py_version" ;;
        ruff-and-mypy) echo pip "ruff==$ruff_version" "mypy==$mypy_version" "pytest==$pytest_version" "redis==$redis_py_version" ;;
        pip-and-npm-packages) echo tests ;;
        kubernetes) echo conda kubernetes-server kubernetes-client etcd kubernetes-helm seaweedfs ;;
        redis-server-8.8) echo conda redis-server=8.8.0 ;;
        valkey-server-9.1) echo conda valkey-server=9.1.0 ;;
        haproxy | nutcracker | prometheus) echo debian_archive "$1" ;;
        # Debian's redis-server is a link to a program of redis-tools.
        redis-server) echo debian_archive redis-server redis-tools ;;
        go-libraries) echo debian golang-go golang-github-{garyburd,gomodule}-redigo-dev golang-gopkg-redis.v{2,5}-dev ;;
        ip) echo debian iproute2 ;;
        laravel) echo debian php-illuminate-queue php-illuminate-redis ;;
        mkfs.ext4) echo debian e2fsprogs ;;
        pgrep) echo debian procps ;;
        php) echo debian php-cli ;;
        redis-cli) echo debian redis-tools ;;
        symfony-messenger) echo debian php-symfony-messenger php-symfony-redis-messenger ;;
        *) echo debian "$1" ;;
    esac
}

apt_get() {
    download as_root env DEBIAN_FRONTEND=noninteractive apt-get -y -qq --no-install-recommends "$@"
}

# Installing these packages would start a service, such as Redis on the port of the demo. So they are only unpacked, and
# apt-get installs their dependencies.
install_from_debian_archive() {
    local directory=$tools/$1 archive
    rm -rf "$directory"
    mkdir -p "$directory"
    (cd "$directory" && download apt-get download -qq "${@:2}")
    for archive in "$directory"/*.deb; do
        apt_get satisfy "$(dpkg-deb --field "$archive" Depends)"
        dpkg-deb --extract "$archive" "$directory"
    done
    ln -sf "$directory"/usr/*bin/* "$tools/bin"
}

install_from_cargo() {
    download cargo install --quiet --locked --root "$tools" "$2"
}

install_from_conda() {
    download micromamba create --yes --quiet --prefix "$tools/$1" --override-channels --channel conda-forge "${@:2}"
    # With its version in its name, a server does not hide Debian's Redis.
    if [[ $1 == *-server-* ]]; then ln -sf "$tools/$1/bin/${1%-*}" "$tools/bin/$1"; fi
}

# Prints the directory for a program from npm or pip.
directory_of() {
    case $1 in
        eslint) echo "$javascript_linter" ;;
        ioredis) echo "$ioredis" ;;
        redis-py) echo "$redis_py" ;;
        ruff-and-mypy) echo "$python_linters" ;;
    esac
}

install_from_npm() {
    download npm install --loglevel=error --no-audit --no-fund --prefix "$(directory_of "$1")" "${@:2}"
}

install_from_pip() {
    download python3 -m pip install --quiet --no-compile --disable-pip-version-check --target "$(directory_of "$1")" "${@:2}"
}

# Each test names its own packages, and downloads them into this directory when it first runs.
install_from_tests() {
    mkdir -p "$target/tmp/clients"
}

install_programs() {
    local name words from_apt=() from_conda=() packages=()
    for name; do
        read -ra words < <(origin "$name")
        case ${words[0]} in
            debian) from_apt+=("$name") packages+=("${words[@]:1}") ;;
            debian_archive) from_apt+=("$name") ;;
            conda) from_conda+=("$name") ;;
        esac
    done
    if [ ${#from_conda[@]} != 0 ] && ! is_present micromamba; then
        fail "Installing ${from_conda[*]} needs micromamba. Install it first: https://mamba.readthedocs.io"
    fi
    if [ ${#from_apt[@]} != 0 ]; then
        is_present apt-get || fail "This machine has no apt-get. Install these with its own package manager: ${from_apt[*]}"
        as_root true || fail "Only root can install these, and sudo has failed: ${from_apt[*]}"
        apt_get update
    fi

    # Debian's packages come first, because they include pip and npm.
    if [ ${#packages[@]} != 0 ]; then apt_get install "${packages[@]}"; fi
    mkdir -p "$tools/bin"
    for name; do
        read -ra words < <(origin "$name")
        if [ "${words[0]}" != debian ]; then "install_from_${words[0]}" "$name" "${words[@]:1}"; fi
    done
}

# Names all of these programs that are missing, and ends the check. If it may install them, it does that instead.
need() {
    local name missing=()
    step "look for the other programs"
    for name; do
        if [[ " ${missing[*]} " != *" $name "* ]] && ! is_present "$name"; then missing+=("$name"); fi
    done
    if [ ${#missing[@]} = 0 ]; then return; fi
    if [ "$may_install" != true ]; then
        fail "These are missing: ${missing[*]}" \
            "Nothing was installed. To install them, add --install to the command. CONTRIBUTING.md says what that changes."
    fi
    step "install ${missing[*]}"
    install_programs "${missing[@]}"
}

//! Settings as people type and save them. Each is read as it was meant, or a message says how it was read and
//! where it stands.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_harness::{
    Client, Outcome, Plan, SOON, Server, assert_says, eventually, free_port, ok, quorate, text, wait_for,
};
use quorate_resp::Frame;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use tempfile::TempDir;

/// A directory in which the binary runs, and free ports for one server.
struct Machine {
    directory: TempDir,
    plan: Plan,
}

impl Machine {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self { plan: Plan::alone(&directory.path().join("data")), directory }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.directory.path().join(name), content).unwrap();
    }

    fn listen(&self) -> String {
        format!("127.0.0.1:{}", self.plan.port)
    }

    /// Writes `quorate.toml`. These lines come first.
    fn configure(&self, lines: &str) {
        self.write("quorate.toml", self.settings(lines));
    }

    fn settings(&self, lines: &str) -> String {
        let usual = [
            ("id", "1"),
            ("data", "data"),
            ("listen", &self.listen()),
            ("peers", &self.plan.peers),
            ("log-max", "4MiB"),
            ("disk-reserve", "0"),
        ];
        let missing =
            usual.iter().filter(|(name, _)| !lines.lines().any(|line| line.starts_with(&format!("{name} "))));
        missing.fold(format!("{lines}\n"), |all, (name, value)| format!("{all}{name} = \"{value}\"\n"))
    }

    /// The words of `arguments` are separated by spaces; `␣` stands for a space inside a word.
    fn command(&self, arguments: &str, variables: &[(&str, &str)]) -> Command {
        let mut command = quorate();
        command.current_dir(self.directory.path()).env_remove("QUORATE_LOG").envs(variables.iter().copied());
        command.args(arguments.split(' ').map(|word| word.replace('␣', " ")));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Returns the exit code, and all that the binary has printed.
    fn run(&self, arguments: &str, variables: &[(&str, &str)]) -> (i32, String) {
        let output = self.command(arguments, variables).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Expects that `serve --check` passes, and returns its report. Other tests can keep the disk busy.
    #[track_caller]
    fn check(&self, variables: &[(&str, &str)]) -> String {
        let (code, said) = self.run("serve --config quorate.toml --check", variables);
        let failed: Vec<&str> = said.lines().filter(|line| line.contains("FAILED")).collect();
        assert!(failed.iter().all(|line| line.starts_with("disk speed")), "{said}");
        assert_eq!(code, i32::from(!failed.is_empty()), "{said}");
        said
    }

    #[track_caller]
    fn serve(&self, variables: &[(&str, &str)]) -> Server {
        let mut server = self.plan.spawn_as(&mut self.command("serve --config quorate.toml", variables));
        server.ready(1);
        server
    }
}

/// A server closes the connection after a login that comes before the user exists.
fn log_in(server: &Server, password: &str) -> Client {
    wait_for("the user", || {
        let mut client = server.client();
        (client.call(&["AUTH", "admin", password]) == ok()).then_some(client)
    })
}

fn setting(client: &mut Client, name: &str) -> String {
    let answer = client.call(&["CONFIG", "GET", name]);
    let Frame::Array(pair) = &answer else { panic!("{name}: {answer:?}") };
    pair.get(1).map(text).unwrap_or_default()
}

fn for_windows(text: &str) -> String {
    text.replace('\n', "\r\n")
}

/// The ways in which editors save a text.
const ENCODINGS: [fn(&str) -> Vec<u8>; 4] = [
    |text| for_windows(text).into_bytes(),
    |text| format!("\u{feff}{text}").into_bytes(),
    |text| format!("\u{feff}{}", for_windows(text)).encode_utf16().flat_map(u16::to_le_bytes).collect(),
    |text| text.trim_end().into(),
];

#[test]
fn files_mean_the_same_however_they_are_typed_and_saved() {
    let spellings = [
        "memory-max = \"1.5GB\"\ntls-names = \"a, b\"\nsentinel-names = \"x, y\"\nplain-clients = \"yes\"\nstop-delay = \"0ms\"",
        "  memory-max='1536Mi'  \n\ttls-names = [' a', 'b ']\nsentinel-names = 'x ,y'\nplain-clients = 'TRUE'\nlog-format = 'Text'",
        "\"memory-max\" = \" 1536 MIB \"\ntls-names = '\"a,b\"'\nsentinel-names = [\"x\", \"y\"]\nplain-clients = 1 # on\njoin = []",
        "memory-max\u{a0}=\u{a0}1_610_612_736\ntls-names = \"a,\u{a0}b\"\nsentinel-names = \"x,y\"\nplain-clients = true\nelection-hold = \"3S\"",
    ];
    for (spelling, encode) in spellings.into_iter().zip(ENCODINGS) {
        let machine = Machine::new();
        assert_eq!(machine.run("certs init new.key", &[]).0, 0);
        let key = std::fs::read_to_string(machine.directory.path().join("new.key")).unwrap();
        machine.write("cluster.key", encode(&key));
        machine.write("ca.crt", encode(&machine.run("certs ca", &[]).1));
        machine.write("password", encode("Pä ss\n"));
        let files = "cluster-key = 'cluster.key'\nadmin-password-file = 'password'";
        machine.write("quorate.toml", encode(&machine.settings(&format!("{spelling}\n{files}"))));
        let server = machine.serve(&[]);
        let mut client = log_in(&server, "Pä ss");
        let read = ["maxmemory", "tls-names", "sentinel-names", "plain-clients"]
            .map(|name| setting(&mut client, name));
        assert_eq!(read, ["1610612736", "a,b", "x,y", "true"], "{spelling}");
        assert!(!server.log().contains("quorate.toml, line"), "{}", server.log());
        let servers = format!(" {}\r", machine.listen());
        let variables =
            [("QUORATE_SERVERS", &*servers), ("QUORATE_USER", "\"admin\"\r"), ("QUORATE_TIMEOUT", "30s\r")];
        assert_eq!(
            machine.run("put --ca ca.crt --password-file password -- k -v", &variables),
            (0, "OK\n".to_owned())
        );
    }
}

#[test]
fn a_file_with_variables_is_never_misread_in_silence() {
    let machine = Machine::new();
    assert_eq!(machine.run("certs init", &[]).0, 0);
    machine.write("ca.crt", machine.run("certs ca", &[]).1);
    let (listen, http) = (machine.listen(), format!("127.0.0.1:{}", free_port()));
    let lines = [
        ("QUORATE_PROXY_LISTEN", &*format!("{listen},./socket")),
        ("QUORATE_PROXY_HTTP_LISTEN", &*http),
        ("QUORATE_GROUPS", "4"),
        ("QUORATE_SERVERS", "127.0.0.1:7000,localhost:7001"),
        ("QUORATE_CA", "ca.crt"),
    ];
    let check = |variables: &[(&str, &str)]| machine.run("proxy --check --strict", variables);
    let usual = check(&lines);
    assert_eq!(usual.0, 0, "{}", usual.1);
    assert_says(&usual.1, &[&listen, &http, "4 groups on 127.0.0.1:7000, localhost:7001", "with TLS"]);
    for (at, (name, value)) in lines.into_iter().enumerate() {
        let with = |name: &str, value: &str| {
            let mut lines = lines;
            lines[at] = (name, value);
            check(&lines)
        };
        let ends_with_path = ["QUORATE_PROXY_LISTEN", "QUORATE_CA"].contains(&name);
        for value in
            [format!("{value}\r"), format!("{value} "), format!("\"{value}\""), format!("'{value}'\r")]
        {
            let (code, said) = with(name, &value);
            let is_named = code == 1 && said.contains(&format!("WARNING: {name}: the path "));
            assert!(
                (code, &said) == (usual.0, &usual.1) || (ends_with_path && is_named),
                "{name}={value:?}: {said}"
            );
        }
        for other in [format!("\u{feff}{name}"), name.to_lowercase(), format!("{name} ")] {
            let (code, said) = with(&other, value);
            let is_named =
                said.lines().any(|line| line.starts_with("environment    WARNING") && line.contains(name));
            assert!(code == 1 && is_named, "{other:?}: {said}");
        }
    }
}

#[test]
fn a_doubtful_value_keeps_its_meaning_and_causes_a_warning() {
    let machine = Machine::new();
    machine.write("password", "secret \n");
    machine.configure(
        "memory-max = 4096\ndata = \"~/x\"\ntls-names = \"a:6379\"\nadmin-password-file = \"password\"",
    );
    let variables = [
        ("QUORATE_REQUEST_TIMEOUT", "3600"),
        ("QUORATE_MAXMEMORY", "1gb"),
        ("QUORATE_PROXY_WAITT", "1s"),
        ("QUORATE_LOG", "verbose"),
    ];
    let directory = machine.directory.path().canonicalize().unwrap().join("~/x");
    let warnings = [
        "memory-max (quorate.toml, line 1): 4096 has no unit, so it is read as bytes",
        &format!(
            "data (quorate.toml, line 2): the path begins with ~, which only a shell replaces. It is used as it is: {directory:?}"
        ),
        "tls-names (quorate.toml, line 3): \"a:6379\" is not a host name",
        "admin-password-file (quorate.toml, line 4): in password, the password begins or ends with a space",
        "QUORATE_REQUEST_TIMEOUT: 3600 has no unit, so it is read as milliseconds: 3.6s",
        "there is no setting QUORATE_MAXMEMORY: that is the name in Redis; use QUORATE_MEMORY_MAX",
        "there is no setting QUORATE_PROXY_WAITT: do you mean QUORATE_PROXY_WAIT?",
        "QUORATE_LOG: \"verbose\" is not a log level",
    ];
    let report = machine.check(&variables);
    assert_says(&report, &warnings);
    assert!(!report.contains("secret"), "{report}");
    assert_eq!(machine.run("serve --config quorate.toml --check --strict", &variables).0, 1);

    let server = machine.serve(&variables);
    warnings.iter().for_each(|warning| server.has_logged(warning));
    let mut client = log_in(&server, "secret ");
    assert_eq!(setting(&mut client, "maxmemory"), "4096");
    assert!(directory.join("identity").exists());
}

#[test]
fn empty_variables_and_those_of_other_programs_cause_no_warning() {
    let machine = Machine::new();
    machine.configure("memory-max = \"64Mi\"");
    let empty = ["HTTP_LISTEN", "MEMORY_MAX", "JOIN", "TLS_NAMES", "GROUP", "LOG"];
    let empty = empty.map(|name| format!("QUORATE_{name}"));
    let mut variables = vec![
        ("QUORATE_SOURCE_PASSWORD", "x"),
        ("QUORATE_SENTINEL_PASSWORD", "x"),
        ("QUORATE_PASSWORD", "x"),
        ("QUORATE_PROXY_WAIT", "1h"),
        ("QUORATE_S3_STYLE", "path"),
        ("QUORATE_PORT", "tcp://127.0.0.1:6379"),
        ("QUORATE_PORT_6379_TCP_PROTO", "tcp"),
        ("QUORATE_SERVERS_SERVICE_HOST", "127.0.0.1"),
    ];
    variables.extend(empty.iter().map(|name| (&**name, "")));
    let report = machine.check(&variables);
    assert!(!report.contains("WARNING") && report.contains("up to 64.00M"), "{report}");
    assert_says(
        &machine.check(&[("QUORATE_PORT", "6380")]),
        &["QUORATE_PORT: that is the name in Redis; use QUORATE_LISTEN"],
    );

    for protection in ["QUORATE_REQUIRE_TLS", "QUORATE_CLIENT_CA", "QUORATE_ADMIN_PASSWORD_FILE"] {
        assert_says(
            &machine.check(&[(protection, "")]),
            &[&format!("{protection} is empty, so it counts as not set")],
        );
    }

    machine.configure("tls-names = \"a\"");
    let report = machine.check(&[("QUORATE_TLS_NAMES", "")]);
    assert_says(&report, &["the list is empty, and replaces tls-names (quorate.toml, line 1)"]);
    let (code, said) = machine.run("proxy --check", &[("QUORATE_SERVERS", "")]);
    assert!(code == 2 && said.contains("QUORATE_SERVERS: ") && said.contains("it is empty"), "{said}");
}

#[test]
fn an_error_names_its_line_or_its_variable_and_shows_no_password() {
    let machine = Machine::new();
    let refused = |lines: &str, variables: &[(&str, &str)], parts: &[&str]| {
        machine.configure(lines);
        let (code, said) = machine.run("serve --config quorate.toml --check", variables);
        assert!(code == 2 && !said.contains("hunter2"), "{said}");
        assert_says(&said, parts);
    };
    refused(
        "\nlog-max = \"much\"",
        &[],
        &["quorate.toml, line 2: invalid value 'much' for '--log-max <BYTES>'"],
    );
    refused("", &[("QUORATE_GROUPS", "many")], &["QUORATE_GROUPS: invalid value 'many'"]);
    refused("log-tail = \"8MiB\"", &[], &["--log-tail is set in quorate.toml, line 1"]);
    refused(
        "cluster-key = \"k\"",
        &[("QUORATE_PEER_CERTS", "d")],
        &["--peer-certs is set in QUORATE_PEER_CERTS"],
    );
    refused(
        "listen = \"redis://:hunter2@db:1\"",
        &[],
        &["quorate.toml, line 1: invalid value for '--listen'"],
    );
    refused(
        "Memory_Max = \"1gb\"",
        &[],
        &["line 1: there is no setting 'Memory_Max': do you mean 'memory-max'?"],
    );
    refused("[server]", &[], &["this file has no sections"]);
    refused("requirepass = hunter2", &[], &["line 1: this is not valid TOML", "use 'admin-password-file'"]);
    let ours = [
        "use 'admin-password-file'",
        "use 'data'",
        "use 'memory-max'",
        "line 4: ",
        "line 5: ",
        "use 'listen'",
    ];
    refused(
        "requirepass hunter2\ndir /x\nmaxmemory 2gb\nport 6379\nbind 127.0.0.1\nmasterauth hunter2",
        &[],
        &ours,
    );
    refused(
        "requirepass = 'hunter2'\ndir = '/x'\nmaxmemory = '2gb'\nport = 6379\nbind = '127.0.0.1'",
        &[],
        &ours,
    );

    let (_, said) = machine.run("serve --maxmemory 2gb", &[]);
    assert_says(&said, &["--maxmemory is a setting of Redis: use --memory-max"]);
    let (_, said) = machine.run("serve --id 1", &[("QUORATE_DIR", "x")]);
    assert_says(&said, &["--data <DIR>", "QUORATE_DIR: that is the name in Redis; use QUORATE_DATA"]);
}

#[test]
fn the_tools_trim_lists_and_warn_about_secrets() {
    let machine = Machine::new();
    assert_eq!(machine.run("certs init", &[]).0, 0);
    let (code, said) = machine.run("certs issue 1 --names a,␣b --names=␣c,d:6379 --out one", &[]);
    assert!(code == 0 && said.contains("warning: --names: \"d:6379\" is not a host name"), "{said}");
    let certificate = CertificateDer::from_pem_file(machine.directory.path().join("one/tls.crt")).unwrap();
    let certificate = ParsedCertificate::try_from(&certificate).unwrap();
    for name in ["a", "b", "c"] {
        rustls::client::verify_server_name(&certificate, &ServerName::try_from(name).unwrap()).expect(name);
    }

    let authority = machine.run("certs ca", &[]).1;
    machine.write("joined.crt", format!("\u{feff}{authority}\u{feff}{authority}"));
    machine.write("lines", "hunter2\n# of the shop\n");
    machine.write("quoted", "\"hunter2\"\n");
    for (flags, variable, warning) in [
        ("--ca joined.crt", None, "warning: --ca: the certificate or key in joined.crt, line "),
        (
            "--password-file lines",
            None,
            "warning: --password-file: in lines, the password has more than one line",
        ),
        ("--password-file quoted", None, "the password has quotes around it"),
        (
            "--user a",
            Some(("QUORATE_PASSWORD", "hunter2 ")),
            "QUORATE_PASSWORD: the password begins or ends with a space",
        ),
        ("--user a", Some(("QUORATE_SERVER", "x")), "do you mean QUORATE_SERVERS?"),
        ("--ca $HOME/ca.crt", None, "the path contains a variable"),
    ] {
        let arguments = format!("members --servers {} list --timeout 100ms {flags}", machine.listen());
        let (_, said) = machine.run(&arguments, variable.as_slice());
        assert!(said.contains(warning) && !said.contains("hunter2"), "{said}");
    }
}

#[test]
fn a_proxy_checks_its_settings_and_can_have_no_limit_of_clients() {
    let machine = Machine::new();
    let _server = machine.plan.start_serving();
    let (ports, servers) = ([free_port(), free_port()], machine.listen());
    let listen = format!("127.0.0.1:{}, 127.0.0.1:{}, ./socket", ports[0], ports[1]);
    let variables = [
        ("QUORATE_SERVERS", &*servers),
        ("QUORATE_PROXY_LISTEN", &listen),
        ("QUORATE_PROXY_WAIT", "3600"),
        ("QUORATE_PROXY_CLIENTS_MAX", "0"),
        ("QUORATE_PROXY_CLUSTER_LISTEN", ""),
        ("QUORATE_HTTP_LISTEN", "127.0.0.1:1"),
    ];
    let warnings = ["QUORATE_PROXY_WAIT: 3600 has no unit", "do you mean QUORATE_PROXY_HTTP_LISTEN?"];
    let said = machine.run("proxy --check", &variables).succeeded();
    assert_says(&said, &warnings);
    assert_eq!(machine.run("proxy --check --strict", &variables).0, 1);

    let proxy = machine.plan.spawn_as(&mut machine.command("proxy", &variables));
    let mut clients = ports.map(|port| wait_for("the proxy", || Client::try_connect(port)));
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&["SET", "k", "v"]), ok()));
    assert!(machine.directory.path().join("socket").exists());
    warnings.iter().for_each(|warning| proxy.has_logged(warning));

    let (code, said) = machine.run("proxy --check --password-file missing", &variables);
    assert_eq!(code, 1, "{said}");
    assert_says(
        &said,
        &["secrets        FAILED", "ports          FAILED", "--listen is set in QUORATE_PROXY_LISTEN"],
    );
}

#[test]
fn a_name_that_stands_for_a_loopback_address_causes_a_warning() {
    let machine = Machine::new();
    assert_eq!(machine.run("certs init", &[]).0, 0);
    // Tests cannot edit /etc/hosts. But only the resolver knows that 127.1 is 127.0.0.1, and 0.0.0.0 is not a
    // loopback address.
    let (listen, other) = (format!("127.1:{}", machine.plan.port), free_port());
    let configure = |host: &str| {
        let peers = format!("{},2={host}:{other}", machine.plan.peers);
        machine
            .configure(&format!("listen = \"{listen}\"\npeers = \"{peers}\"\ncluster-key = \"cluster.key\""));
    };
    let warning =
        format!("--listen {listen}: only this machine can connect, because 127.1 stands for 127.0.0.1 here");
    configure("127.0.0.1");
    assert!(!machine.check(&[]).contains("WARNING"));
    configure("0.0.0.0");
    assert_says(&machine.check(&[]), &[&warning, "--listen is set in quorate.toml, line 1"]);
    let (_, said) = machine.run(&format!("proxy --check --listen {listen} --servers 0.0.0.0:{other}"), &[]);
    assert_says(&said, &[&warning]);
    machine.plan.spawn_as(&mut machine.command("serve --config quorate.toml", &[])).has_logged(&warning);
}

/// Runs a command that reads from a bucket, and returns the first line of its request.
fn request_to_store(mut command: Command, credentials: &Path) -> String {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    store.set_nonblocking(true).unwrap();
    for name in
        ["AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_ENDPOINT_URL_S3", "ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY"]
    {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    command.env("AWS_ENDPOINT_URL", format!("http://{}", store.local_addr().unwrap()));
    let mut child = command.env("AWS_SHARED_CREDENTIALS_FILE", credentials).spawn().unwrap();
    let (mut stream, _) = wait_for("a request", || {
        assert!(child.try_wait().unwrap().is_none(), "the credentials were refused");
        store.accept().ok()
    });
    stream.set_read_timeout(Some(SOON)).unwrap();
    let line = std::io::BufReader::new(&stream).bytes().map(Result::unwrap).take_while(|byte| *byte != b'\n');
    let line = String::from_utf8(line.collect()).unwrap();
    stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    line
}

#[test]
fn credentials_for_a_bucket_can_be_saved_by_any_editor() {
    let machine = Machine::new();
    for encode in ENCODINGS {
        machine.write("credentials", encode("[default]\nAWS_ACCESS_KEY_ID = \"Key\" # new\n aws_secret_access_key='s'\nAWS_SESSION_TOKEN=Token\n"));
        let command = machine.command("verify s3://backups/a.snap", &[]);
        let request = request_to_store(command, &machine.directory.path().join("credentials"));
        assert_says(&request, &["X-Amz-Credential=Key%2F", "X-Amz-Security-Token=Token&"]);
    }
}

#[test]
fn a_restored_directory_says_which_line_to_write() {
    let machine = Machine::new();
    machine.write("password", "secret\n");
    let password = "admin-password-file = \"password\"";
    machine.configure(&format!("data = \"old\"\n{password}"));
    let servers = format!("--servers {}", machine.listen());
    let login = format!("{servers} --user admin --password-file password");
    let old = machine.serve(&[]);
    eventually("a backup", || machine.run(&format!("backup --out b.snap {login}"), &[]).0 == 0);
    old.kill();
    assert_eq!(machine.run("restore --from b.snap --data data --id 1", &[]).0, 0);

    let (peers, gone) = (&machine.plan.peers, format!("127.0.0.1:{}", free_port()));
    let line = format!("peers = \"{peers}\"");
    for (leftover, place) in [
        (format!("peers = \"{peers},2={gone}\""), "--peers is set in quorate.toml, line 1"),
        (format!("join = \"{gone}\""), "--join is set in quorate.toml, line 1"),
    ] {
        machine.configure(&format!("{leftover}\n{password}"));
        let server = machine.serve(&[]);
        server.has_logged(&line);
        for flags in [&login, &servers] {
            let (code, said) = machine.run(&format!("status {flags}"), &[]);
            assert!(code == 1 && !said.contains("See --ca"), "{said}");
            assert_says(said.lines().next().unwrap(), &[&line, place]);
        }
    }
    let (code, said) = machine.run("serve --config quorate.toml --check", &[]);
    assert!(code == 1 && said.contains("data directory FAILED") && said.contains("remove --join"), "{said}");

    machine.configure(&line);
    let _server = machine.serve(&[]);
    eventually("the new cluster", || machine.run(&format!("status {login}"), &[]).0 == 0);
}

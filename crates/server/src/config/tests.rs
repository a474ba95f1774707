//! Where settings come from, and which are refused.

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use super::machine::Assignment;
use super::*;

/// A command line with only the `serve` command.
#[derive(Parser)]
#[command(name = "quorate")]
enum Program {
    Serve(Box<ServeConfig>),
}

fn parse(arguments: Vec<OsString>) -> Result<ServeConfig, clap::Error> {
    let mut cli = Program::command();
    let (matches, notes) = quorate_basis::settings::read(&cli, arguments)?;
    let Program::Serve(mut config) = Program::from_arg_matches(&matches)?;
    config.complete(&mut cli, &matches, notes)?;
    Ok(*config)
}

const THREE: &str = "--peers=1=127.0.0.1:7001,2=127.0.0.1:7002,3=db3.example:7003";

/// The settings of `serve` with these flags and a key for servers on several machines.
fn serve(flags: &[&str]) -> Result<ServeConfig, String> {
    serve_without_key(&[&["--cluster-key=k"], flags].concat())
}

fn serve_without_key(flags: &[&str]) -> Result<ServeConfig, String> {
    let arguments = ["quorate", "serve"].iter().chain(flags).map(OsString::from).collect();
    parse(arguments).map_err(|error| error.to_string())
}

/// The settings of `serve` with this configuration file and these flags.
fn with_file(file: &str, flags: &[&str]) -> Result<ServeConfig, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("quorate.toml");
    std::fs::write(&path, file).unwrap();
    serve(&[&[&*format!("--config={}", path.display())], flags].concat())
}

#[track_caller]
fn refused(flags: &[&str], sentence: &str) {
    let error = serve(flags).unwrap_err();
    assert!(error.contains(sentence), "{error}");
}

#[test]
fn flags_alone_are_enough() {
    let config = serve(&["--id=2", "--data=d", THREE]).unwrap();
    assert_eq!(config.id.get(), 2);
    assert_eq!(config.listen.to_string(), "127.0.0.1:6379");
    assert_eq!(config.peer_listen().to_string(), "127.0.0.1:7002");
    assert_eq!(config.peers.len(), 3);
    assert_eq!(config.election_hold, Duration::from_secs(3));
    assert_eq!((config.log_max(), config.log_tail()), (config.defaults().log, config.defaults().log / 32));
}

#[test]
fn a_flag_wins_over_the_file() {
    let file = "id = 1\ndata = \"x\"\nlisten = \"[::1]:9\"\nelection-hold = 250\nlog-max = \"4096KiB\"\n\
                [peers]\n1 = \"h:1\"\n2 = \"h:2\"";
    let config = with_file(file, &["--id=2", "--log-max", "2MiB"]).unwrap();
    assert_eq!(config.id.get(), 2);
    assert_eq!(config.listen.to_string(), "[::1]:9");
    assert_eq!(config.peer_listen().to_string(), "h:2");
    assert_eq!(config.election_hold, Duration::from_millis(250));
    assert_eq!(config.log_max(), 2 << 20);
}

#[test]
fn the_settings_of_the_package_are_valid() {
    let config = with_file(include_str!("../../../../deploy/debian/quorate.toml"), &[]).unwrap();
    assert!(config.listen.is_loopback());
    // The systemd unit allows writing only in this directory.
    assert!(config.data.starts_with("/var/lib/quorate"));
}

#[test]
fn every_setting_is_shown_as_text() {
    let config = serve(&["--id=1", "--data=d", "--peers=1=a:1", "--log-max=16MiB"]).unwrap();
    let text = |name: &str| config.texts.iter().find(|(setting, _)| setting == name).map(|(_, text)| &**text);
    assert_eq!(text("log-max"), Some("16MiB"));
    assert_eq!(text("election-hold"), Some("3s"));
    assert_eq!((text("log-tail"), text("config"), text("help")), (None, None, None));
}

#[test]
fn wrong_settings_for_distance_are_refused() {
    for (flag, advice) in [
        ("--election-timeout=100ms", "from 250ms to 2s"),
        ("--election-timeout=1m", "from 250ms to 2s"),
        ("--zone=a,b", "one name such as"),
        ("--leader-zone=a", "needs --zone"),
    ] {
        let error = serve(&["--id=1", "--data=d", THREE, flag]).unwrap_err();
        assert!(error.contains(advice), "{error}");
    }
}

#[test]
fn a_mistake_in_the_file_is_named() {
    let error = with_file("lisen = \"a:1\"", &[]).unwrap_err();
    assert!(error.contains("there is no setting 'lisen': do you mean 'listen'?"), "{error}");
    for (wrong, right) in
        [("request_timeout", "request-timeout"), ("Log_Max", "log-max"), ("servers", "peers"), ("colour", "")]
    {
        let error = with_file(&format!("{wrong} = \"1s\""), &[]).unwrap_err();
        let advice = if right.is_empty() {
            "`quorate serve --help` lists all".to_owned()
        } else {
            format!("do you mean '{right}'?")
        };
        assert!(error.contains(&format!("there is no setting '{wrong}': {advice}")), "{error}");
    }
    let error = with_file("id = 1\nlog-max = \"much\"", &["--data=d", "--peers=1=a:1"]).unwrap_err();
    assert!(error.contains("invalid value 'much' for '--log-max <BYTES>'"), "{error}");
    assert!(with_file("id = ", &[]).unwrap_err().contains("--config "));
}

#[test]
fn a_wrong_setting_is_named() {
    let alone = ["--id=1", "--data=d", "--peers=1=a:1"];
    let with = |flag: &'static str| [&alone[..], &[flag]].concat();
    refused(&[], "--id <N>");
    refused(&["--id=0"], "the number of a server is 1 or more");
    refused(&["--id=4", "--data=d", THREE], "--peers must name all founding servers, including this server");
    refused(&["--id=4", "--data=d"], "--join instead");
    refused(&["--peers=1=a"], "'1=a': an address is HOST:PORT, such as 127.0.0.1:6379 or [::1]:6379");
    refused(&["--peers=1=a:1,1=a:2"], "server 1 is named twice");
    refused(&["--peers=1=a:1,2=a:1"], "two servers have the address a:1");
    refused(&["--peers=a:1"], "'a:1' is not ID=HOST:PORT");
    refused(&with("--election-hold=3 parsecs"), "such as 3s, 500ms or 2m");
    refused(&with("--request-timeout=5"), "write 5s for seconds");
    refused(&with("--memory-max=8"), "write 8GiB");
    refused(&with("--max-connections=0"), "--max-connections");
    refused(&with("--log-max=1000B"), "--log-max must be at least 1MiB");
    refused(&with("--log-tail=1GiB"), "--log-tail must be smaller than --log-max");
}

#[test]
fn a_switch_is_a_flag_or_a_value_in_the_file() {
    let alone = ["--id=1", "--data=d", "--peers=1=a:1"];
    let file = |text: &str| with_file(text, &alone).unwrap().require_tls;
    assert!(file("require-tls\u{a0}=\u{a0}true"));
    assert!(file("require-tls = true") && !file("require-tls = false") && !file(""));
    assert!(serve(&[&alone[..], &["--require-tls"]].concat()).unwrap().requires_tls());
}

#[test]
fn servers_on_several_machines_need_a_key() {
    let start = |flags: &[&str]| serve_without_key(&[&["--id=1", "--data=d"], flags].concat()).map(drop);
    let local = "--peers=1=127.0.0.1:7001,2=localhost:7002,3=[::1]:7003";
    assert_eq!(start(&[local]), Ok(()));
    let elsewhere = ["--peers=1=127.0.0.1:7001,2=b:7002", "--peers=1=0.0.0.0:7001"];
    for peers in elsewhere {
        let error = start(&[peers]).unwrap_err();
        assert!(error.contains("Run `quorate certs init cluster.key` once"), "{error}");
        assert_eq!(start(&[peers, "--cluster-key=k"]), Ok(()));
        assert_eq!(start(&[peers, "--peer-certs=d"]), Ok(()));
    }
    for more in ["--peer-listen=0.0.0.0:7001", "--peer-advertise=a:7001", "--join=a:7001"] {
        assert!(start(&[local, more]).unwrap_err().contains("--cluster-key is missing"), "{more}");
    }
    assert!(
        start(&[local, "--cluster-key=k", "--peer-certs=d"]).unwrap_err().contains("cannot be used with")
    );
}

#[test]
fn a_new_server_names_members_to_join_and_its_own_address() {
    let join = |flags: &[&str]| {
        let config = serve(&[&["--id=4", "--data=d"], flags].concat())?;
        let join: Vec<String> = config.join.iter().map(Address::to_string).collect();
        Ok(format!("{} {} {}", join.join(","), config.peer_listen(), config.peer_advertise()))
    };
    let ok = |text: &str| Ok::<_, String>(text.to_owned());
    assert_eq!(join(&["--join=a:1,b:2", "--peer-listen=c:7"]), ok("a:1,b:2 c:7 c:7"));
    let all = ["--join=a:1", "--peer-listen=0.0.0.0:7", "--peer-advertise=c:9"];
    assert_eq!(join(&all), ok("a:1 0.0.0.0:7 c:9"));
    // A server also joins if it has --peers. That setting gives the addresses at which it dials the named
    // servers.
    assert_eq!(join(&["--join=a:1", "--peers=1=x:1,4=c:7"]), ok("a:1 c:7 c:7"));
    assert_eq!(join(&["--peers=4=0.0.0.0:7"]), ok(" 0.0.0.0:7 0.0.0.0:7"));
    assert!(join(&["--join=a:1"]).unwrap_err().contains("--peer-listen is missing"));
    assert!(join(&all[..2]).unwrap_err().contains("--peer-advertise HOST:PORT"));
    assert!(join(&["--join=a:1", "--peer-advertise=[::]:7"]).unwrap_err().contains("--peer-advertise must"));
    assert!(join(&["--join=a"]).unwrap_err().contains("an address is HOST:PORT"));
    let file = "id = 4\ndata = \"d\"\njoin = [\"a:1\", \"b:2\"]\npeer-listen = \"c:7\"";
    assert_eq!(with_file(file, &[]).unwrap().join.len(), 2);
}

#[test]
fn clients_find_a_server_that_listens_on_all_addresses() {
    let config = |flags: &[&str]| serve(&[&["--id=1", "--data=d", "--peers=1=a:1"], flags].concat()).unwrap();
    assert_eq!(config(&["--listen=0.0.0.0:6379"]).client_address().to_string(), "a:6379");
    assert_eq!(config(&["--listen=b:1"]).client_address().to_string(), "b:1");
    assert_eq!(config(&["--listen=b:1", "--advertise=c:2"]).client_address().to_string(), "c:2");
}

#[test]
fn the_servers_of_a_machine_advertise_its_name() {
    let machine = serve(&["--machines=a", "--groups=2", "--data=d", "--listen=0.0.0.0:6379"]).unwrap();
    let assignment = Assignment { group: 2, id: 1, name: "a".to_owned(), ..Assignment::default() };
    assert_eq!(machine.assigned(assignment).unwrap().advertise.unwrap().to_string(), "a:6399");
}

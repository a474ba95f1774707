//! The credentials of a role. Their issuer is a mock on loopback.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use jiff::{SignedDuration, Timestamp};
use quorate_harness::{Cluster, assert_says, eventually, ok, quorate, wait_for};
use tempfile::TempDir;

use crate::backup::archive::Keeper;
use crate::backup::series::Store;

const PLACE: &str = "s3://backups/archive";

/// An HTTP server that records its requests.
struct Mock {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// `answer` gets the number of the request, from 1 on, and returns the status and the body.
    fn start(answer: impl Fn(usize) -> (u16, String) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let requests = Arc::clone(&mock.requests);
        std::thread::spawn(move || {
            for (mut stream, number) in listener.incoming().flatten().zip(1..) {
                let Ok(request) = read_request(&stream) else { continue };
                requests.lock().unwrap().push(request);
                let (status, body) = answer(number);
                let head =
                    format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}", body.len());
                // The program may have ended.
                let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
            }
        });
        mock
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn read_request(stream: &TcpStream) -> std::io::Result<String> {
    let (mut reader, mut request) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut request)? > "\r\n".len() {}
    let length =
        request.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut request)?;
    Ok(request)
}

fn after(seconds: i64) -> Timestamp {
    Timestamp::now() + SignedDuration::from_secs(seconds)
}

fn from_agent(number: usize, seconds: i64) -> (u16, String) {
    let fields = serde_json::json!({
        "AccessKeyId": "key",
        "SecretAccessKey": "secret",
        "Token": format!("session-{number}"),
        "Expiration": after(seconds).to_string(),
    });
    (200, fields.to_string())
}

/// Removes all keys and HTTP proxies from the environment, and sets these variables.
fn with_role(mut command: Command, home: &TempDir, variables: &[(&str, &str)]) -> Command {
    let inherited = std::env::vars().map(|(name, _)| name).filter(|name| name != "AWS_ENDPOINT_URL");
    for name in inherited.filter(|name| name.starts_with("AWS_") || name.to_lowercase().ends_with("_proxy")) {
        command.env_remove(name);
    }
    command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
    command.env("HOME", home.path()).current_dir(home.path()).envs(variables.iter().copied());
    command
}

/// Asks a store that has no files for a file. Returns the error, and the requests to that store.
fn verify(variables: &[(&str, &str)]) -> (String, Vec<String>) {
    let (home, store) = (TempDir::new().unwrap(), Mock::start(|_| (404, String::new())));
    fs::write(home.path().join("token"), "a.b+c\n").unwrap();
    let mut command = with_role(quorate(), &home, variables);
    let output = command.env("AWS_ENDPOINT_URL", &store.url).args(["verify", "s3://backups/a.snap"]).output();
    (String::from_utf8(output.unwrap().stderr).unwrap(), store.requests())
}

#[test]
fn a_web_identity_token_is_exchanged_for_credentials() {
    let sts = Mock::start(|number| {
        let fields = format!(
            "<SessionToken>a/b=</SessionToken><SecretAccessKey>secret</SecretAccessKey>\n\
             <Expiration>{}</Expiration><AccessKeyId>Key</AccessKeyId>",
            after(3600)
        );
        if number == 1 { (503, String::new()) } else { (200, format!("<Credentials>{fields}</Credentials>")) }
    });
    let role = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/archive"),
        ("AWS_ENDPOINT_URL_STS", &sts.url),
    ];
    let (said, requests) = verify(&role);
    assert_says(
        requests.first().expect(&said),
        &["X-Amz-Credential=Key%2F", "X-Amz-Security-Token=a%2Fb%3D&"],
    );
    let form = ["POST / ", "Action=AssumeRoleWithWebIdentity", "role%2Farchive", "WebIdentityToken=a.b%2Bc"];
    assert_says(&sts.requests()[1], &form);

    // Keys have priority.
    let (_, requests) =
        verify(&[&role[..], &[("AWS_ACCESS_KEY_ID", "Own"), ("AWS_SECRET_ACCESS_KEY", "s")]].concat());
    assert_says(&requests[0], &["X-Amz-Credential=Own%2F"]);
    assert_eq!(sts.requests().len(), 2);
}

#[test]
fn a_role_without_an_address_names_the_missing_variable() {
    let web = [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "role")];
    for (variables, advice) in [
        (&web[..], "set AWS_ENDPOINT_URL_STS"),
        (&web[..1], "set AWS_ROLE_ARN"),
        (&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role")], "set AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        (&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "/role")], "write a URL"),
        (&[], "A role needs"),
    ] {
        let (said, requests) = verify(variables);
        assert_says(&said, &[advice]);
        assert_eq!(requests, [""; 0]);
    }
}

#[test]
fn a_role_needs_only_the_host_of_its_agent_and_replaces_a_missing_default_profile() {
    let agent = Mock::start(|number| from_agent(number, 3600));
    let role = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/task"),
        ("AWS_SHARED_CREDENTIALS_FILE", "token"),
        ("AWS_PROFILE", "named"),
    ];
    assert_says(&verify(&role).0, &["[named] has no aws_access_key_id"]);
    let (said, requests) = verify(&role[..3]);
    assert_says(requests.first().expect(&said), &["session-1"]);
    assert_says(&agent.requests()[0], &["GET /v2/task "]);
}

#[test]
fn an_issuer_that_gives_no_credentials_is_named_without_secrets() {
    let proxy = Mock::start(|_| (502, String::new()));
    for (status, body, reason) in [
        (403, r#"{"code": "AccessDenied", "message": "no\nassociation"}"#, "AccessDenied: no association"),
        (400, "Service account token cannot be empty\n", "Service account token cannot be empty"),
        (200, r#"{"AccessKeyId": "key", "SecretAccessKey": "hidden"}"#, "the answer lacks Token"),
    ] {
        let agent = Mock::start(move |_| (status, body.to_owned()));
        let (said, _) = verify(&[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent.url),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "hidden"),
            ("ALL_PROXY", &proxy.url),
        ]);
        assert_says(&said, &[&agent.url, "AWS_CONTAINER_CREDENTIALS_FULL_URI", reason]);
        assert!(!said.contains("hidden"), "{said}");
    }
    assert_eq!(proxy.requests(), [""; 0]);
}

#[test]
fn an_archiver_renews_the_credentials_of_its_role() {
    let (mut store, home, cluster) = (Store::start(), TempDir::new().unwrap(), Cluster::start(1));
    let token = home.path().join("token");
    fs::write(&token, "first").unwrap();
    // The first renewal fails. The credentials from the second renewal last.
    let agent = Mock::start(|number| match number {
        1 => from_agent(number, 4),
        2 => (500, String::new()),
        _ => from_agent(number, 3600),
    });
    let role = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"),
    ];
    let flags = ["--servers", &cluster.addresses(), "--to", PLACE];
    let _keeper = Keeper::start_as(&mut with_role(store.command(), &home, &role), home.path(), &flags);
    let mut client = cluster.server(0).client();
    // The store has refused nothing, so only the time causes these requests.
    eventually("a renewal", || {
        assert_eq!(client.call(&["SET", "before", "1"]), ok());
        agent.requests().len() >= 3
    });
    assert_says(&agent.requests()[0], &["authorization: first\r\n"]);

    fs::write(&token, "second").unwrap();
    store.order("expire session-3");
    assert_eq!(client.call(&["SET", "after", "1"]), ok());
    wait_for("the write", || {
        Some(store.run(&["history", PLACE, "--key", "after"]).1).filter(|out| !out.is_empty())
    });
    let requests = agent.requests();
    assert_eq!(requests.len(), 4, "{requests:?}");
    assert_says(&requests[3], &["authorization: second\r\n"]);
}

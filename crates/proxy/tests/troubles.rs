//! Tests of a proxy that runs in this process, with mock servers that crash and clients that misbehave.

#![expect(clippy::unwrap_used, reason = "a failure of a test server fails the test")]

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_client::upstream::Upstream;
use quorate_harness::{SOON, free_port};
use quorate_proxy::{Address, PlainClients, Settings, run};
use quorate_resp::{
    CommandDecoder, CommandLimits, Frame, Incoming, ReplyDecoder, ReplyLimits, encode_command,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

const CLIENT_MEMORY_MAX: u64 = 50 << 20;
const MAP: &str = "$23\r\n{\"unlocated\":{\"1\":\"c\"}}\r\n";

/// The commands that the servers have received, except session commands and health checks.
type Received = Arc<Mutex<Vec<String>>>;

/// The state of one mock server.
#[derive(Default)]
struct Mock {
    received: Received,
    /// After `LAG milliseconds verdict`: the server answers health checks only from this time on, and has
    /// this verdict.
    lag: Mutex<Option<(Instant, String)>>,
}

/// Starts a mock server that stops and closes all its connections when it gets the command `CRASH`. Returns
/// its address.
async fn server(received: Received) -> Arc<str> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mock = Arc::new(Mock { received, ..Mock::default() });
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => drop(connections.spawn(serve(accepted.unwrap().0, mock.clone()))),
                Some(has_crashed) = connections.join_next() => if has_crashed.unwrap() { return },
            }
        }
    });
    address.into()
}

async fn serve(mut stream: TcpStream, mock: Arc<Mock>) -> bool {
    let mut decoder = CommandDecoder::new(CommandLimits::default());
    let mut input = BytesMut::new();
    decoder.set_authenticated(true);
    loop {
        while let Some(Incoming::Command(command)) = decoder.decode(&mut input).unwrap() {
            let words: Vec<_> =
                command.arguments().iter().map(|word| String::from_utf8_lossy(word)).collect();
            let lag = mock.lag.lock().unwrap().clone();
            let verdict = lag.as_ref().map_or("Healthy", |(_, verdict)| verdict).replace('_', " ");
            let verdict = format!("*1\r\n+{verdict}\r\n");
            if let Some((end, _)) = lag.filter(|_| words[0] == "DBSIZE") {
                sleep_until(end.into()).await;
            }
            let reply = match &*words[0] {
                "LAG" => {
                    let end = Instant::now() + Duration::from_millis(words[1].parse().unwrap());
                    *mock.lag.lock().unwrap() = Some((end, words[2].to_string()));
                    "+done\r\n"
                }
                "HAS-LAGGED" if mock.lag.lock().unwrap().is_some() => "+yes\r\n",
                "HAS-LAGGED" => "+no\r\n",
                "GROUP" if words.get(1).is_some_and(|word| word == "VERDICT") => &verdict,
                "GROUP" if words.get(1).is_some_and(|word| word == "MAP") => MAP,
                _ if words.last().is_some_and(|word| word == "hang-up") => return false,
                "SESSION" if words[1] == "OPEN" => "$2\r\ns1\r\n",
                "SESSION" => "+OK\r\n",
                "GROUP" if words.get(1).is_some_and(|word| word == "SHARE") => "-ERR unknown subcommand\r\n",
                "DBSIZE" | "ONCE" => ":0\r\n",
                _ => {
                    mock.received.lock().unwrap().push(words.join(" "));
                    "+done\r\n"
                }
            };
            if words[0] == "CRASH" {
                return true;
            }
            if stream.write_all(reply.as_bytes()).await.is_err() {
                return false;
            }
        }
        if !matches!(stream.read_buf(&mut input).await, Ok(1..)) {
            return false;
        }
    }
}

/// Starts a proxy for these servers, and returns a client of the proxy.
async fn proxy(servers: Vec<Arc<str>>) -> Client {
    let address = format!("127.0.0.1:{}", free_port());
    let settings = Settings {
        groups: Vec::new(),
        cluster_listen: None,
        parallel_groups: false,
        zone: "".into(),
        for_clients: None,
        plain_clients: PlainClients::Local,
        discovers: false,
        avoids_loopback: false,
        upstream: Upstream::new(servers, None, None),
        listen: vec![Address::Tcp(address.clone())],
        wait: Duration::from_secs(10),
        clients_max: quorate_proxy::ClientLimit::up_to(1_000, 1),
        threads: 1,
        client_memory_max: CLIENT_MEMORY_MAX,
        http_listen: None,
    };
    tokio::spawn(run(settings, Box::new(|| Ok(None)), std::future::pending()));
    Client::connect(&address).await
}

struct Client {
    address: String,
    stream: TcpStream,
    input: BytesMut,
}

impl Client {
    async fn connect(address: &str) -> Self {
        let begun = Instant::now();
        loop {
            if let Ok(stream) = TcpStream::connect(address).await {
                return Self { address: address.to_owned(), stream, input: BytesMut::new() };
            }
            assert!(begun.elapsed() < SOON, "the proxy does not listen on {address}");
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn call(&mut self, command: &str) -> String {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &command.split(' ').collect::<Vec<_>>());
        self.stream.write_all(&bytes).await.unwrap();
        self.receive().await
    }

    async fn receive(&mut self) -> String {
        let mut decoder = ReplyDecoder::new(ReplyLimits::default());
        loop {
            match decoder.decode(&mut self.input).unwrap() {
                Some(Frame::Simple(text) | Frame::Error(text)) => {
                    return String::from_utf8_lossy(&text).into_owned();
                }
                Some(frame) => panic!("{frame:?}"),
                None => assert!(self.stream.read_buf(&mut self.input).await.unwrap() > 0, "disconnected"),
            }
        }
    }
}

#[tokio::test]
async fn a_command_that_ends_servers_does_not_end_all_of_them() {
    let received = Received::default();
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(server(received.clone()).await);
    }
    let mut client = proxy(servers).await;
    assert_eq!(client.call("INCR n").await, "done");
    let mut other = Client::connect(&client.address).await;
    let refusal = timeout(Duration::from_secs(8), client.call("CRASH")).await.unwrap();
    assert!(refusal.starts_with("ERR not executed: two servers have crashed"), "{refusal}");
    assert_eq!(client.call("INCR n").await, "done");
    assert_eq!(other.call("GET n").await, "done");
    assert_eq!(*received.lock().unwrap(), ["INCR n", "CRASH", "CRASH", "INCR n", "GET n"]);
}

#[tokio::test]
async fn after_three_closed_connections_the_client_stays_unless_its_setting_has_failed() {
    let mut client = proxy(vec![server(Received::default()).await]).await;
    let refusal = client.call("INCR hang-up").await;
    assert!(refusal.starts_with("INDOUBT the command may have run"), "{refusal}");
    assert_eq!(client.call("INCR n").await, "done");
    client.stream.write_all(b"SELECT hang-up\r\n").await.unwrap();
    assert_eq!(timeout(SOON, client.stream.read(&mut [0; 100])).await.unwrap().unwrap(), 0);
}

/// Whether the proxy uses its server for all of this time, after that server has received this command.
async fn stays_after(command: &str, time: Duration) -> bool {
    let mut client = proxy(vec![server(Received::default()).await, server(Received::default()).await]).await;
    assert_eq!(client.call(command).await, "done");
    let begun = Instant::now();
    while begun.elapsed() < time {
        if client.call("HAS-LAGGED").await == "no" {
            return false;
        }
        sleep(Duration::from_millis(20)).await;
    }
    true
}

#[tokio::test]
async fn the_proxy_stays_with_a_server_that_is_briefly_behind() {
    assert!(stays_after("LAG 1100 Healthy", Duration::from_secs(2)).await);
}

#[tokio::test]
async fn the_proxy_leaves_a_server_that_stays_behind_or_does_not_serve() {
    assert!(!stays_after("LAG 60000 Healthy", SOON).await);
    assert!(!stays_after("LAG 1900 Not_serving", SOON).await);
}

#[tokio::test]
async fn half_sent_commands_do_not_fill_the_memory() {
    const PART_BYTES: usize = 7 << 20;
    let mut client = proxy(vec![server(Received::default()).await]).await;
    assert_eq!(client.call("INCR n").await, "done");
    let mut others = Vec::new();
    for _ in 0..3 * CLIENT_MEMORY_MAX as usize / PART_BYTES {
        let mut other = Client::connect(&client.address).await.stream;
        let begin = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", PART_BYTES + 1);
        // The proxy may close the connection meanwhile.
        let _ = other.write_all(&[begin.as_bytes(), &vec![b'v'; PART_BYTES]].concat()).await;
        others.push(other);
    }
    let mut open = 0;
    for other in &mut others {
        open += usize::from(timeout(Duration::from_millis(100), other.read_u8()).await.is_err());
    }
    assert!(
        open > 0 && open * PART_BYTES <= CLIENT_MEMORY_MAX as usize,
        "{open} of {} are left",
        others.len()
    );
    assert_eq!(client.call("INCR n").await, "done", "small clients stay");
}

/// After five starts within ten seconds, systemd stops restarting a service, unless the unit file says
/// otherwise.
#[test]
fn systemd_never_gives_up_a_service() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    for path in files.filter(|path| path.extension().is_some_and(|end| end == "service")) {
        let text = std::fs::read_to_string(&path).unwrap();
        let setting = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        if setting("Restart").is_some() && setting("StartLimitIntervalSec") != Some("0") {
            // In seconds. Any other text counts as the default.
            let pause: f64 = setting("RestartSec").and_then(|text| text.parse().ok()).unwrap_or(0.1);
            assert!(pause > 2.0, "systemd gives up {}", path.display());
        }
    }
}

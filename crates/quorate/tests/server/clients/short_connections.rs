//! Clients that connect to a proxy for one request. However a client leaves, its state goes with it.

use quorate_harness::{Client, Cluster, Machines, Server, bulk, eventually, ok, text, words};
use quorate_resp::Frame;

const LOGIN: &str = "AUTH app secret";
/// The number of clients for each way to leave.
const CLIENTS: i64 = 20;

/// The last commands of a client that has logged in and written.
const WAYS_TO_LEAVE: [&[&str]; 8] = [
    &[],
    &["QUIT"],
    &["WATCH a"],
    &["MULTI", "INCR a"],
    &["SUBSCRIBE news"],
    &["RESET", "PING"],
    &["AUTH other secret", "INCR a"],
    &["HELLO 3 AUTH other secret SETNAME worker", "INCR a"],
];

fn create_users(server: &Server) {
    let users = ["ACL SETUSER app on >secret ~* &* +@all", "ACL SETUSER other on >secret ~* &* +@all"];
    server.client().call_all(&users);
}

/// Connects, logs in, and adds 1 to `n`, which must become `count`.
#[track_caller]
fn after_a_write(proxy: &Server, count: i64) -> Client {
    let mut client = proxy.client();
    assert_eq!(client.call(&words(LOGIN)), ok());
    assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(count));
    client
}

fn blocked(proxy: &Server, count: i64) -> Client {
    let mut client = after_a_write(proxy, count);
    client.send(&["BLPOP", "jobs", "0"]);
    client
}

/// Leaves, and waits until the proxy has noticed that.
fn leave(mut client: Client) {
    client.sender().shutdown(std::net::Shutdown::Write).unwrap();
    while client.receive().is_some() {}
}

/// `groups` has one server of each group.
fn sessions_end_with_their_clients(proxy: Server, groups: &[&Server]) {
    groups.iter().for_each(|server| create_users(server));
    let most_sessions = || groups.iter().map(|server| server.number("quorate_sessions")).max().unwrap();
    let mut counts = 1..;
    for last_commands in WAYS_TO_LEAVE {
        for count in counts.by_ref().take(CLIENTS as usize) {
            let mut client = after_a_write(&proxy, count);
            for command in last_commands {
                let reply = client.call(&words(command));
                assert!(!matches!(reply, Frame::Error(_)), "{command}: {reply:?}");
            }
            leave(client);
        }
        // Each of the three logins keeps one spare session.
        eventually(&format!("few sessions after {last_commands:?}"), || most_sessions() <= 3);
    }
    counts.take(CLIENTS as usize).for_each(|count| leave(blocked(&proxy, count)));
    eventually("few sessions after blocked clients", || most_sessions() <= 3);
    assert_eq!(proxy.client().call(&["RPUSH", "jobs", "first"]), Frame::Integer(1));
    assert_eq!(proxy.client().call(&["LPOP", "jobs"]), bulk("first"));

    assert!(proxy.stop().success());
    eventually("the end of the spare sessions", || most_sessions() == 0);
}

#[test]
fn sessions_end_with_the_clients_of_one_group() {
    let server = Server::alone(&[]);
    sessions_end_with_their_clients(Server::proxy(&server.address(), &["--threads", "2"]), &[&server]);
}

#[test]
fn sessions_end_with_the_clients_of_a_sharded_cluster() {
    let machines = Machines::start(1, 2, &[]);
    sessions_end_with_their_clients(machines.proxy(&[]), &[&machines.groups[0][0], &machines.groups[1][0]]);
}

#[test]
fn a_client_with_a_login_needs_one_log_entry_for_its_write() {
    let server = Server::alone(&[]);
    create_users(&server);
    let proxy = Server::proxy(&server.address(), &[]);
    leave(after_a_write(&proxy, 1));
    let before = server.number("raft_applied");
    (2..102).for_each(|count| leave(after_a_write(&proxy, count)));
    // The server adds a few entries of its own.
    let entries = server.number("raft_applied") - before;
    assert!(entries < 150, "{entries}");
}

#[test]
fn sessions_are_closed_after_a_failover() {
    let mut cluster = Cluster::start(3);
    create_users(cluster.server(0));
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let workers: Vec<Client> = (1..=CLIENTS).map(|count| blocked(&proxy, count)).collect();
    let waiting = || (0..3).map(|at| cluster.server(at).number("blocked_clients")).sum::<u64>();
    eventually("the workers", || waiting() == CLIENTS as u64);
    let used = (0..3).max_by_key(|at| cluster.server(*at).number("blocked_clients")).unwrap();
    drop(workers);
    cluster.take(used).kill();
    eventually("the end of the sessions", || cluster.server((used + 1) % 3).number("quorate_sessions") == 0);
}

/// Regression: after `RESET`, anonymous clients got the session of the user, and `NOPERM` for each write.
#[test]
fn nothing_of_a_client_reaches_a_later_client() {
    let server = Server::alone(&[]);
    create_users(&server);
    let proxy = Server::proxy(&server.address(), &[]);
    // A proxy shares no connections, so the outer proxy keeps TCP connections for later clients.
    let outer = Server::proxy(&proxy.address(), &["--no-discovery"]);
    for entrance in [proxy.port, outer.port] {
        let mut first = Client::connect(entrance);
        first.call_all(&[LOGIN, "SET n 1"]);
        assert_eq!(first.call(&["RESET"]), Frame::simple("RESET"));
        first.call_all(&["SET n 2", "CLIENT SETINFO LIB-NAME earlier", "CLIENT SETNAME earlier"]);
        leave(first);

        let mut second = Client::connect(entrance);
        assert_eq!(second.call(&["INCR", "n"]), Frame::Integer(3));
        let info = text(&second.call(&["CLIENT", "INFO"]));
        assert!(info.contains("user=default") && !info.contains("earlier"), "{info}");
    }
}

#[test]
fn a_client_can_be_killed_by_the_id_that_it_was_told() {
    let server = Server::alone(&[]);
    let proxy = Server::proxy(&server.address(), &["--threads", "2"]);
    let (mut killer, mut bystander) = (proxy.client(), proxy.client());
    bystander.call(&["CLIENT", "ID"]);
    for (question, is_blocked) in
        [("CLIENT ID", false), ("CLIENT ID", true), ("CLIENT INFO", false), ("HELLO 3", false)]
    {
        let mut victim = proxy.client();
        let name = format!("victim-{question}-{is_blocked}").replace(' ', "-");
        assert_eq!(victim.call(&["CLIENT", "SETNAME", &name]), ok());
        victim.call(&words(question));
        if is_blocked {
            victim.send(&["BLPOP", "jobs", "0"]);
            eventually("the blocked client", || server.number("blocked_clients") == 1);
        }
        let list = text(&killer.call(&["CLIENT", "LIST"]));
        let line = list.lines().find(|line| line.contains(&name)).unwrap();
        let id = line.split(['=', ' ']).nth(1).unwrap();
        assert_eq!(killer.call(&["CLIENT", "KILL", "ID", id]), Frame::Integer(1));
        assert_eq!(victim.receive(), None, "{question}");
    }
    assert_eq!(bystander.call(&["INCR", "n"]), Frame::Integer(1));
}

#[test]
fn a_spare_session_spares_no_client_its_login() {
    let server = Server::alone(&[]);
    create_users(&server);
    let (mut admin, proxy) = (server.client(), Server::proxy(&server.address(), &[]));
    admin.call_all(&["AUTH other secret", "ACL SETUSER default off"]);
    leave(after_a_write(&proxy, 1));
    assert_eq!(admin.call(&["ACL", "DELUSER", "app"]), Frame::Integer(1));
    let mut client = proxy.client();
    client.is_refused(&words(LOGIN), "WRONGPASS");
    client.is_refused(&["INCR", "n"], "NOAUTH");
    // The spare session has ended with its user.
    admin.call_all(&["ACL SETUSER app on >secret ~* +@all"]);
    after_a_write(&proxy, 2);
}

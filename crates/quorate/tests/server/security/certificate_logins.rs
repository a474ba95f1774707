//! Clients that log in with their certificates, at a server and through the proxy of a machine.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::BytesMut;
use quorate_harness::{
    Cluster, Fleet, Outcome as _, Plan, Server, assert_says, eventually, free_port, host, succeeds, wait_for,
};
use quorate_multiplex::{Multiplexer, Side};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd,
};
use rustls::{ClientConnection, StreamOwned};

use super::client_tls::Certificates;

/// The name in the certificates of proxies.
const PROXY_NAME: &str = "proxy.server.quorate.internal";

/// The certificate of a client and its key, in PEM.
type Identity = (String, String);

/// An authority for clients, which is not that of the servers.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Identity {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    fn named(&self, name: &str) -> Identity {
        self.issue(name, |_| {})
    }
}

/// A port for clients, and the authority of its certificate.
struct Entrance {
    address: (String, u16),
    authority: Vec<u8>,
}

struct Connection(BufReader<StreamOwned<ClientConnection, TcpStream>>);

impl Entrance {
    fn connect(&self, identity: &Identity) -> Connection {
        self.connect_with(&self.tls(identity))
    }

    /// Connections with the same settings resume a TLS session if the other side allows that.
    fn tls(&self, (certificate, key): &Identity) -> quorate_client::Tls {
        quorate_client::Tls::new(&self.authority, Some((certificate.as_bytes(), key.as_bytes()))).unwrap()
    }

    fn connect_with(&self, tls: &quorate_client::Tls) -> Connection {
        let tls = ClientConnection::new(Arc::clone(tls.config()), "localhost".try_into().unwrap()).unwrap();
        Connection(BufReader::new(StreamOwned::new(tls, TcpStream::connect(&self.address).unwrap())))
    }

    /// The answer to this command on a virtual connection that is opened in the name of `user`.
    fn ask_as_proxy(&self, identity: &Identity, user: &str, command: &str) -> String {
        self.ask_as_proxy_with(&self.tls(identity), user, command)
    }

    fn ask_as_proxy_with(&self, tls: &quorate_client::Tls, user: &str, command: &str) -> String {
        let Connection(mut stream) = self.connect_with(tls);
        let mut multiplexer = Multiplexer::new(Side::Proxy);
        let id = multiplexer.open_named(user.len().try_into().unwrap()).unwrap();
        multiplexer.write(id, user.as_bytes(), format!("{command}\r\n").as_bytes()).unwrap();
        stream.get_mut().write_all(multiplexer.output()).unwrap();
        let (mut answer, mut bytes) = (BytesMut::new(), [0; 1_024]);
        while answer.is_empty() {
            let count = stream.read(&mut bytes).unwrap();
            assert!(count > 0, "the server has closed the connection");
            multiplexer.receive(&bytes[..count]).unwrap();
            multiplexer.take(id, &mut answer).unwrap();
        }
        String::from_utf8_lossy(&answer).into_owned()
    }
}

impl Connection {
    /// The first line of the answer, or the text of a string, or the error of the connection.
    fn ask(&mut self, command: &str) -> String {
        let mut line = String::new();
        let mut asked = self
            .0
            .get_mut()
            .write_all(format!("{command}\r\n").as_bytes())
            .and_then(|()| self.0.read_line(&mut line));
        if line.starts_with('$') && line != "$-1\r\n" {
            line.clear();
            asked = self.0.read_line(&mut line);
        }
        asked.map_or_else(|error| format!("no answer: {error}"), |_| line.trim_end().to_owned())
    }
}

/// The user `default` needs no password, so a client that fell back to it could do everything.
fn logs_in_only_the_named_user(entrance: &Entrance, authority: &Authority) {
    let mut admin = entrance.connect(&authority.named("default"));
    eventually("the cluster", || admin.ask("ACL SETUSER shop on ~shop:* +@all -@admin") == "+OK");
    assert_eq!(admin.ask("ACL SETUSER clerk on >secret ~* +@all"), "+OK");
    let mut shop = entrance.connect(&authority.named("shop"));
    assert_eq!([shop.ask("SET shop:k v"), shop.ask("ACL WHOAMI")], ["+OK", "shop"]);
    assert_says(&shop.ask("SET k v"), &["NOPERM"]);
    assert_eq!([shop.ask("AUTH clerk secret"), shop.ask("SET k v")], ["+OK", "+OK"]);
    assert_eq!([shop.ask("RESET"), shop.ask("ACL WHOAMI")], ["+RESET", "shop"]);
    // A proxy keeps the connection of a client that has left, but only for the same user.
    for _ in 0..3 {
        assert_eq!(entrance.connect(&authority.named("clerk")).ask("SET shop:k w"), "+OK");
        assert_says(&entrance.connect(&authority.named("nobody")).ask("SET shop:k x"), &["NOAUTH"]);
    }

    let expired = authority.issue("shop", |params| params.not_after = date_time_ymd(2020, 1, 1));
    for refused in [Authority::new().named("shop"), expired] {
        assert_says(&entrance.connect(&refused).ask("GET shop:k"), &["no answer"]);
    }
    for name in ["", "shop\0", "shop default", "shop\r\n", &"x".repeat(256)] {
        assert_says(
            &entrance.connect(&authority.named(name)).ask("GET shop:k"),
            &["must name a user in its common name"],
        );
    }
    let claims_proxy = |params: &mut CertificateParams| {
        params.subject_alt_names.push(SanType::DnsName(PROXY_NAME.try_into().unwrap()));
    };
    assert_eq!(entrance.connect(&authority.issue("shop", claims_proxy)).ask("ACL WHOAMI"), "shop");

    for (change, answer) in
        [("SETUSER shop off", "NOAUTH"), ("SETUSER shop on", "w"), ("DELUSER shop", "does not exist")]
    {
        assert!(!admin.ask(&format!("ACL {change}")).starts_with('-'));
        assert_says(&shop.ask("GET shop:k"), &[answer]);
    }
    assert_eq!(shop.ask("RESET"), "+RESET");
    assert_says(&shop.ask("SET shop:k x"), &["NOAUTH"]);
}

/// Regression: a resumed TLS session logged in without a check of the certificate, and got a new ticket.
fn refuses_a_certificate_as_soon_as_it_has_expired(entrance: &Entrance, authority: &Authority) {
    // The machine may be so busy that the first connection comes too late.
    let tls = wait_for("a login with a certificate that expires soon", || {
        let expiry = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(2);
        let tls = entrance.tls(&authority.issue("default", |params| params.not_after = expiry));
        (entrance.connect_with(&tls).ask("PING") == "+PONG").then_some(tls)
    });
    eventually("the refusal", || entrance.connect_with(&tls).ask("PING").contains("CertificateExpired"));
}

fn start_server(
    certificates: &Certificates,
    authority: &Authority,
    field: &str,
) -> (Cluster, Server, Entrance) {
    let (key, clients) = (certificates.path("cluster.key"), certificates.path("clients.crt"));
    let of_servers = fs::read_to_string(certificates.path("ca.crt")).unwrap();
    fs::write(&clients, authority.0.pem() + &of_servers).unwrap();
    let cluster =
        Cluster::plan(1, &["--cluster-key", &key, "--client-ca", &clients, "--client-cert-user", field]);
    let server = cluster.plans[0].start();
    let address = ("127.0.0.1".to_owned(), server.port);
    (cluster, server, Entrance { address, authority: of_servers.into() })
}

#[test]
fn a_server_logs_in_the_user_of_a_certificate_and_believes_only_a_proxy() {
    let (certificates, authority) = (Certificates::create(), Authority::new());
    let (_cluster, _server, entrance) = start_server(&certificates, &authority, "cn");
    logs_in_only_the_named_user(&entrance, &authority);
    refuses_a_certificate_as_soon_as_it_has_expired(&entrance, &authority);

    let impostor = authority.issue("clerk", |params| {
        params.subject_alt_names.push(SanType::DnsName(PROXY_NAME.try_into().unwrap()));
    });
    assert_says(
        &entrance.ask_as_proxy(&impostor, "default", "ACL WHOAMI"),
        &["only a proxy of this cluster"],
    );
    assert_says(&entrance.ask_as_proxy(&impostor, "", "ACL WHOAMI"), &["clerk"]);
    // With --peer-certs, the proxy of a machine has the certificate of its servers.
    let directory = certificates.path("server");
    succeeds(&[
        "certs",
        "issue",
        "2",
        "--cluster-key",
        &certificates.path("cluster.key"),
        "--out",
        &directory,
    ]);
    let [certificate, key] =
        ["tls.crt", "tls.key"].map(|file| fs::read_to_string(format!("{directory}/{file}")).unwrap());
    let proxy = (certificate, key);
    assert_eq!(entrance.connect(&authority.named("clerk")).ask("ACL SETUSER default off"), "+OK");
    assert_says(&entrance.ask_as_proxy(&proxy, "clerk", "ACL WHOAMI"), &["clerk"]);
    assert_says(&entrance.ask_as_proxy(&proxy, "a b", "ACL WHOAMI"), &["invalid name"]);
    assert_says(&entrance.ask_as_proxy(&proxy, "", "GET k"), &["NOAUTH"]);
    assert_says(&entrance.connect(&proxy).ask("GET k"), &["NOAUTH"]);
}

#[test]
fn the_uri_of_a_certificate_can_name_the_user() {
    let (certificates, authority) = (Certificates::create(), Authority::new());
    let (_cluster, _server, entrance) = start_server(&certificates, &authority, "uri");
    let uri = "spiffe://example.org/shop";
    let shop = authority
        .issue("default", |params| params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap())));
    eventually("the cluster", || {
        entrance.connect(&shop).ask("GET k").contains(&format!("names the user {uri},"))
    });
    assert_says(
        &entrance.connect(&authority.named("default")).ask("GET k"),
        &["in its URI, but it has none"],
    );
    let (_directory, plan) = Plan::temporary();
    assert_says(&plan.with_flags(&["--client-cert-user", "cn"]).refused().1, &["needs --client-ca"]);
}

#[test]
fn the_proxy_of_a_machine_names_the_user_of_a_certificate() {
    let (mut fleet, authority) = (Fleet::plan(2), Authority::new());
    let clients = fleet.path("clients.crt");
    fs::write(&clients, authority.0.pem()).unwrap();
    fleet.settings = format!("client-ca = {clients:?}\nclient-cert-user = \"cn\"\n");
    let fleet = fleet.founded();
    let of_servers = fs::read(fleet.path("etc/ca.crt")).unwrap();
    let entrance = Entrance { address: (host(1), fleet.ports[0]), authority: of_servers };
    logs_in_only_the_named_user(&entrance, &authority);
    refuses_a_certificate_as_soon_as_it_has_expired(&entrance, &authority);
    // The proxy logs at most one refusal a second.
    let stranger = Authority::new().named("shop");
    eventually("the reason in the log", || {
        entrance.connect(&stranger).ask("PING");
        fleet
            .logs()
            .lines()
            .any(|line| line.contains("refused client") && line.contains("invalid peer certificate"))
    });
}

/// Three machines with a password for `admin`, whose clients have certificates from another authority.
fn fleet_with_client_ca(groups: u8, authority: &Authority, settings: &str) -> Fleet {
    let mut fleet = Fleet::plan(groups);
    let (clients, password) = (fleet.path("clients.crt"), fleet.path("etc/admin-password"));
    fs::write(&clients, authority.0.pem()).unwrap();
    fleet.settings = format!(
        "client-ca = {clients:?}\nclient-cert-user = \"cn\"\nadmin-password-file = {password:?}\n{settings}"
    );
    fleet.founded()
}

#[test]
fn with_optional_certificates_a_client_without_one_needs_its_password() {
    for groups in [1, 2] {
        let authority = Authority::new();
        let fleet = fleet_with_client_ca(groups, &authority, "client-cert-optional = true\n");
        let of_servers = fs::read(fleet.path("etc/ca.crt")).unwrap();
        let anonymous = quorate_client::Tls::new(&of_servers, None).unwrap();
        let entrance = Entrance { address: (host(1), fleet.ports[0]), authority: of_servers };
        let mut admin = entrance.connect(&authority.named("admin"));
        eventually("the cluster", || admin.ask("ACL SETUSER worker on ~* +@all") == "+OK");
        assert_eq!(admin.ask("ACL SETUSER cache on >secret ~* +@all"), "+OK");
        // A proxy keeps the connection of a client that has left.
        for _ in 0..3 {
            assert_eq!(entrance.connect(&authority.named("worker")).ask("SET k v"), "+OK");
            assert_says(&entrance.connect_with(&anonymous).ask("SET k w"), &["NOAUTH"]);
        }
        let mut cache = entrance.connect_with(&anonymous);
        assert_says(&cache.ask("AUTH worker \"\""), &["WRONGPASS"]);
        assert_eq!([cache.ask("AUTH cache secret"), cache.ask("GET k")], ["+OK", "v"]);
        assert_says(&entrance.connect(&Authority::new().named("worker")).ask("PING"), &["no answer"]);
        if groups == 1 {
            assert_says(&entrance.ask_as_proxy_with(&anonymous, "worker", "GET k"), &["NOAUTH"]);
        }
        assert_eq!(fleet.succeeds(2, "get k").trim(), "v");
    }
}

/// Regression: with `client-ca`, `status`, the backups and the archiver were locked out.
#[test]
fn the_tools_on_a_machine_pass_client_ca_and_still_need_their_password() {
    for groups in [1, 2] {
        let fleet = fleet_with_client_ca(groups, &Authority::new(), "");
        for command in ["put k v", "status", "databases list", "backup --out backup"] {
            fleet.succeeds(1, command);
        }
        let proxy = format!("proxy --check --listen 127.0.0.1:{}", free_port());
        assert!(!fleet.run(1, &proxy).1.contains("with TLS"), "a proxy takes nothing from the settings");
        fs::write(fleet.path("etc/admin-password"), "outdated").unwrap();
        fleet.run(1, "status").failed_with("the file admin-password");
        fs::remove_file(fleet.path("etc/admin-password")).unwrap();
        fleet.run(1, "get k --timeout 1s").failed_with("NOAUTH");
    }
}

#[test]
fn the_tools_on_a_machine_without_the_cluster_key_show_its_peer_certificate() {
    let (mut fleet, authority) = (Fleet::plan(1), Authority::new());
    let (clients, password) = (fleet.path("clients.crt"), fleet.path("etc/admin-password"));
    fs::write(&clients, authority.0.pem()).unwrap();
    fleet.settings = format!(
        "client-ca = {clients:?}\nadmin-password-file = {password:?}\npeer-certs = \"{}\"\n",
        fleet.path("{host}").display()
    );
    let of_servers = Authority::new();
    for host in (1..=3).map(host) {
        let (certificate, key) = of_servers.issue("server", |params| {
            let name = SanType::DnsName("server.quorate.internal".try_into().unwrap());
            params.subject_alt_names = vec![name, SanType::IpAddress(host.parse().unwrap())];
        });
        fs::create_dir(fleet.path(&host)).unwrap();
        for (name, content) in [("tls.crt", certificate), ("tls.key", key), ("ca.crt", of_servers.0.pem())] {
            fs::write(fleet.path(&host).join(name), content).unwrap();
        }
    }
    let fleet = fleet.founded();
    for command in ["put k v", "status", "backup --out backup"] {
        fleet.succeeds(1, command);
    }
    fs::write(fleet.path(&format!("{}/tls.key", host(1))), "damaged").unwrap();
    fleet.run(1, "get k").failed_with("the certificate of this machine");
}

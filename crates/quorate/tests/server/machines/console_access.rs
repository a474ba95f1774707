//! Who may see what on the HTTP port of a sharded machine.

use quorate_harness::{
    Fleet, Server, ask, ask_at, ask_with, assert_says, eventually, in_namespaces, ok, outer_address, quorate,
    succeeds,
};
use quorate_resp::Frame;

use crate::operation::console::{BROWSER_PACKAGES, browse};
use crate::support::programs::node_packages;

/// The keys of group 1 on the machine of `alone`.
const KEYS: &str = "/groups/1/servers/1/data?SCAN+0";

/// One machine with two groups, whose port for clients is on this host.
fn alone(fleet: &Fleet, host: &str, flags: &[&str]) -> Server {
    let [listen, peer, http] = fleet.ports;
    let mut command = quorate();
    command.args(["serve", "--id", "1", "--groups", "2", "--peers", &format!("1=127.0.0.1:{peer}")]);
    command.args(["--listen", &format!("{host}:{listen}"), "--http-listen", &format!("0.0.0.0:{http}")]);
    let mut machine = fleet.spawn(command.args(flags).arg("--data").arg(fleet.data(1)));
    machine.ready_line();
    machine
}

#[test]
fn one_login_opens_each_group_with_the_permissions_of_the_user_needs_namespaces() {
    node_packages(&BROWSER_PACKAGES);
    in_namespaces(|| {
        let (fleet, outer) = (Fleet::plan(2), outer_address().to_string());
        let (file, http) = (fleet.path("etc/admin-password"), fleet.ports[2]);
        let machine =
            alone(&fleet, "0.0.0.0", &["--plain-clients", "--admin-password-file", file.to_str().unwrap()]);
        let (mut admin, password) = (machine.client(), std::fs::read_to_string(file).unwrap());
        eventually("the user admin", || admin.call(&["AUTH", "admin", password.trim()]) == ok());
        // One group is enough for a login, but a new user needs both.
        eventually("both groups", || admin.call(&["DBSIZE"]) == Frame::Integer(0));
        let key = "<img src=x onerror=alert(1)>";
        admin.call_all(&[
            "ACL SETUSER monitor on >secret +info",
            "ACL SETUSER viewer on >secret ~* +info +servers +select +scan +type +pttl +memory|usage",
        ]);
        for database in ["1", "2"] {
            assert_eq!([admin.call(&["SELECT", database]), admin.call(&["SET", key, "v"])], [ok(), ok()]);
        }
        assert_eq!(
            browse("machine_login.cjs", &[format!("http://{outer}:{http}/"), key.to_owned()]),
            "login ok\n"
        );

        assert_eq!(["/machines", "/metrics", KEYS].map(|path| ask_at(&outer, http, path).0), [401; 3]);
        assert_eq!(["/machines", "/metrics", KEYS].map(|path| ask(http, path).0), [200, 200, 401]);
    });
}

/// The servers would take the supervisor for a local client, who needs no password.
#[test]
fn other_machines_see_no_group_whose_servers_trust_this_machine_needs_namespaces() {
    in_namespaces(|| {
        let fleet = Fleet::plan(2);
        let (_machine, http) = (alone(&fleet, "127.0.0.1", &["--plain-clients"]), fleet.ports[2]);
        eventually("the keys", || ask(http, KEYS).0 == 200);
        for path in ["/machines", KEYS] {
            let (status, why) = ask_at(&outer_address().to_string(), http, path);
            assert!(
                status == 403 && why.contains("--listen is a loopback address"),
                "{path}: {status} {why}"
            );
        }
    });
}

#[test]
fn the_port_of_a_machine_has_the_guards_of_a_server_needs_namespaces() {
    in_namespaces(|| {
        let fleet = Fleet::plan(2);
        let (machine, http) = (alone(&fleet, "127.0.0.1", &[]), fleet.ports[2]);
        let from_elsewhere = format!("Host: localhost:{http}\r\nOrigin: http://other.example\r\n");
        let from_image = format!("Host: localhost:{http}\r\nSec-Fetch-Site: cross-site\r\n");
        for path in ["/metrics", "/machines", KEYS] {
            eventually(path, || ask(http, path).0 == 200);
            for headers in [&from_elsewhere, &from_image, "Host: other.example\r\n"] {
                assert_eq!(ask_with(http, path, headers).0, 403, "{path} {headers}");
            }
        }
        assert_eq!(ask_with(http, "/", &from_image).0, 200, "the console of another machine has a link here");
        for query in ["SET+a+b", "GET+a", "GROUP+METRICS", ""] {
            assert_eq!(ask(http, &format!("/groups/1/servers/1/data?{query}")).0, 400, "{query}");
        }
        for server in ["3/servers/1", "1/servers/2", "1/servers/", "256/servers/1"] {
            assert_eq!(ask(http, &format!("/groups/{server}/data?INFO")).0, 404, "{server}");
        }
        assert_says(&ask(http + 20, "/data?SERVERS").1, &["group 2 of 2"]);
        assert!(machine.stop().success());

        // The certificate of the machine must not stand in for that of the browser.
        let (key, client) = (fleet.path("etc/cluster.key"), fleet.path("client"));
        let (key, client) = (key.to_str().unwrap(), client.to_str().unwrap());
        succeeds(&["certs", "client", "shop", "--cluster-key", key, "--out", client]);
        let _machine =
            alone(&fleet, "127.0.0.1", &["--cluster-key", key, "--client-ca", &format!("{client}/ca.crt")]);
        let (status, why) = ask(http, KEYS);
        assert!(status == 403 && why.contains("--client-ca"), "{status} {why}");
    });
}

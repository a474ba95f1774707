//! The identity and the attributes of a client. The state of its commands is in `quorate-frontend`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_frontend::{Client as State, Clients, Kind, Tracker};
use quorate_replica::replica::ConnectionId;

use crate::config::PortKind;
use crate::users::identity::Identity;
use crate::users::login_proof::LoginProof;

/// A connected client.
#[derive(Debug)]
pub(crate) struct Client {
    /// The id of its connection, unique in this process.
    pub(crate) id: ConnectionId,
    pub(crate) address: SocketAddr,
    /// `GROUP FOR`: the address of the client behind a proxy. The server cannot verify it, so it is shown
    /// only beside `address`, and grants nothing.
    pub(crate) forwarded: Option<SocketAddr>,
    /// The user that the client is logged in as.
    pub(crate) identity: Identity,
    /// `GROUP PROOF`. It serves for one login, because a client of a proxy could otherwise try passwords on a
    /// connection that has the proof of the proxy.
    pub(crate) proof: Option<Box<LoginProof>>,
    /// The user that the client's certificate names. `RESET` returns to that user.
    certified_user: Option<Arc<[u8]>>,
    /// The server's address of this connection.
    pub(crate) local_address: SocketAddr,
    /// `CLIENT SETNAME`.
    pub(crate) name: Bytes,
    /// `CLIENT SETINFO LIB-NAME`.
    pub(crate) library: Bytes,
    /// `CLIENT SETINFO LIB-VER`.
    pub(crate) library_version: Bytes,
    /// `CLIENT SETINFO PROXY-ID`: the id that the proxy of a sharded cluster has given to this client.
    pub(crate) proxy_id: Option<u64>,
    /// `CLIENT NO-EVICT`.
    pub(crate) is_protected: bool,
    /// The client has sent `SCRIPT DEBUG YES` or `SYNC`, and no script since.
    pub(crate) expects_debugger: bool,
    pub(crate) connected: Instant,
    /// The port to which the client has connected.
    pub(crate) port: PortKind,
    /// `CLIENT MAINT_NOTIFICATIONS`.
    pub(crate) notice: Option<Notice>,
    /// The client has sent `SENTINEL` to the Sentinel port.
    pub(crate) asks_sentinel: bool,
    /// The client's subscriptions on the Sentinel port.
    pub(crate) hears: Vec<Subscription>,
    /// The bytes that the owner has sent ahead with `GROUP SPLIT PART`.
    pub(crate) parents_entries: Vec<u8>,
    /// When the client last sent something.
    pub(crate) active: Instant,
    /// `active`, as the time since the start of the server.
    pub(crate) arrived: Duration,
    /// The name of the client's last command.
    pub(crate) last: &'static str,
}

/// The kind of notice that a client wants before this server stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The address of another server. All clients get the same kind of address, whatever kind they ask for.
    Address,
    /// Only the time of the stop. The client reconnects to the same address, such as that of a load balancer.
    Time,
}

/// A channel or a pattern that a client has subscribed to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) is_pattern: bool,
    pub(crate) name: Bytes,
}

impl Client {
    pub(crate) fn new(
        id: ConnectionId,
        identity: Identity,
        (address, local_address): (SocketAddr, SocketAddr),
        port: PortKind,
        now: Instant,
    ) -> Self {
        Self {
            id,
            certified_user: identity.certified_user().cloned(),
            identity,
            address,
            forwarded: None,
            proof: None,
            local_address,
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            proxy_id: None,
            is_protected: false,
            expects_debugger: false,
            port,
            notice: None,
            asks_sentinel: false,
            parents_entries: Vec::new(),
            hears: Vec::new(),
            connected: now,
            active: now,
            arrived: Duration::ZERO,
            last: "NULL",
        }
    }

    /// Notes that the client has sent something, at the time `arrived` after `started`.
    pub(crate) fn is_active(&mut self, started: Instant, arrived: Duration) {
        (self.active, self.arrived) = (started + arrived, arrived);
    }

    /// `RESET`: returns to the state of a new connection, but keeps the name and version of the client
    /// library.
    pub(crate) fn reset(&mut self) {
        self.identity = self.certified_user.clone().map_or_else(Identity::stranger, Identity::certified);
        self.proof = None;
        self.name = Bytes::new();
        self.proxy_id = None;
        self.is_protected = false;
        self.expects_debugger = false;
        self.notice = None;
        self.asks_sentinel = false;
        self.hears.clear();
    }

    pub(crate) fn host(&self) -> IpAddr {
        self.forwarded.unwrap_or(self.address).ip()
    }

    /// The address and the name of the client, for operators.
    pub(crate) fn label(&self) -> String {
        let proxy = self.forwarded.map(|_| format!(" via {}", self.address.ip())).unwrap_or_default();
        let label = format!("{}{proxy} {}", self.forwarded.unwrap_or(self.address), self.name.escape_ascii());
        label.trim_end().to_owned()
    }

    /// The client's line in `CLIENT LIST`.
    pub(crate) fn describe(&self, now: Instant, memory_bytes: usize, clients: &Clients) -> String {
        let count = |kind| clients.channels().of_client(self.id).map_or(0, |all| all.count_of(kind));
        let subscriptions = Kind::ALL.map(count);
        let [channels, shards, patterns] = subscriptions;
        let state = clients.get(self.id);
        let (multi, watched) = state.map(State::transaction).unwrap_or_default();
        let tracker = clients.tracking().of_client(self.id);
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={shards} multi={} \
             watch={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem={memory_bytes} \
             events=r cmd={} user={} redir={} resp={} lib-name={} lib-ver={}{}",
            self.id.0,
            self.address,
            self.local_address,
            text(&self.name),
            now.saturating_duration_since(self.connected).as_secs(),
            now.saturating_duration_since(self.active).as_secs(),
            match subscriptions {
                _ if multi.is_some() => "x",
                _ if clients.is_waiting(self.id) => "b",
                [0, 0, 0] if tracker.is_some() => "t",
                [0, 0, 0] => "N",
                _ => "P",
            },
            state.map_or(0, |state| state.database),
            multi.map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX)),
            watched,
            self.last,
            self.identity.name().escape_ascii(),
            tracker.map_or(-1, redirect),
            state.map(|state| state.protocol).unwrap_or_default().number(),
            text(&self.library),
            text(&self.library_version),
            self.forwarded.map(|address| format!(" forwarded-for={address}")).unwrap_or_default(),
        )
    }
}

/// The id of the client that receives the invalidation messages for this `CLIENT TRACKING`; 0 without
/// `REDIRECT`.
pub(crate) fn redirect(tracker: &Tracker) -> i64 {
    tracker.redirect.map_or(0, |id| i64::try_from(id.0).unwrap_or(i64::MAX))
}

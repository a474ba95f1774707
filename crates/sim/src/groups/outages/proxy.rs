//! A proxy. Each client has a connection to each group that it uses, and in a sharded cluster also the real
//! [`Router`]. This is a model of `client.rs` in `quorate-proxy`.

use bytes::{Bytes, BytesMut};
use quorate_keyspace::{Placement, Sharding};
use quorate_resp::{CommandDecoder, CommandLimits, Incoming, encode_command};
use quorate_routing::{EXTEND_EVERY_MS, GroupSet, Output, Router, SharedScripts, ToGroups};

use super::Settings;
use super::dispatch::SESSION_FACTOR;
use super::group_connection::GroupConnection;
use super::health::Health;
use super::network::{Network, Process, Socket};
use super::server::servers_of;
use crate::world::schedule::{MS, Micros, SECOND};

const EXTEND_EVERY: Micros = EXTEND_EVERY_MS * MS / SESSION_FACTOR;
/// How long a client that has left is kept while one of its commands has no answer.
const CLOSED_WAIT: Micros = 10 * SECOND;
/// How long the child of a split counts as serving before it has answered.
const YOUNG_FOR: Micros = SECOND;

pub(super) struct Proxy {
    own: Process,
    settings: Settings,
    /// The health of each group that the proxy knows.
    health: Vec<Health>,
    serving: GroupSet,
    knows_sharding: bool,
    scripts: SharedScripts,
    clients: Vec<Client>,
}

struct Client {
    socket: Socket,
    input: BytesMut,
    decoder: CommandDecoder,
    /// `None` if there is only one group.
    router: Option<Router>,
    out: Output,
    connections: Vec<Option<GroupConnection>>,
    extended_at: Micros,
    /// The client has no router, and its only group connection has ended.
    is_over: bool,
    left_at: Option<Micros>,
}

impl Proxy {
    pub(super) fn start(own: Process, settings: Settings, network: &mut Network) -> Self {
        network.listen(own);
        Self {
            own,
            settings,
            health: (1..=settings.groups - settings.splits)
                .map(|group| Health::new(own, group, network))
                .collect(),
            serving: GroupSet::default(),
            knows_sharding: !settings.learns_sharding,
            scripts: SharedScripts::default(),
            clients: Vec::new(),
        }
    }

    pub(super) fn work(&mut self, network: &mut Network) {
        network.receive_frames(self.own);
        for (group, health) in (1..).zip(&mut self.health) {
            health.work(network);
            network.watch_shared(self.own, &servers_of(group), health);
        }
        if self.settings.splits > 0 {
            self.hear_of_splits(network);
        }
        let founding = self.settings.sharding().at_founding();
        // Like the real proxy, the model accepts clients only after the first health check of each group.
        if !self.health[..founding.groups().into()].iter().all(|health| health.is_checked) {
            return;
        }
        let sharding = match self.health.len() {
            // The operator tries the choices for database 0, and a proxy may miss the last one.
            1 if (network.now() / (3 * SECOND)).is_multiple_of(2) => Placement::ALONE.sharding(),
            groups => founding.grown_to(groups as u8).expect("few groups"),
        };
        let serves = |health: &Health| health.is_well() || network.now() < health.young_until;
        let serving: GroupSet =
            (1..).zip(&self.health).filter(|(_, it)| serves(it)).map(|(group, _)| group).collect();
        let has_changed = std::mem::replace(&mut self.serving, serving) != serving;
        self.knows_sharding |= !serving.is_empty();
        for socket in network.accept(self.own) {
            let mut client = Client::new(socket, self.settings, serving, network.now());
            if let Some(router) = &mut client.router {
                router.await_sharding();
                router.share_scripts(self.scripts.clone());
                router.set_parallel_groups(self.settings.is_parallel);
            }
            self.clients.push(client);
        }
        self.clients.retain_mut(|client| {
            if let Some(router) = client.router.as_mut().filter(|_| self.knows_sharding) {
                router.learn_sharding(sharding);
            }
            if let Some(router) = client.router.as_mut().filter(|_| has_changed) {
                router.serving(serving, &mut client.out);
            }
            client.extend_session(network.now());
            let is_open = client.read_commands(network);
            while client.work_on_connections(self.own, &mut self.health, self.settings, network) {}
            network.send(client.socket, &mut client.out.client);
            let stays = (is_open || client.lingers(network))
                && !client.is_over
                && !client.router.as_ref().is_some_and(Router::is_over);
            if !stays {
                client.connections.iter_mut().flatten().for_each(|connection| connection.close(network));
                network.close(client.socket);
            }
            stays
        });
        network.send_frames(self.own);
    }

    fn hear_of_splits(&mut self, network: &mut Network) {
        let reported =
            self.health.iter_mut().filter_map(|it| it.scout.work((self.own, it.server), network)).max();
        for child in self.health.len() as u8 + 1..=reported.unwrap_or(0) {
            network.note(format_args!("{:?} hears of group {child}", self.own));
            let mut health = Health::new(self.own, child, network);
            health.young_until = network.now() + YOUNG_FOR;
            self.health.push(health);
        }
    }
}

impl Client {
    fn new(
        socket: Socket,
        Settings { groups, splits, .. }: Settings,
        serving: GroupSet,
        now: Micros,
    ) -> Self {
        Self {
            socket,
            input: BytesMut::new(),
            decoder: CommandDecoder::new(CommandLimits::default()),
            router: Sharding::new(groups - splits, false)
                .filter(|_| groups > 1)
                .map(|it| Router::new(it, serving, "", None)),
            out: Output::default(),
            connections: (0..groups).map(|_| None).collect(),
            extended_at: now,
            is_over: false,
            left_at: None,
        }
    }

    fn extend_session(&mut self, now: Micros) {
        let is_due = now >= self.extended_at + EXTEND_EVERY;
        if let Some(router) = self.router.as_mut().filter(|router| is_due && router.has_session()) {
            self.extended_at = now;
            router.extend_session(&mut self.out);
        }
    }

    /// Tells the servers that the client has left. Returns whether the proxy still waits for answers.
    fn lingers(&mut self, network: &mut Network) -> bool {
        let is_blocked = self.router.as_ref().is_none_or(Router::is_blocked);
        let waiting = self.connections.iter().flatten().filter(|it| is_blocked && it.leave(network)).count();
        let is_routing = !is_blocked && self.router.as_ref().is_some_and(|router| !router.is_idle());
        (waiting > 0 || is_routing)
            && network.now() < *self.left_at.get_or_insert(network.now()) + CLOSED_WAIT
    }

    /// Reads the commands of the client. Returns false if the client has disconnected.
    fn read_commands(&mut self, network: &mut Network) -> bool {
        let is_open = network.receive(self.socket, &mut self.input).is_ok();
        while !self.input.is_empty()
            && let Some(Incoming::Command(command)) =
                self.decoder.decode(&mut self.input).expect("valid commands")
        {
            if let Some(router) = &mut self.router {
                router.command(Ok(command.into_arguments()), &mut self.out);
            } else {
                let mut bytes = BytesMut::new();
                encode_command(&mut bytes, command.arguments());
                self.out.to_groups.push(ToGroups::Send(1, bytes.freeze()));
            }
        }
        is_open
    }

    /// Performs the router's output, and gives the router the replies. Returns whether there were any
    /// replies, which can cause more output.
    fn work_on_connections(
        &mut self,
        proxy: Process,
        health: &mut [Health],
        settings: Settings,
        network: &mut Network,
    ) -> bool {
        self.follow(proxy, settings, network);
        let (mut has_replies, known_groups) = (false, health.len() as u8);
        for (at, health) in health.iter_mut().enumerate() {
            let Some(connection) = &mut self.connections[at] else { continue };
            let group = at as u8 + 1;
            let takes_replies =
                self.router.as_ref().is_none_or(|it| it.takes_replies(group, settings.held_bytes_max));
            let replies = connection.work((takes_replies, known_groups), health, network);
            let mut has_ended = connection.is_over();
            for reply in replies {
                has_replies = true;
                self.received(group, reply);
                // Further replies on a closed group connection must not reach the router.
                let is_closed = self.out.to_groups.contains(&ToGroups::Close(group));
                self.follow(proxy, settings, network);
                if is_closed {
                    has_ended = false;
                    break;
                }
            }
            if let Some(mut connection) = self.connections[at].take_if(|_| has_ended) {
                connection.close(network);
                match &mut self.router {
                    Some(router) => router.lost(group),
                    None => self.is_over = true,
                }
            }
        }
        has_replies
    }

    fn received(&mut self, group: u8, reply: Bytes) {
        match &mut self.router {
            Some(router) => router.received(group, reply, &mut self.out),
            None => self.out.client.extend_from_slice(&reply),
        }
    }

    fn follow(&mut self, proxy: Process, settings: Settings, network: &mut Network) {
        let splits = self.router.as_ref().map_or(0, Router::splits);
        for order in self.out.to_groups.drain(..) {
            match order {
                ToGroups::Send(group, command) => {
                    self.connections[usize::from(group - 1)]
                        .get_or_insert_with(|| GroupConnection::new(proxy, (settings, splits), network))
                        .command(command);
                }
                ToGroups::Close(group) => {
                    self.connections[usize::from(group - 1)]
                        .take()
                        .iter_mut()
                        .for_each(|connection| connection.close(network));
                }
            }
        }
    }
}

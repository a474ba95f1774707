//! A proxy: a real [`Chooser`] for each group, and a real [`Forwarder`] for each client.

use bytes::BytesMut;
use quorate_client::failover::Chooser;
use quorate_forwarding::{Allowance, ClientSide, Doubts, Forwarder, GroupConnection, Process as _};
use quorate_keyspace::{Placement, Sharding};
use quorate_resp::{CommandDecoder, CommandLimits, Incoming};
use quorate_routing::{EXTEND_EVERY_MS, GroupSet, Router, SharedScripts};

use super::Settings;
use super::group::{GROUP_SIZE, servers_of};
use super::health::Prober;
use super::network::{Network, Process, Socket};
use super::scout::Scout;
use super::wiring::{Turn, Wiring};
use crate::world::outside::SESSION_FACTOR;

/// How long the child of a split counts as serving before it has answered.
const YOUNG_FOR_MS: u64 = 1_000;
/// The time between two rounds of health checks meanwhile.
const YOUNG_EVERY_MS: u64 = 20;

pub(super) struct Proxy {
    groups: Groups,
    scripts: SharedScripts,
    clients: Vec<Client>,
}

/// What the clients of a proxy share.
pub(super) struct Groups {
    pub(super) own: Process,
    pub(super) settings: Settings,
    /// The health of each group that the proxy knows.
    pub(super) health: Vec<Health>,
    pub(super) doubts: Doubts,
    pub(super) serving: GroupSet,
    pub(super) sharding: Option<Sharding>,
    /// The group connections that clients have left: whether their last commands run, and until when.
    pub(super) closing: Vec<(GroupConnection<Wiring>, bool, u64)>,
}

/// What one proxy knows about one group.
pub(super) struct Health {
    pub(super) prober: Prober,
    pub(super) scout: Scout,
    pub(super) is_hurried: bool,
    began_ms: u64,
    /// When the last round of health checks has begun, and when it has ended.
    pub(super) last_round_ms: (u64, u64),
    /// The group has just come from a split. Until this time, it counts as serving and is checked often.
    young_until_ms: u64,
}

struct Client {
    socket: Socket,
    input: BytesMut,
    decoder: CommandDecoder,
    side: ClientSide,
    forwarder: Forwarder<Wiring>,
    extended_at_ms: u64,
    is_settling: bool,
}

impl Health {
    fn new(own: Process, group: u8, young_until_ms: u64, network: &mut Network) -> Self {
        let prober =
            Prober::new(Chooser::watching(GROUP_SIZE, network.prng.draw()), own, servers_of(group).into());
        Self {
            prober,
            scout: Scout::default(),
            is_hurried: true,
            began_ms: 0,
            last_round_ms: (0, 0),
            young_until_ms,
        }
    }

    pub(super) fn is_well(&self) -> bool {
        self.prober.chooser.choice().is_well()
    }

    /// Makes the next round begin at once.
    pub(super) fn hurry(&mut self, network: &mut Network) {
        self.is_hurried = true;
        network.wake_soon(self.prober.own);
    }

    /// Returns whether the choice has changed.
    fn work(&mut self, network: &mut Network) -> bool {
        let (now_ms, chooser) = (network.now_ms(), &mut self.prober.chooser);
        let before = chooser.choice();
        let is_due = self.is_hurried
            || (self.began_ms + YOUNG_EVERY_MS..self.young_until_ms).contains(&now_ms)
            || now_ms >= chooser.next_round_at_ms(true);
        if is_due && !chooser.is_deciding() {
            chooser.begin(now_ms);
            (self.is_hurried, self.began_ms) = (false, now_ms);
        }
        let Some(decision) = self.prober.work(network) else { return false };
        self.last_round_ms = (self.began_ms, now_ms.max(1));
        self.young_until_ms *= u64::from(!self.is_well());
        if decision.choice != before {
            let chosen = self.is_well().then(|| self.prober.chosen());
            network
                .note(format_args!("{:?} chooses {chosen:?} among {:?}", self.prober.own, self.prober.peers));
        }
        decision.choice != before
    }
}

impl Groups {
    /// Checks the groups. Returns whether the clients must hear of a change.
    fn work(&mut self, network: &mut Network) -> bool {
        let (own, now_ms, mut has_changed) = (self.own, network.now_ms(), false);
        for health in &mut self.health {
            has_changed |= health.work(network);
            network.watch_shared(own, health);
        }
        let scouts = self.health.iter_mut().filter(|_| self.settings.splits > 0);
        let reported = scouts.filter_map(|it| it.scout.work((own, it.prober.chosen()), network)).max();
        for child in self.health.len() as u8 + 1..=reported.unwrap_or(0) {
            network.note(format_args!("{own:?} hears of group {child}"));
            self.health.push(Health::new(own, child, now_ms + YOUNG_FOR_MS, network));
        }
        let sharding = match self.health.len() {
            // The operator tries the choices for database 0, and a proxy may miss the last one.
            1 if (now_ms / 3_000).is_multiple_of(2) => Placement::ALONE.sharding(),
            groups => self.settings.sharding().at_founding().grown_to(groups as u8).expect("few groups"),
        };
        let serves = |health: &Health| health.is_well() || now_ms < health.young_until_ms;
        let serving: GroupSet = (1..).zip(&self.health).filter(|(_, it)| serves(it)).map(|it| it.0).collect();
        let is_known = self.sharding.is_some() || !self.settings.learns_sharding || !serving.is_empty();
        let news = (serving, is_known.then_some(sharding));
        has_changed |= (self.serving, self.sharding) != news;
        (self.serving, self.sharding) = news;
        has_changed
    }
}

impl Proxy {
    pub(super) fn start(own: Process, settings: Settings, network: &mut Network) -> Self {
        network.listen(own);
        let health =
            (1..=settings.groups - settings.splits).map(|it| Health::new(own, it, 0, network)).collect();
        let groups = Groups {
            own,
            settings,
            health,
            serving: GroupSet::default(),
            doubts: Doubts::new(network.prng.draw(), network.now_ms()),
            sharding: None,
            closing: Vec::new(),
        };
        Self { groups, scripts: SharedScripts::default(), clients: Vec::new() }
    }

    pub(super) fn work(&mut self, network: &mut Network) {
        let (own, Settings { groups, splits, .. }) = (self.groups.own, self.groups.settings);
        network.receive_frames(own);
        self.groups.doubts.tick(network.now_ms());
        let has_news = self.groups.work(network);
        // Like the real proxy, this one accepts clients only after the first health check of each group.
        if self.groups.health[..usize::from(groups - splits)].iter().any(|it| it.last_round_ms.1 == 0) {
            return;
        }
        let turn = &mut Turn { groups: &mut self.groups, network };
        let known = self.clients.len();
        for socket in turn.network.accept(own) {
            let sharding = Sharding::new(groups - splits, false).filter(|_| groups > 1);
            let mut router = sharding.map(|it| Router::new(it, turn.groups.serving, "", None));
            if let Some(router) = &mut router {
                router.await_sharding();
                router.share_scripts(self.scripts.clone());
            }
            let (input, decoder) = (BytesMut::new(), CommandDecoder::new(CommandLimits::default()));
            let (side, forwarder) = (ClientSide::default(), Forwarder::new(router, &turn.groups.doubts, b""));
            self.clients.push(Client {
                socket,
                input,
                decoder,
                side,
                forwarder,
                is_settling: false,
                extended_at_ms: turn.now_ms(),
            });
        }
        self.clients
            .iter_mut()
            .skip(if has_news { 0 } else { known })
            .for_each(|it| _ = it.forwarder.hear(turn));
        self.clients.retain_mut(|client| client.work(turn));
        for (mut connection, finishes, deadline_ms) in std::mem::take(&mut turn.groups.closing) {
            if connection.poll_end(finishes, turn).is_pending() && turn.now_ms() < deadline_ms {
                turn.groups.closing.push((connection, finishes, deadline_ms));
            } else {
                connection.relay.release_session();
                turn.network.report_sessions(&mut connection.relay, (own, connection.wiring.peer));
                turn.disconnect(&mut connection.wiring);
            }
        }
        network.send_frames(own);
    }
}

impl Client {
    /// Returns whether the client stays.
    fn work(&mut self, turn: &mut Turn<'_>) -> bool {
        self.forwarder.wake(u32::MAX);
        if self.forwarder.wake_at_ms().is_some_and(|time_ms| turn.now_ms() >= time_ms) {
            self.forwarder.tick(turn);
        }
        if !self.is_settling {
            if self.serve(turn) {
                return true;
            }
            self.is_settling = self.forwarder.leave(false, turn);
            turn.network.close(self.socket);
        }
        let stays = self.is_settling && !self.forwarder.settle(turn);
        if !stays {
            self.forwarder.finish(!turn.network.is_reset(self.socket), turn);
        }
        stays
    }

    /// Returns whether the client stays connected.
    fn serve(&mut self, turn: &mut Turn<'_>) -> bool {
        if turn.now_ms() >= self.extended_at_ms + EXTEND_EVERY_MS / SESSION_FACTOR {
            self.extended_at_ms = turn.now_ms();
            self.forwarder.extend_session(turn);
        }
        self.side.is_leaving |= turn.network.receive(self.socket, &mut self.input).is_err();
        if !self.input.is_empty() {
            let commands = std::iter::from_fn(|| match self.decoder.decode(&mut self.input) {
                Ok(Some(Incoming::Command(command))) => Some(Ok(command.into_arguments())),
                Ok(Some(Incoming::TooLarge(_)) | None) | Err(_) => None,
            });
            let count = self.forwarder.commands(commands, turn);
            self.forwarder.end_commands(count, 0, false);
        }
        let held_bytes = turn.groups.settings.held_bytes_max;
        let allowance = Allowance { held_bytes, ..Allowance::UNLIMITED };
        loop {
            self.forwarder.poll(allowance, turn);
            self.side.written_bytes += self.forwarder.out.client.len() as u64;
            turn.network.send(self.socket, &mut self.forwarder.out.client);
            if self.forwarder.conclude(self.side, allowance, turn) {
                return false;
            }
            if !self.forwarder.has_work() {
                return true;
            }
        }
    }
}

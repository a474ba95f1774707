//! The *destination* of `quorate export --to`: the masters of a Redis or Valkey Cluster, or a single server.

use std::io;
use std::ops::RangeInclusive;

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::address::Address;
use quorate_keyspace::dump::{self, Dialect};
use quorate_keyspace::slots::{SLOTS, slot_of};
use quorate_keyspace::{DATABASES, Keyspace, Record};

use super::backups::values;
use crate::import::{Questions, Source, text};
use crate::keys::{Name, Value, error_in};

/// The most keys in a batch.
const BATCH_KEYS_MAX: usize = 1_000;
/// A batch is complete once its values have this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// A value with more bytes is *large*: it is written and compared in pieces, because a master that is busy
/// with one command for too long is replaced by its replica.
const WHOLE_BYTES_MAX: usize = 16 << 20;
/// The oldest Redis that has functions, `PEXPIRETIME`, and all parts of a stream.
const REDIS_MIN: (u32, u32) = (7, 0);
/// The oldest versions whose hash fields can expire.
const REDIS_OF_FIELD_TTLS: (u32, u32) = (7, 4);
const VALKEY_OF_FIELD_TTLS: (u32, u32) = (9, 0);

pub(super) struct Destination {
    /// The server that the user has named.
    pub(super) url: Source,
    pub(super) is_clustered: bool,
    pub(super) masters: Vec<Master>,
    /// For each slot, the place of its master in `masters`.
    owners: Vec<usize>,
    /// The number of databases that all masters have, up to the number that Quorate has.
    pub(super) databases: u8,
    pub(super) dialect: Dialect,
    pub(super) has_field_ttls: bool,
}

pub(super) struct Master {
    pub(super) url: Source,
    pub(super) questions: Questions,
    slots: Vec<RangeInclusive<u16>>,
}

/// Keys for one master, with their values. A large value is alone in its batch.
pub(super) type Batch = [(Name, Value)];

/// The address and the slots of each master, sorted by address.
type Layout = Vec<(Address, Vec<RangeInclusive<u16>>)>;

impl Destination {
    /// Connects to all masters. Fails unless they can hold the data of a cluster, and accept writes.
    pub(super) fn open(url: Source) -> anyhow::Result<Self> {
        let mut first = Questions::open_to_any(&url)?;
        if first.is_quorate {
            bail!("{url} is a Quorate cluster. To copy into it, import this cluster there");
        }
        let (layout, is_clustered) = (layout(&url, &mut first)?, first.is_clustered);
        let mut all = Self {
            is_clustered,
            masters: Vec::new(),
            owners: owners(&layout).with_context(|| url.to_string())?,
            databases: DATABASES as u8,
            dialect: Dialect::Redis,
            has_field_ttls: true,
            url,
        };
        for (address, slots) in layout {
            let mut url = all.url.clone();
            url.address = address;
            all.add(Master { questions: Questions::open_to_any(&url)?, url, slots })?;
        }
        Ok(all)
    }

    fn add(&mut self, mut master: Master) -> anyhow::Result<()> {
        let (url, info) = (&master.url, master.questions.info("default")?);
        let (redis, valkey) = (version(info.text("redis_version")), version(info.text("valkey_version")));
        if redis < REDIS_MIN {
            bail!(
                "{url} has version {}, and --to needs Redis 7.0 or later, or Valkey. Write a file with --out \
                 and --for redis-6.2",
                info.text("redis_version")
            );
        }
        if info.text("role") == "slave" {
            bail!(
                "{url} is a replica: use its master, {}:{}",
                info.text("master_host"),
                info.text("master_port")
            );
        }
        self.has_field_ttls &= redis >= REDIS_OF_FIELD_TTLS || valkey >= VALKEY_OF_FIELD_TTLS;
        if valkey >= VALKEY_OF_FIELD_TTLS {
            self.dialect = Dialect::Valkey;
        }
        while self.databases > 1 && !master.questions.has_database(self.databases - 1)? {
            self.databases -= 1;
        }
        master.questions.ask(&["SELECT", "0"])?;
        self.check_open(&mut master)?;
        self.masters.push(master);
        Ok(())
    }

    /// Fails if the master refuses or pauses writes, as it does after the cutover of an import.
    fn check_open(&self, master: &mut Master) -> anyhow::Result<()> {
        // This write needs no slot, and changes nothing, because no library can have this name.
        let problem = match master.questions.try_all(&[vec!["FUNCTION", "DELETE", "quorate:missing"]]) {
            Ok(answers) if error_in(&answers).is_some_and(|text| text.starts_with("NOREPLICAS")) => {
                "refuses writes because of min-replicas-to-write"
            }
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|it: &io::Error| it.kind() == io::ErrorKind::TimedOut) =>
            {
                "lets writes wait"
            }
            answers => return answers.map(drop),
        };
        let commands = ["CONFIG SET min-replicas-to-write 0", "CONFIG REWRITE", "CLIENT UNPAUSE"];
        let commands = commands.map(|command| format!("\n  {} {command}", self.redis_cli())).concat();
        Err(anyhow!(
            "{} {problem}, as it does after the cutover of an import. Nothing was changed. Make sure that no \
             application writes there, run these commands, and repeat the export:{commands}",
            master.url
        ))
    }

    /// The command line that sends a command to all nodes. It never contains the password.
    fn redis_cli(&self) -> String {
        let Source { address, login, is_encrypted, .. } = &self.url;
        let tls = if *is_encrypted { " --tls" } else { "" };
        let login = match login {
            None => String::new(),
            Some(login) if login.user.is_empty() => " --askpass".to_owned(),
            Some(login) => format!(" --user {} --askpass", login.user),
        };
        match self.is_clustered {
            true => format!("redis-cli{tls}{login} --cluster call {address}"),
            false => format!("redis-cli{tls}{login} -h {} -p {}", address.host, address.port),
        }
    }

    /// Fails if a master has failed over or a slot has moved, because keys may then be lost.
    pub(super) fn check_layout(&mut self) -> anyhow::Result<()> {
        let before: Layout =
            self.masters.iter().map(|it| (it.url.address.clone(), it.slots.clone())).collect();
        for master in &mut self.masters {
            if layout(&master.url, &mut master.questions)? != before {
                bail!("{} has changed its masters or slots meanwhile", self.url);
            }
        }
        Ok(())
    }

    /// Hands the keys of a group to `work` in batches, each with its master. Leaves out the databases that
    /// the destination does not have.
    pub(super) fn for_each_batch(
        &mut self,
        keyspace: &Keyspace,
        mut work: impl FnMut(&mut Master, &Batch) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut batches: Vec<(Vec<(Name, Value)>, usize)> =
            self.masters.iter().map(|_| (Vec::new(), 0)).collect();
        let is_wanted = |(database, _): &(u8, Record<'_>)| *database < self.databases;
        for (database, record) in values(keyspace).filter(is_wanted) {
            let owner = self.owners[usize::from(slot_of(record.key()))];
            let payload = dump::dump_for(self.dialect, record, keyspace.seed()).into();
            let key =
                ((database, record.key().to_vec()), Value { payload, due_ms: record.meta().deadline_ms });
            if is_large(&key.1) {
                work(&mut self.masters[owner], &[key])?;
                continue;
            }
            let (batch, bytes) = &mut batches[owner];
            *bytes += key.1.payload.len();
            batch.push(key);
            if batch.len() >= BATCH_KEYS_MAX || *bytes >= BATCH_BYTES {
                work(&mut self.masters[owner], &std::mem::take(&mut batches[owner]).0)?;
            }
        }
        let rest = self.masters.iter_mut().zip(&batches).filter(|(_, (batch, _))| !batch.is_empty());
        rest.into_iter().try_for_each(|(master, (batch, _))| work(master, batch))
    }
}

impl Master {
    /// Whether this master has one of these slots.
    pub(super) fn has_any(&self, slots: &RangeInclusive<u16>) -> bool {
        self.slots.iter().any(|own| own.start() <= slots.end() && slots.start() <= own.end())
    }
}

pub(super) fn is_large(value: &Value) -> bool {
    value.payload.len() > WHOLE_BYTES_MAX
}

/// The major and the minor version. Both are 0 for an empty text.
fn version(text: &str) -> (u32, u32) {
    let mut numbers = text.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn layout(url: &Source, questions: &mut Questions) -> anyhow::Result<Layout> {
    if !questions.is_clustered {
        return Ok(vec![(url.address.clone(), vec![0..=SLOTS - 1])]);
    }
    let nodes = text(&questions.ask(&["CLUSTER", "NODES"])?);
    parse_nodes(&nodes, &url.address.host, url.is_encrypted).with_context(|| url.to_string())
}

/// Parses the reply to `CLUSTER NODES`. A node that has never met another node does not know its own address,
/// and gets `own_host`. With `prefers_names`, host names are used, because certificates are issued for them.
fn parse_nodes(nodes: &str, own_host: &str, prefers_names: bool) -> anyhow::Result<Layout> {
    let mut layout = Layout::new();
    for line in nodes.lines() {
        let malformed = || format!("an unknown line in CLUSTER NODES: {line}");
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, place, flags, _, _, _, _, _, slots @ ..] = &words[..] else { bail!(malformed()) };
        let has = |flag: &str| flags.split(',').any(|it| it == flag);
        // After a failover, the failed master stays in the list, without slots.
        if !has("master") || slots.is_empty() && (has("fail") || has("noaddr")) {
            continue;
        }
        if slots.iter().any(|range| range.starts_with('[')) {
            bail!("a slot is moving. Let it arrive, or run `redis-cli --cluster fix`");
        }
        let (ip, port) =
            place.split(['@', ',']).next().and_then(|it| it.rsplit_once(':')).with_context(malformed)?;
        let name = place.split(',').nth(1).filter(|name| prefers_names && !name.is_empty());
        let host = name.unwrap_or(if ip.is_empty() { own_host } else { ip }).to_owned();
        let range = |range: &&str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse().ok()?..=last.parse().ok().filter(|last| *last < SLOTS)?)
        };
        let slots = slots.iter().map(range).collect::<Option<_>>().with_context(malformed)?;
        layout.push((Address { host, port: port.parse().with_context(malformed)? }, slots));
    }
    layout.sort_by_key(|(address, _)| address.to_string());
    Ok(layout)
}

/// For each slot, the place of its master in the layout.
fn owners(layout: &Layout) -> anyhow::Result<Vec<usize>> {
    let owner = |slot: u16| {
        let owner = layout.iter().position(|(_, slots)| slots.iter().any(|range| range.contains(&slot)));
        owner.with_context(|| format!("no master has slot {slot}. Run `redis-cli --cluster fix`"))
    };
    (0..SLOTS).map(owner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "\
        a 10.0.0.2:7000@17000,two.example myself,master - 0 0 2 connected 0-99 101-16383\n\
        b 10.0.0.1:7000@17000 master - 0 0 1 connected 100\n\
        c 10.0.0.3:7000@17000 slave a 0 0 2 connected\n\
        d 10.0.0.4:7000@17000 master,fail - 0 0 3 disconnected\n\
        e ::1:7001@17001, master - 0 0 0 connected\n";

    #[test]
    fn all_masters_that_have_not_failed_are_found() {
        let hosts = |layout: &Layout| layout.iter().map(|(it, _)| it.host.clone()).collect::<Vec<_>>();
        let layout = parse_nodes(NODES, "here", false).unwrap();
        assert_eq!(hosts(&layout), ["10.0.0.1", "10.0.0.2", "::1"]);
        assert_eq!(owners(&layout).unwrap()[99..=101], [1, 0, 1]);
        assert_eq!(hosts(&parse_nodes(NODES, "here", true).unwrap()), ["10.0.0.1", "::1", "two.example"]);
        let alone = parse_nodes("a :7000@17000 myself,master - 0 0 0 connected 0-16383", "here", false);
        assert_eq!(hosts(&alone.unwrap()), ["here"]);
    }

    #[test]
    fn each_slot_needs_one_master() {
        let gap = parse_nodes(&NODES.replace(" 100\n", "\n"), "here", false).unwrap();
        assert!(owners(&gap).unwrap_err().to_string().starts_with("no master has slot 100"));
        let moving = parse_nodes(&NODES.replace(" 100\n", " 100 [100->-a]\n"), "here", false);
        assert!(moving.unwrap_err().to_string().starts_with("a slot is moving"));
    }
}

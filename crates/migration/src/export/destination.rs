//! The *destination* of `quorate export --to`: the masters of a Redis or Valkey Cluster, or a single server.

use std::io;
use std::ops::RangeInclusive;

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::address::Address;
use quorate_cutover::{Slots, SourceNode};
use quorate_keyspace::dump::{self, Dialect};
use quorate_keyspace::slots::{SLOTS, slot_of};
use quorate_keyspace::{DATABASES, Keyspace, Record};

use super::backups::values;
use crate::complain;
use crate::keys::{Name, Value, error_in};
use crate::source::redis_cluster::View;
use crate::source::server::{Questions, Source};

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
    slots: Slots,
}

/// Keys for one master, with their values. A large value is alone in its batch.
pub(super) type Batch = [(Name, Value)];

/// The address and the slots of each master, sorted by address.
type Layout = Vec<(Address, Slots)>;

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
            owners: Vec::new(),
            databases: DATABASES as u8,
            dialect: Dialect::Redis,
            has_field_ttls: true,
            url,
        };
        for (address, slots) in layout {
            let url = all.url.at(&address);
            match Questions::open_to_any(&url) {
                Ok(questions) => all.add(Master { url, questions, slots })?,
                // After a failover, the failed master stays in the cluster, without slots.
                Err(why) if slots.is_empty() => {
                    complain(&format!("{why:#}. It has no slots, and is left out"));
                }
                Err(why) => return Err(why),
            }
        }
        all.owners = owners(&Vec::from_iter(all.masters.iter().map(|master| &master.slots)))
            .context(all.url.to_string())?;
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
        let mut before: Layout =
            self.masters.iter().map(|it| (it.url.address.clone(), it.slots.clone())).collect();
        before.retain(|(_, slots)| !slots.is_empty());
        for master in &mut self.masters {
            let mut now = layout(&master.url, &mut master.questions)?;
            now.retain(|(_, slots)| !slots.is_empty());
            if now != before {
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
    pub(super) fn has_any(&self, mut slots: RangeInclusive<u16>) -> bool {
        slots.any(|slot| self.slots.contains(slot))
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
        return Ok(vec![(url.address.clone(), Slots::new([(0, SLOTS - 1)]))]);
    }
    let view = View::parse(url, &questions.ask(&["CLUSTER", "NODES"])?)?;
    masters_in(view, &url.address).with_context(|| url.to_string())
}

/// The masters that the node at this address knows.
fn masters_in(View { mut own, others }: View, address: &Address) -> anyhow::Result<Layout> {
    if let Some(slot) = own.moving {
        bail!("slot {slot} is moving. Let it arrive, or run `redis-cli --cluster fix`");
    }
    // A node that has never met another node does not know its own address.
    if others.is_empty() {
        own.address = address.to_string();
    }
    let masters = others.into_iter().chain([own]).filter(|node| node.is_master);
    let mut layout = Layout::new();
    for SourceNode { address, slots, .. } in masters {
        match address.parse() {
            Ok(address) => layout.push((address, slots)),
            Err(_) if slots.is_empty() => {}
            Err(_) => bail!("the master of the slots {slots} has no address"),
        }
    }
    layout.sort_by_key(|(address, _)| address.to_string());
    Ok(layout)
}

/// For each slot, the place of the master that has it.
fn owners(masters: &[&Slots]) -> anyhow::Result<Vec<usize>> {
    let owner = |slot: u16| {
        let owner = masters.iter().position(|slots| slots.contains(slot));
        owner.with_context(|| format!("no master has slot {slot}. Run `redis-cli --cluster fix`"))
    };
    (0..SLOTS).map(owner).collect()
}

#[cfg(test)]
mod tests {
    use quorate_resp::Frame;

    use super::*;

    const NODES: &str = "\
        a 10.0.0.2:7000@17000 myself,master - 0 0 2 connected 0-99 101-16383\n\
        b 10.0.0.1:7000@17000 master - 0 0 1 connected 100\n\
        c 10.0.0.3:7000@17000 slave a 0 0 2 connected\n\
        d :0@0 master,noaddr - 0 0 3 disconnected\n\
        e 10.0.0.5:7000@17000 master - 0 0 0 connected\n";

    fn layout_of(nodes: &str) -> anyhow::Result<Layout> {
        let url: Source = "redis://here:7000".parse()?;
        masters_in(View::parse(&url, &Frame::Bulk(nodes.to_owned().into()))?, &url.address)
    }

    #[test]
    fn all_masters_with_an_address_are_found() {
        let hosts = |layout: &Layout| layout.iter().map(|(it, _)| it.host.clone()).collect::<Vec<_>>();
        let layout = layout_of(NODES).unwrap();
        assert_eq!(hosts(&layout), ["10.0.0.1", "10.0.0.2", "10.0.0.5"]);
        assert_eq!(
            owners(&Vec::from_iter(layout.iter().map(|(_, slots)| slots))).unwrap()[99..=101],
            [1, 0, 1]
        );
        assert_eq!(
            hosts(&layout_of("a :7000@17000 myself,master - 0 0 0 connected 0-16383").unwrap()),
            ["here"]
        );
    }

    #[test]
    fn each_slot_needs_one_master() {
        let gap = layout_of(&NODES.replace(" 100\n", "\n")).unwrap();
        let error = owners(&Vec::from_iter(gap.iter().map(|(_, slots)| slots))).unwrap_err();
        assert!(error.to_string().starts_with("no master has slot 100"));
        let moving = layout_of(&NODES.replace("16383\n", "16383 [99->-b]\n"));
        assert!(moving.unwrap_err().to_string().starts_with("slot 99 is moving"));
    }
}

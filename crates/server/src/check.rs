//! `quorate serve --check`: tests whether a server could start with these settings, and how fast its disk is.

use std::fs::File;
use std::io::Write as _;
use std::net::{TcpListener, ToSocketAddrs as _};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, anyhow};
use quorate_basis::address::Address;
use quorate_basis::file_disk::{FileDisk, files_left};
use quorate_basis::wording::{Bytes, servers, utc};
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_storage::identity;

use crate::config::ServeConfig;
use crate::tls::Tls;
use crate::users::first_user;

/// The number of syncs that measure the disk, and the bytes written before each sync.
const SYNCS: usize = 50;
const SYNC_BYTES: usize = 4_096;
/// If the slowest sync takes longer than this, the disk can cause elections.
const SYNC_MAX: Duration = Duration::from_millis(500);

type Check = fn(&ServeConfig) -> anyhow::Result<String>;

/// Runs the checks one after the other, and yields the name and the result of each.
pub fn check(config: &ServeConfig) -> impl Iterator<Item = (&'static str, anyhow::Result<String>)> {
    let checks: [(&str, Check); 9] = [
        ("certificates", certificates),
        ("passwords", passwords),
        ("memory", memory),
        ("ports", ports),
        ("other servers", others),
        ("data directory", directory),
        ("disk space", space),
        ("disk speed", speed),
        ("clock", clock),
    ];
    checks.into_iter().map(|(name, check)| (name, check(config)))
}

fn certificates(config: &ServeConfig) -> anyhow::Result<String> {
    let tls = Tls::new(config)?;
    match tls.notice() {
        Some(notice) => Err(anyhow!(notice)),
        None => Ok(format!("valid until {}", utc(tls.expires_s().unwrap_or(0) * 1_000))),
    }
}

fn passwords(config: &ServeConfig) -> anyhow::Result<String> {
    Ok(match first_user::read_password(config)? {
        Some(_) => "there is a password for the user admin".to_owned(),
        None => "the cluster stores the passwords of its users".to_owned(),
    })
}

fn memory(config: &ServeConfig) -> anyhow::Result<String> {
    let most =
        config.memory_limit_among(config.groups_here(), config.memory_raise_of_machine()).at(LEVEL_MAX);
    let (room, available) = ServeConfig::memory_room();
    if available == 0 {
        return Ok("the size of the memory is unknown".to_owned());
    }
    if most > room {
        return Err(anyhow!(
            "--memory-max is {}, and this machine has {}. At most {} can be used for data: lower the limit, or add memory",
            Bytes(most),
            Bytes(available),
            Bytes(room)
        ));
    }
    let limit = if most == 0 { "no limit".to_owned() } else { format!("up to {}", Bytes(most)) };
    Ok(format!("{limit} for data, and this machine has {}", Bytes(available)))
}

/// Checks that all ports are free. Each port stays open until all are tested, because two settings may name
/// the same port.
fn ports(config: &ServeConfig) -> anyhow::Result<String> {
    let mut open: Vec<(&str, &Address, TcpListener)> = Vec::new();
    for (name, address) in config.ports() {
        if let Some((other, ..)) = open.iter().find(|(_, taken, _)| *taken == address) {
            return Err(anyhow!("--{name} {address} is also the address of --{other}: use another port"));
        }
        let listener = TcpListener::bind((address.host.as_str(), address.port));
        let listener = listener
            .with_context(|| format!("--{name} {address} (if this server runs now, that is the reason)"))?;
        open.push((name, address, listener));
    }
    Ok(format!(
        "{} are free",
        open.iter().map(|(_, address, _)| address.to_string()).collect::<Vec<_>>().join(", ")
    ))
}

fn others(config: &ServeConfig) -> anyhow::Result<String> {
    let all: Vec<&Address> = config.peers.values().chain(&config.join).collect();
    for Address { host, port } in &all {
        (host.as_str(), *port)
            .to_socket_addrs()
            .with_context(|| format!("the name '{host}' has no address"))?;
    }
    Ok(format!("the names of {} servers have addresses", all.len()))
}

/// Checks that a restored data directory is not used with `--join`. A directory that cannot be read passes
/// this check, because the server examines it completely when it starts.
fn directory(config: &ServeConfig) -> anyhow::Result<String> {
    let path = std::path::absolute(&config.data)?;
    let found = FileDisk::open_existing(&path).ok().and_then(|disk| identity::load(&disk).ok().flatten());
    let path = path.display();
    if !found.is_some_and(|found| found.origin.is_some() && found.cluster().is_none()) {
        return Ok(path.to_string());
    }
    if !config.join.is_empty() {
        return Err(anyhow!(
            "{path} was restored from a backup, so it can only start a new cluster: {}",
            config.restore_advice()
        ));
    }
    let servers = servers(config.peers.keys().map(|id| id.get()));
    Ok(format!(
        "{path} was restored from a backup, and the new cluster needs such a data directory on {servers}"
    ))
}

/// The data directory, or its nearest ancestor that exists.
fn existing(data: &Path) -> anyhow::Result<&Path> {
    data.ancestors()
        .map(|directory| if directory.as_os_str().is_empty() { Path::new(".") } else { directory })
        .find(|directory| directory.is_dir())
        .with_context(|| format!("no directory above {} exists", data.display()))
}

fn space(config: &ServeConfig) -> anyhow::Result<String> {
    let directory = existing(&config.data)?;
    let disk = rustix::fs::statvfs(directory).with_context(|| directory.display().to_string())?;
    if files_left(directory) == Some(0) {
        return Err(anyhow!("the file system of {} cannot have more files (`df -i`)", directory.display()));
    }
    let free_bytes = disk.f_bavail * disk.f_frsize;
    let needed_bytes = config.disk_needed(0);
    let text = format!("{} are free for {}", Bytes(free_bytes), config.data.display());
    if free_bytes < needed_bytes {
        return Err(anyhow!(
            "{text}; --disk-reserve and twice --log-max need {}. Make room, or lower --log-max",
            Bytes(needed_bytes)
        ));
    }
    Ok(text)
}

fn speed(config: &ServeConfig) -> anyhow::Result<String> {
    let directory = existing(&config.data)?;
    let path = directory.join(format!(".quorate-check-{}", std::process::id()));
    let measured = measure(&path).with_context(|| path.display().to_string());
    // An error of the measurement is more useful than an error of this cleanup.
    let _ = std::fs::remove_file(&path);
    let took = measured?;
    let (median, slowest) = (took[SYNCS / 2], took[SYNCS - 1]);
    let text = format!(
        "half of the syncs took less than {:.1} ms, the slowest {:.1} ms",
        median.as_secs_f64() * 1e3,
        slowest.as_secs_f64() * 1e3
    );
    if slowest > SYNC_MAX {
        return Err(anyhow!(
            "{text}. Writes wait for syncs, so use a faster disk, or one that nothing else uses"
        ));
    }
    Ok(text)
}

/// The time of each sync, in ascending order.
fn measure(path: &Path) -> std::io::Result<Vec<Duration>> {
    let mut file = File::create_new(path)?;
    let mut took = Vec::new();
    for _ in 0..SYNCS {
        let begun = Instant::now();
        file.write_all(&[0; SYNC_BYTES])?;
        file.sync_data()?;
        took.push(begun.elapsed());
    }
    took.sort_unstable();
    Ok(took)
}

/// Checks the wall clock. No other machine is asked, so the check only detects a clock that is behind the
/// modification times of the binary and of the data files.
fn clock(config: &ServeConfig) -> anyhow::Result<String> {
    let now = SystemTime::now();
    let program = std::env::current_exe()?;
    let files = std::fs::read_dir(&config.data).into_iter().flatten().flatten().map(|file| file.path());
    for path in files.chain([program]) {
        let modified = path.metadata().and_then(|file| file.modified()).unwrap_or(now);
        if modified > now {
            return Err(anyhow!(
                "{} was changed in the future. Set the clock, for example with `timedatectl set-ntp true`",
                path.display()
            ));
        }
    }
    Ok(format!("{}, later than all files", utc(quorate_basis::clock::now_ms())))
}

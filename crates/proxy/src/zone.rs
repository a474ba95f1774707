//! Moves the clients of a group to a server in the proxy's own zone, if that server is no slower. Traffic
//! between zones costs money, and with three voters, a follower's read needs only one round trip.
//!
//! A move disconnects subscribers, like a failover. So the server must be healthy for a while first, and the
//! proxy waits longer each time that it has to leave the zone again.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::upstream::SILENCE;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use crate::health::Health;
use crate::{Group, questions};

/// Time between two comparisons. The proxy moves if two comparisons in a row choose the same server.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
/// The longest time between two comparisons.
const COMPARE_EVERY_MAX: Duration = Duration::from_secs(600);
/// Each comparison that finds no server adds this much to the least time before the next one, up to
/// [`IN_VAIN_MAX`]. So a proxy whose zone has no copy of the group causes little work.
const IN_VAIN_STEP: Duration = Duration::from_secs(1);
const IN_VAIN_MAX: Duration = Duration::from_secs(60);
/// A move has lasted if the proxy has stayed in its zone for this long.
const LASTED_AFTER: Duration = Duration::from_secs(600);
/// The number of reads that are timed at each server. The quickest counts.
const READS: usize = 3;
/// A server is no slower if it needs at most a quarter more time, plus this much.
const NOISE: Duration = Duration::from_millis(1);

/// Returns the clients to the proxy's zone after each failover, as long as the proxy runs.
pub(crate) async fn watch(state: Arc<Group>) {
    let (health, zone) = (&state.health, &*state.settings.zone);
    if zone.is_empty() {
        return;
    }
    let (mut pause, mut found, mut choice) = (COMPARE_EVERY, None, health.choice());
    let mut in_vain = Duration::ZERO;
    loop {
        let server = health.well_server().await;
        if is_in_zone(health, server, zone).await {
            let since = Instant::now();
            // The sender lives as long as the proxy.
            let _ = choice.wait_for(|choice| choice.server != server).await;
            pause = if since.elapsed() >= LASTED_AFTER { COMPARE_EVERY } else { pause };
            (found, in_vain) = (None, Duration::ZERO);
        }
        sleep(if found.is_some() { COMPARE_EVERY } else { pause.max(in_vain) }).await;
        let before = std::mem::replace(&mut found, better_server(health, zone).await);
        in_vain = if found.is_some() { Duration::ZERO } else { (in_vain + IN_VAIN_STEP).min(IN_VAIN_MAX) };
        if let Some(near) = found.take_if(|near| before == Some(*near)) {
            info!("continuing on {}, because it is in the zone {zone}", health.servers.name(near));
            health.change_to(near);
            health.is_well(near).await;
            pause = (pause * 2).min(COMPARE_EVERY_MAX);
        }
    }
}

/// A server in this zone that is no slower than the server in use, unless the server in use is in the zone.
pub(crate) async fn better_server(health: &Health, zone: &str) -> Option<usize> {
    let choice = *health.choice().borrow();
    if zone.is_empty() || !choice.is_well() || is_in_zone(health, choice.server, zone).await {
        return None;
    }
    let current = read_time(health, choice.server).await?;
    for server in health.servers.places().into_iter().filter(|server| *server != choice.server) {
        if is_in_zone(health, server, zone).await
            && read_time(health, server).await.is_some_and(|time| time <= current + current / 4 + NOISE)
        {
            return Some(server);
        }
    }
    None
}

async fn is_in_zone(health: &Health, server: usize, zone: &str) -> bool {
    health.servers.said_by(server).await.is_some_and(|said| said.zone == zone)
}

/// How long a linearizable read takes at this server. `None` if the server does not serve. A proxy without a
/// login cannot read, so it times the way to the server, and moves only while the whole group is healthy.
async fn read_time(health: &Health, server: usize) -> Option<Duration> {
    let mut socket = timeout(SILENCE, health.servers.connect(server)).await.ok()?.ok()?.ok()?;
    let mut quickest = Duration::MAX;
    for _ in 0..READS {
        let begun = Instant::now();
        let read = questions::reads_or_is_healthy(&mut socket);
        timeout(SILENCE, read).await.ok()?.then_some(())?;
        quickest = quickest.min(begun.elapsed());
    }
    Some(quickest)
}

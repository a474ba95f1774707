//! One attempt to get a connection to a server for a client. The client's loop continues meanwhile, so that
//! it can pass on answers and notice the end of `--wait`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use crate::connector::ClientOrigin;
use crate::link::Transport;
use crate::{Group, connector};

/// A connection that takes longer causes a health check. The address of a pod that has stopped answers
/// nothing, and a proxy without clients checks its servers only every few seconds.
const CONNECT_PATIENCE: Duration = Duration::from_millis(200);

/// An attempt in progress.
pub(crate) type Attempt = Pin<Box<dyn Future<Output = Outcome> + Send>>;

pub(crate) enum Outcome {
    Connected {
        transport: Transport,
        server: usize,
        /// The commands that must come first, because an earlier client has used the transport.
        clean_up: Vec<Bytes>,
    },
    /// The attempt has failed for this reason.
    Failed(String),
}

/// Pauses, waits until a server is healthy, and connects to that server.
pub(crate) fn begin(
    group: Arc<Group>,
    origin: ClientOrigin,
    pause: Duration,
    may_use_spare: bool,
) -> Attempt {
    Box::pin(async move {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let server = group.health.well_server().await;
        // A spare connection would make the user of a certificate the default user.
        if may_use_spare
            && origin.user.is_none()
            && let Some(spare) = group.spare_sockets.own().take(server)
        {
            let clean_up = spare.clean_up(group.servers.upstream().login.as_ref());
            return Outcome::Connected { transport: Transport::Own(spare.socket), server, clean_up };
        }
        // The semaphore is never closed.
        let _place = group.connecting.acquire().await;
        let wait = Duration::from_millis(group.health.patience().for_connection_ms());
        let connected = tokio::select! {
            connected = timeout(wait, Box::pin(connector::connect(&group, server, &origin))) => connected,
            () = is_replaced(&group, server) => {
                return Outcome::Failed(format!("no connection to {}", group.servers.name(server)));
            }
        };
        match connected {
            Ok(Ok(Ok(transport))) => Outcome::Connected { transport, server, clean_up: Vec::new() },
            Ok(Ok(Err(refusal))) => Outcome::Failed(format!("the login of the proxy was refused: {refusal}")),
            Ok(Err(_)) | Err(_) => {
                // Run a health check, so that the next attempt gets a better server.
                group.health.is_well(server).await;
                Outcome::Failed(format!("no connection to {}", group.servers.name(server)))
            }
        }
    })
}

/// Returns when the health checks have chosen another server than this slow one.
async fn is_replaced(group: &Group, server: usize) {
    sleep(CONNECT_PATIENCE).await;
    group.health.is_well(server).await;
    // The sender lives as long as `group`.
    let _ = group.health.choice().wait_for(|choice| choice.server != server).await;
}

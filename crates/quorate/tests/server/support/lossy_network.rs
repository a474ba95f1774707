//! A network in front of one server, which loses replies for as long as a test wants.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use quorate_harness::Server;

#[derive(Default)]
struct State {
    loses_replies: bool,
    /// The near end of each connection.
    connections: Vec<TcpStream>,
}

pub(crate) struct LossyNetwork {
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
}

impl LossyNetwork {
    pub(crate) fn before(server: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, target) = (listener.local_addr().unwrap().to_string(), server.address());
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&target) else { return };
                shared.lock().unwrap().connections.push(near.try_clone().unwrap());
                let state = Arc::clone(&shared);
                thread::spawn(move || {
                    thread::scope(|scope| {
                        scope.spawn(|| copy(&far, &near, || state.lock().unwrap().loses_replies));
                        copy(&near, &far, || false);
                    });
                });
            }
        });
        Self { address, state }
    }

    /// From now on, commands reach the server, but no reply comes back. So no retry can begin.
    pub(crate) fn lose_replies(&self) {
        self.state.lock().unwrap().loses_replies = true;
    }

    /// Ends all connections. New connections work.
    pub(crate) fn reset(&self) {
        let mut state = self.state.lock().unwrap();
        state.connections.drain(..).for_each(|connection| drop(connection.shutdown(Shutdown::Both)));
        state.loses_replies = false;
    }
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, is_lost: impl Fn() -> bool) {
    let mut bytes = [0; 4_096];
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if !is_lost() && to.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

//! Counts the open sockets of clients. This includes sockets whose client has sent nothing yet, or still
//! reads its last error.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::ops::Range;
use std::rc::Rc;

/// The ports in the addresses of virtual connections. With the port of their shared connection, `CLIENT KILL`
/// with one address would close them all. Linux gives TCP connections the ports above this range.
const VIRTUAL_PORTS: Range<u16> = 1..32_768;

/// The number of open sockets of clients, in total and by IP address.
#[derive(Debug, Default)]
pub(crate) struct Places {
    taken: Cell<usize>,
    by_address: RefCell<HashMap<IpAddr, usize>>,
    /// How many of the places are virtual connections.
    virtual_count: Cell<usize>,
    /// The virtual ports that are not in use, the longest unused first. `None` before the first is needed.
    free_ports: RefCell<Option<VecDeque<u16>>>,
}

/// An open socket. It is counted as long as this value exists.
#[derive(Debug)]
pub(crate) struct Place {
    all: Rc<Places>,
    /// `None` for a connection that does not come through a TCP port: from the Unix socket in the data
    /// directory, or from the console.
    address: Option<IpAddr>,
    is_virtual: bool,
    port: Option<u16>,
}

impl Place {
    /// A port that no other virtual connection has. `None` for a TCP connection, or if all ports are in use.
    pub(crate) fn port(&self) -> Option<u16> {
        self.port
    }
}

impl Places {
    pub(crate) fn take(self: &Rc<Self>, address: Option<IpAddr>) -> Place {
        self.taken.set(self.taken.get() + 1);
        if let Some(address) = address {
            *self.by_address.borrow_mut().entry(address).or_default() += 1;
        }
        Place { all: Rc::clone(self), address, is_virtual: false, port: None }
    }

    /// Takes a place for a virtual connection of the proxy at this address.
    pub(crate) fn take_virtual(self: &Rc<Self>, address: IpAddr) -> Place {
        let mut place = self.take(Some(address));
        self.virtual_count.update(|count| count + 1);
        place.is_virtual = true;
        place.port = self.free_ports.borrow_mut().get_or_insert_with(|| VIRTUAL_PORTS.collect()).pop_front();
        place
    }

    /// The number of places that have a file descriptor.
    pub(crate) fn files(&self) -> usize {
        self.taken.get() - self.virtual_count.get()
    }

    /// The number of open sockets and virtual connections.
    pub(crate) fn taken(&self) -> usize {
        self.taken.get()
    }

    /// The number of open sockets of clients with this address.
    pub(crate) fn of_address(&self, address: IpAddr) -> usize {
        self.by_address.borrow().get(&address).copied().unwrap_or(0)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.all.taken.set(self.all.taken.get() - 1);
        self.all.virtual_count.update(|count| count - usize::from(self.is_virtual));
        self.all.free_ports.borrow_mut().iter_mut().for_each(|free| free.extend(self.port));
        let Some(address) = self.address else { return };
        let mut by_address = self.all.by_address.borrow_mut();
        if let Some(count) = by_address.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_free_when_its_socket_has_gone() {
        let places = Rc::new(Places::default());
        let address = IpAddr::from([10, 0, 0, 1]);
        let (first, other) = (places.take(Some(address)), places.take(None));
        assert_eq!((places.taken(), places.of_address(address)), (2, 1));
        drop(first);
        assert_eq!((places.taken(), places.of_address(address)), (1, 0));
        drop(other);
        assert_eq!(places.taken(), 0);
    }
}

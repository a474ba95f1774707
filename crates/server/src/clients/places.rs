//! Counts the open sockets of clients. This includes sockets whose client has sent nothing yet, or still
//! reads its last error.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

/// The number of open sockets of clients, in total and by IP address.
#[derive(Debug, Default)]
pub(crate) struct Places {
    taken: Cell<usize>,
    by_address: RefCell<HashMap<IpAddr, usize>>,
}

/// An open socket. It is counted as long as this value exists.
#[derive(Debug)]
pub(crate) struct Place {
    all: Rc<Places>,
    /// `None` for a connection that does not come through a TCP port: from the Unix socket in the data
    /// directory, or from the console.
    address: Option<IpAddr>,
}

impl Places {
    pub(crate) fn take(self: &Rc<Self>, address: Option<IpAddr>) -> Place {
        self.taken.set(self.taken.get() + 1);
        if let Some(address) = address {
            *self.by_address.borrow_mut().entry(address).or_default() += 1;
        }
        Place { all: Rc::clone(self), address }
    }

    /// The number of open sockets.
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

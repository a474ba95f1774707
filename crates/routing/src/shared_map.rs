//! A proxy's reply to `GROUP MAP`: where it believes the groups to be.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::replies::encoded;

/// The map of a proxy, as JSON. A clone shows the same map.
#[derive(Clone, Debug, Default)]
pub struct SharedMap(Arc<Mutex<Option<String>>>);

impl SharedMap {
    /// Replaces the map.
    pub fn set(&self, json: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(json);
    }

    pub(crate) fn reply(&self) -> Bytes {
        let json = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        encoded(|encoder| encoder.bulk(json.as_deref().unwrap_or("{}").as_bytes()))
    }
}

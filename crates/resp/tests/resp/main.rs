//! The encoders and decoders, also against another implementation of the protocol.

mod commands;
mod properties;
mod replies;
mod second_opinion;

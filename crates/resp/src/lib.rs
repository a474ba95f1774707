//! The Redis protocol in both directions: RESP2, RESP3 and inline commands.
//!
//! | | decodes | encodes |
//! |---|---|---|
//! | server | commands: [`CommandDecoder`] | replies: [`Encoder`] |
//! | client | replies as [`Frame`]s: [`ReplyDecoder`] | commands: [`encode_command`] |
//!
//! Both decoders are incremental. They remove complete parts from a `bytes::BytesMut` that the caller fills,
//! and look at no byte twice. An announced length alone reserves no memory: memory grows only with the bytes
//! that arrive.
//!
//! | module | content |
//! |---|---|
//! | `frame` | replies as values, and the two versions of the protocol |
//! | `decode` | the decoders of commands, inline commands and replies |
//! | `encode` | the encoders of replies and commands |
//! | `phrases` | the words of replies on which relays depend |
//! | `number` | parsing and formatting numbers as Redis does |
//!
//! ```
//! use bytes::BytesMut;
//! use quorate_resp::{CommandDecoder, CommandLimits, Encoder, Incoming, Protocol};
//!
//! let mut decoder = CommandDecoder::new(CommandLimits::default());
//! let mut input = BytesMut::from(&b"*2\r\n$4\r\nECHO\r\n$2\r\nhi\r\nPIN"[..]);
//! let mut output = BytesMut::new();
//! while let Some(incoming) = decoder.decode(&mut input)? {
//!     match incoming {
//!         Incoming::Command(command) => {
//!             let text = command.arguments().last().cloned().unwrap_or_default();
//!             Encoder::new(&mut output, Protocol::Resp2).bulk(&text);
//!         }
//!         Incoming::TooLarge(refusal) => {
//!             Encoder::new(&mut output, Protocol::Resp2).error(&refusal.to_string());
//!         }
//!     }
//! }
//! assert_eq!(&output[..], b"$2\r\nhi\r\n");
//! # Ok::<(), quorate_resp::ProtocolError>(())
//! ```

#![forbid(unsafe_code)]

mod decode;
mod encode;
mod frame;
mod number;
pub mod phrases;

pub use decode::command::{
    CommandDecoder, CommandLimits, CommandWords, Incoming, ProtocolError, TooLarge,
    UNAUTHENTICATED_ARGUMENTS_MAX, UNAUTHENTICATED_BULK_BYTES_MAX,
};
pub use decode::inline::split_words;
pub use decode::reply::{ReplyDecoder, ReplyError, ReplyLimits};
pub use encode::{Encoder, encode_command, put_bulk, put_length};
pub use frame::{Frame, Protocol};
pub use number::{double_text, parse_integer, with_double_text};

"use strict";

const { Role } = require("./request.js");
const { ConnectionState } = require("./state.js");

// Handles a client that listens, like `crates/client/src/relay/listening.rs`.
//
// After `MONITOR` or its own `SESSION USE`, the client's commands and the server's replies pass unchanged for
// the rest of the connection. The relay no longer matches replies to commands, so it cannot retry, and
// disconnects the client when the server fails.

/**
 * Sends the commands at the beginning of the queue that make the client listen. They stay in the queue until
 * the first reply, so that they can be retried.
 */
function beginListening(relay) {
  if (relay.state !== ConnectionState.AWAITING_MESSAGES) relay.hasFirstReply = false;
  relay.state = ConnectionState.AWAITING_MESSAGES;
  for (; relay.commands.at(relay.sent)?.role === Role.LISTEN; relay.sent += 1) relay.toServer.push(relay.commands.at(relay.sent).frame);
}

/** Handles a reply or a message for a client that listens. */
function onMessage(relay, reply, error) {
  relay.toClient.push(reply);
  if (relay.hasFirstReply) return;
  const isRefused = relay.sent === 1 && error !== "";
  relay.isCounted = false;
  relay.hasFirstReply = true;
  for (; relay.sent > 0; relay.sent -= 1) {
    relay.commands.shift();
    relay.missing -= 1;
  }
  if (isRefused) relay.state = ConnectionState.AWAITING_REPLIES;
  else for (; relay.commands.length > 0; relay.missing -= 1) relay.toServer.push(relay.commands.shift().frame);
}

module.exports = { beginListening, onMessage };

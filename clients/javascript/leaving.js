"use strict";

const { Effect } = require("./effect.js");
const { encode } = require("./frames.js");
const { Role } = require("./request.js");
const { ConnectionState, Watch } = require("./state.js");
const { blocks } = require("./timeouts.js");

// What a relay does so that an idle or departed client costs the cluster nothing, like `acknowledgements.rs`
// and `released_sessions.rs` in `crates/client/src/relay`.

/** An idle client keeps at most this many bytes for each reply that a busy client may keep: 64,000 bytes by default. */
const IDLE_BYTES_PER_ANSWER = 64;

/**
 * Lets the servers forget the large replies of an idle client.
 *
 * They forget stored replies only when a later log entry of the session acknowledges them. So the relay uses up
 * the next sequence number with `ONCE … DISCARD`. The client does not wait for that.
 */
function acknowledge(relay) {
  if (relay.storedBytes <= relay.keptMax * IDLE_BYTES_PER_ANSWER) return;
  const isIdle = relay.state === ConnectionState.AWAITING_REPLIES && relay.commands.length === 0;
  // Another process needs the replies of a saved session.
  if (!isIdle || !relay.isCounted || relay.watch !== Watch.NONE || relay.cachesNext || relay.isSaved) return;
  relay.toServer.push(encode(["ONCE", relay.session, relay.latest + 1, relay.latest, "DISCARD"]));
  relay.latest += 1;
  relay.storedBytes = 0;
  relay.awaitsAcknowledgement = true;
  // A proxy may halt the session if the acknowledgement fails. `SESSION USE` continues it.
  relay.kept = Math.max(relay.kept, relay.keptMax);
}

/**
 * Ends the session, because the client leaves. The caller sends the output, and then closes the connection for
 * good. If this connection cannot close the session, the relay releases it.
 *
 * On another connection, the closing could overtake a write. In that case, this returns the commands that close
 * the session, and the caller sends them after the server has ended this connection.
 */
function closeSession(relay) {
  if (relay.isSaved) return undefined;
  const inFlight = relay.commands.toArray().slice(relay.answered, relay.sent);
  const isHeld = inFlight.some((command) => blocks(command) || command.role === Role.SUBSCRIPTION);
  const isUsable = !(isHeld || relay.sendsTransaction || relay.isRestricted);
  if (relay.session && relay.isConnected && isUsable) {
    relay.toServer.push(encode(["SESSION", "CLOSE", relay.session]));
    relay.session = "";
  }
  const hasWrite = relay.isConnected && inFlight.some(({ effect }) => effect === Effect.WRITE);
  relay.endSession();
  return hasWrite && !isUsable ? relay.released.pop() : undefined;
}

module.exports = { acknowledge, closeSession };

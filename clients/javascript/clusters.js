"use strict";

const { encode } = require("./frames.js");
const { errorOf } = require("./reply.js");

// Keeps a client with its cluster, like `crates/client/src/clusters.rs`.
//
// An address can come to lead to another cluster. So each connection begins with `GROUP MAP`, which names the
// cluster id of each group. That command needs no login, so it also keeps the password from a server that
// demands TLS.

const QUESTION = encode(["GROUP", "MAP"]);
/** Is part of the error for a connection that must be encrypted. */
const DEMANDS_TLS = "use TLS";
/** How Redis answers `QUESTION`. The next commands get errors that explain more. */
const OF_REDIS = /^(ERR unknown command|NOAUTH)/;

/** The cluster id of each group in the reply to `QUESTION`, and the ids that a restore has replaced. */
function parse(reply) {
  try {
    const text = String(reply.bytes);
    const { groups = {}, unlocated = {}, retired = {} } = JSON.parse(text.slice(text.indexOf("\n")));
    const located = Object.entries(groups).map(([group, { cluster }]) => [group, cluster]);
    return { named: new Map([...located, ...Object.entries(unlocated)]), retired: Object.keys(retired) };
  } catch {
    return { named: new Map(), retired: [] };
  }
}

/** The cluster ids that a client has found first. */
class KnownClusters {
  constructor() {
    this.ids = new Map();
    /** Why a server of another cluster was refused, unless a server was accepted since. */
    this.rival = "";
  }

  /** Accepts the reply to `QUESTION`, and learns its new groups. Throws if the server must not be used. */
  accept(server, reply) {
    const error = errorOf(reply);
    if (error && this.ids.size === 0 && OF_REDIS.test(error)) return;
    if (error) throw Object.assign(new Error(error), { code: error.includes(DEMANDS_TLS) ? "DEMANDS_TLS" : error.split(" ")[0] });
    const { named, retired } = parse(reply);
    const shared = [...this.ids].filter(([group]) => named.has(group));
    if (named.size === 0 || (this.ids.size > 0 && shared.length === 0)) throw new Error(`${server} does not know this cluster yet`);
    // Only a supervised machine names the ids that a restore has replaced.
    const [group, own] = shared.find(([group, own]) => named.get(group) !== own && !retired.includes(own)) ?? [];
    if (own !== undefined) {
      this.rival =
        `${server} belongs to another cluster: its group ${group} has the cluster id ${named.get(group)}, but this program ` +
        `has used ${own}. If the cluster was restored or replaced on purpose, restart the program`;
      throw new Error(this.rival);
    }
    for (const [group, id] of named) this.ids.set(group, id);
    this.rival = "";
  }
}

module.exports = { KnownClusters, QUESTION };

"use strict";

const { isIPv6 } = require("node:net");
const { URL } = require("node:url");

const HOST = "127.0.0.1";
const PORT = 6379;
const PORT_MAX = 65_535;
/** Matches a host name or an IP address, with an optional port. */
const ADDRESS = /^(\[[^\]]+\]|[^\][:;/@\s]+)(?::(\d+))?$/;
/** Splits a URL into the text before the addresses, the addresses, and the text after them. */
const URL_PARTS = /^(rediss?:\/\/(?:[^/@]*@)?)([^/?]*)(.*)$/;

/** An address or a URL for an error message, without the parts that can be a password. */
function shown(value) {
  const text = typeof value === "object" ? `${value.host}:${value.port}` : String(value);
  return JSON.stringify(text.replace(/^.*@/s, "…@").replace(/\?.*$/s, ""));
}

/**
 * Parses `host:port, host:port`. The port can be missing. Also accepts a socket path, and the address objects
 * of ioredis.
 */
function addresses(servers, usualPort = PORT) {
  // A password can contain a comma.
  if (typeof servers === "string" && servers.includes("@")) {
    throw new TypeError(`${shown(servers)} contains a login, but is no URL with redis:// or rediss://`);
  }
  const texts = Array.isArray(servers) ? servers : String(servers).split(",");
  return texts.map((text) => {
    if (text.path) return { path: text.path };
    const name = String(text).trim();
    if (name.startsWith("/")) return { path: name };
    const match = ADDRESS.exec(isIPv6(name) ? `[${name}]` : name) ?? [];
    const { host = match[1]?.replace(/[[\]]/g, ""), port = match[2] ?? usualPort } = text;
    if (!host || !(port <= PORT_MAX)) {
      throw new TypeError(`${shown(text)} is not an address such as 10.0.0.1:6379. Several are separated by commas`);
    }
    return { host, port: Number(port) };
  });
}

/** Parses the option `host`, which can hold several addresses, often from an environment variable. */
const named = (host, port) => addresses(/[,[]/.test(host) ? host : [{ host, port }], port);

/** Parses a URL without throwing, because the error of Node.js would contain the password. */
function readUrl(text) {
  try {
    return new URL(text);
  } catch {
    return undefined;
  }
}

/** Reads `redis://user:password@host:port,host:port/0`. */
function fromUrl([, login, servers, rest]) {
  const url = readUrl(`${login}host${rest}`);
  if (!url || (!login.includes("@") && rest.split("=")[0].includes("@"))) {
    throw new TypeError("the URL of the servers is invalid. Write special characters of the password as encodeURIComponent() does");
  }
  const options = Object.fromEntries(url.searchParams);
  if (url.protocol === "rediss:") options.tls = {};
  if (url.username) options.username = decodeURIComponent(url.username);
  if (url.password) options.password = decodeURIComponent(url.password);
  if (url.pathname.length > 1) options.db = Number(url.pathname.slice(1));
  return [addresses(servers || HOST), options];
}

/**
 * Reads the arguments of the constructor, which can be those of ioredis. Returns the addresses and the
 * options.
 */
function split(first, others) {
  const options = Object.assign({}, ...others.filter((other) => typeof other === "object"));
  if (typeof first === "number" || /^\d+$/.test(first)) {
    const host = typeof others[0] === "string" ? others[0] : HOST;
    return [named(host, first), options];
  }
  if (typeof first === "object" && !Array.isArray(first)) {
    const { servers, path, host = HOST, port = PORT } = first;
    return [servers || path ? addresses(servers ?? [{ path }]) : named(host, port), { ...first, ...options }];
  }
  const url = typeof first === "string" && URL_PARTS.exec(first);
  if (!url) return [addresses(first), options];
  const [servers, parts] = fromUrl(url);
  for (const [name, value] of Object.entries(parts)) options[name] ??= value;
  return [servers, options];
}

/**
 * The options for ioredis, with all `servers`. The first address is also set directly, because other
 * libraries look for it there.
 */
function parse(first, ...others) {
  const [servers, options] = split(first ?? HOST, others);
  if (options.sentinels) {
    throw new TypeError('sentinels: Quorate has none. Name its servers instead, as in new Redis("10.0.0.1:6379, 10.0.0.2:6379")');
  }
  return { ...options, path: undefined, host: undefined, port: undefined, ...servers[0], servers };
}

module.exports = { parse };

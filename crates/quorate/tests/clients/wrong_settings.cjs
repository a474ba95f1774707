// A client whose settings cannot work says at once what is wrong, and does not wait for servers that never answer. Argument: the client library's directory.
"use strict";

const assert = require("node:assert");
const { execFileSync } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const net = require("node:net");
const os = require("node:os");
const path = require("node:path");
const tls = require("node:tls");
const { inspect } = require("node:util");

const { Redis } = require(process.argv[2]);

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${server.address().port}`;
}

/** A Redis server: it has no sessions. */
const redis = net.createServer((socket) => {
  let text = "";
  socket.on("error", () => {});
  socket.on("data", (chunk) => {
    text += chunk.toString("latin1");
    if (/^[^*]?PING\r\n/.test(text)) socket.write("-ERR unknown command\r\n");
    if (!text.startsWith("*")) return;
    for (const [name] of text.matchAll(/\*\d+\r\n\$\d+\r\n\w+/g)) {
      const unknown = /(SESSION|GROUP)$/.exec(name)?.[0];
      socket.write(unknown ? `-ERR unknown command '${unknown}'\r\n` : "+OK\r\n");
    }
    text = "";
  });
});

/** Serves with and without TLS, like Quorate, but hangs during the first handshake. */
function slowAtFirst(encrypted) {
  let hasHung = false;
  return net.createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", (first) => {
      if (first[0] !== 0x16) socket.end("+PONG\r\n");
      else if (hasHung) {
        const [host, port] = encrypted.split(":");
        const server = net.connect(port, host).on("error", () => socket.destroy());
        server.write(first);
        socket.pipe(server).pipe(socket);
      }
      hasHung = true;
    });
  });
}

async function main(folder) {
  const [key, certificate] = ["key", "certificate"].map((name) => path.join(folder, name));
  const options = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -subj /CN=test -addext subjectAltName=DNS:elsewhere";
  execFileSync("openssl", [...options.split(" "), "-keyout", key, "-out", certificate], { stdio: "ignore" });
  const ca = fs.readFileSync(certificate);
  const encrypted = await listen(tls.createServer({ key: fs.readFileSync(key), cert: ca }));
  const closed = tls.createServer({ key: fs.readFileSync(key), cert: ca, ca, requestCert: true });
  const plain = await listen(redis);
  const web = await listen(http.createServer());
  const cases = [
    [encrypted, { tls: {} }, /tls\.ca/],
    [encrypted, { tls: { ca: "" } }, /tls\.ca/],
    [encrypted, { tls: { ca } }, /certificate names this address/],
    [await listen(closed), { tls: { rejectUnauthorized: false } }, /tls\.cert/],
    [plain, { tls: {} }, /does not use TLS/],
    [await listen(slowAtFirst(encrypted)), { tls: {} }, /tls\.ca/],
    [plain, {}, /is a Redis server, not Quorate/],
    [web, {}, /does not speak the protocol of Redis/],
    ["one.invalid, two.invalid", {}, /\w+\.invalid:6379: .* Check the names/],
    ["a:6379; b:6379", {}, /separated by commas/],
    ["a;b", {}, /separated by commas/],
  ];
  await Promise.all(
    cases.map(async ([servers, settings, expected]) => {
      const start = Date.now();
      const run = async () => {
        const db = new Redis(servers, { enableReadyCheck: false, retryStrategy: () => null, ...settings });
        db.on("error", () => {});
        await db.incr("n");
      };
      await assert.rejects(run, (error) => expected.test(error.message) && !/may have run/.test(error.message));
      assert.ok(Date.now() - start < 5_000, `${servers}: ${Date.now() - start} ms`);
    }),
  );
  assert.strictEqual(new Redis("::1", { lazyConnect: true }).options.host, "::1");
  const isSecret = (value) => /sw0r|dfish/.test(inspect(value));
  for (const url of [
    "http://shop:sw0rdfish@host",
    "shop:sw0rdfish@host",
    "shop:sw0r,dfish@host",
    "redis://shop:sw0r/dfish@host",
    "redis://shop:sw0r#dfish@host",
    "redis://:sw0r?dfish@host",
    "redis://shop:sw0rdfish@host:port",
  ]) {
    assert.throws(() => new Redis(url, { lazyConnect: true }), (error) => !isSecret(error), url);
  }
  assert.ok(!isSecret(new Redis("redis://shop:sw0rdfish@host", { lazyConnect: true })));
  console.log("all refused");
}

const folder = fs.mkdtempSync(path.join(os.tmpdir(), "quorate-"));
main(folder)
  .catch((error) => {
    console.error(error);
    process.exitCode = 1;
  })
  .finally(() => {
    fs.rmSync(folder, { recursive: true });
    process.exit();
  });

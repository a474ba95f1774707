// What the programs with socket.io share.
const http = require("node:http");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

/** Starts a server of socket.io for each port of the database, and connects three clients to each server. */
async function startServers(ports, adapterAt) {
  const servers = [];
  for (const port of ports) {
    const web = http.createServer();
    await new Promise((listens) => web.listen(0, "127.0.0.1", listens));
    servers.push({ web, io: new Server(web, { adapter: await adapterAt(port) }) });
  }
  const clients = servers.flatMap(({ web }) => {
    const address = `http://127.0.0.1:${web.address().port}`;
    return [1, 2, 3].map(() => io(address, { transports: ["websocket"], forceNew: true }));
  });
  await Promise.all(clients.map((client) => new Promise((connected) => client.on("connect", connected))));
  return { servers, clients };
}

module.exports = { startServers };

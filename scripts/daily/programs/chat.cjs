"use strict";
// A request publishes a message, and ends when each subscriber has received that message or has lost its connection.

const { connectLibrary, connectProxy, ledgerArguments, serve } = require("./serving.cjs");

// The visitor leaves after this many messages, without unsubscribing.
const VISIT_MESSAGES = 10;
const CLOSED = Symbol("closed");

class Subscriber {
  constructor(name, connect, subscribe) {
    Object.assign(this, { name, connect, subscribe, db: null });
  }

  // Subscribes, unless the connection is still open.
  async join() {
    if (this.db) return;
    const inbox = { events: [], wake() {} };
    const receive = (event) => {
      inbox.events.push(event);
      inbox.wake();
    };
    this.inbox = inbox;
    this.db = this.connect();
    this.db.on("message", (_channel, text) => receive(text));
    this.db.on("pmessage", (_pattern, _channel, text) => receive(text));
    this.db.on("end", () => receive(CLOSED));
    try {
      await this.subscribe(this.db);
    } catch (error) {
      if (error.message === "Connection is closed.") return;
      this.leave();
      throw error;
    }
  }

  // Returns false if the connection has ended before the message.
  async receives(number) {
    if (this.inbox.events.length === 0) await new Promise((resolve) => (this.inbox.wake = resolve));
    const event = this.inbox.events.shift();
    if (event === String(number)) return true;
    this.leave();
    if (event === CLOSED) return false;
    throw new Error(`${this.name} has received message ${event} instead of ${number}`);
  }

  leave() {
    this.db?.disconnect();
    this.db = null;
  }
}

const publisher = connectLibrary();
const visitor = new Subscriber("the visitor", connectProxy, (db) => db.subscribe("room:1"));
const subscribers = [
  new Subscriber("the client library", connectLibrary, (db) => db.subscribe("room:1")),
  new Subscriber("ioredis", connectProxy, (db) => db.psubscribe("room:*")),
  visitor,
];

async function handle(number) {
  if (number % VISIT_MESSAGES === 0) visitor.leave();
  for (const subscriber of subscribers) await subscriber.join();
  const replies = await publisher.multi().bitfield(...ledgerArguments(number)).publish("room:1", number).exec();
  for (const [error] of replies) if (error) throw error;
  const lost = [];
  for (const subscriber of subscribers) if (!(await subscriber.receives(number))) lost.push(subscriber.name);
  if (lost.length > 0) return `unsubscribed ${lost.join(", ")}`;
}

serve(handle).then(() => {
  for (const subscriber of subscribers) subscriber.leave();
  return publisher.quit();
});

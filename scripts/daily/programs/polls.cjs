"use strict";
// Long polls with ioredis, each on a connection of its own. Every second poll gets its answer, and the others are abandoned.

const assert = require("node:assert");
const { connectProxy, ledgerArguments, serve } = require("./serving.cjs");

// The ages of an abandoned poll, in later requests: its client leaves, an element arrives, and that element must still be there.
const LEAVES_AT = 6;
const PUSHED_AT = 56;
const TAKEN_AT = 66;

const sender = connectProxy();
const abandoned = new Map();
const inbox = (number) => `inbox:${number}`;

function leave(poll) {
  if (poll.hasLeft) return;
  poll.hasLeft = true;
  poll.db.disconnect();
}

async function lookAfterAbandoned(number) {
  for (const [earlier, poll] of abandoned) {
    const age = number - earlier;
    if (age >= LEAVES_AT && !poll.hasLeft) {
      leave(poll);
      assert.equal(poll.result, undefined, `poll ${earlier} has ended by itself: ${poll.result}`);
    } else if (age >= PUSHED_AT && !poll.isPushed) {
      poll.isPushed = true;
      await sender.rpush(inbox(earlier), "late");
    } else if (age >= TAKEN_AT) {
      abandoned.delete(earlier);
      assert.equal(await sender.lpop(inbox(earlier)), "late", `poll ${earlier} has taken an element after its client left`);
    }
  }
}

async function handle(number) {
  await lookAfterAbandoned(number);
  const poll = { db: connectProxy(), hasLeft: false, isPushed: false };
  try {
    await poll.db.bitfield(...ledgerArguments(number));
    const result = poll.db.blpop(inbox(number), 0).then(String, String);
    if (number % 2 === 1) {
      result.then((text) => (poll.result = text));
      abandoned.set(number, poll);
      return;
    }
    await sender.rpush(inbox(number), "answer");
    assert.equal(await result, `${inbox(number)},answer`);
  } finally {
    if (!abandoned.has(number)) leave(poll);
  }
}

serve(handle).then(() => {
  abandoned.forEach(leave);
  return sender.quit();
});

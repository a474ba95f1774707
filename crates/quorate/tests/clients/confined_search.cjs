// redis-om works with the URL of `quorate databases add`, which is the only argument.
"use strict";

const { createClient } = require("redis");
const { Repository, Schema } = require("redis-om");

async function main() {
  const db = await createClient({ url: process.argv[2] }).connect();
  const albums = new Repository(new Schema("album", { year: { type: "number" } }), db);
  await albums.createIndex();
  await Promise.all([albums.save({ year: 1984 }), albums.save({ year: 2001 })]);
  const found = await albums.search().where("year").greaterThan(2000).return.all();
  await albums.dropIndex();
  console.log(found.map(({ year }) => year).join());
  await db.quit();
}

main();

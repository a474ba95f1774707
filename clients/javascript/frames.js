"use strict";

const LINE_END = 10;
const MINUS = 45;
const ZERO = 48;
const [STRING, VERBATIM, ERROR] = [36, 61, 33]; // $ = !
const [ARRAY, SET, PUSH] = [42, 126, 62]; // * ~ >
const [MAP, ATTRIBUTE] = [37, 124]; // % |
const SIMPLE = Buffer.from("+-:_,#(");

/**
 * A range of bytes in a chunk. Creating a `Buffer` for each command and each reply would take longer than all
 * their other processing.
 */
class Slice {
  constructor(chunk, start = 0, end = chunk.length) {
    this.chunk = chunk;
    this.start = start;
    this.end = end;
  }

  get first() {
    return this.chunk[this.start];
  }

  get bytes() {
    return this.chunk.subarray(this.start, this.end);
  }

  toString() {
    return this.chunk.toString("utf8", this.start, this.end);
  }
}

/** Splits a stream of bytes into commands or replies. Keeps an incomplete frame for the next chunk. */
class Frames {
  constructor() {
    this.rest = [];
    // How many values the current frame still lacks, and how many bytes the current value lacks.
    this.left = 1;
    this.skip = 0;
    // The first byte and the number in the current value's first line. Pipelines have many such lines, so the
    // lines are not converted to strings.
    this.kind = 0;
    this.number = 0;
    this.isNegative = false;
  }

  read(chunk) {
    const frames = [];
    let start = 0;
    let at = 0;
    while (at < chunk.length) {
      if (this.skip > 0) {
        const step = Math.min(this.skip, chunk.length - at);
        at += step;
        this.skip -= step;
        if (this.skip > 0) break;
        this.left -= 1;
      } else {
        at = this.readLine(chunk, at);
      }
      if (this.left === 0) {
        if (this.rest.length === 0) {
          frames.push(new Slice(chunk, start, at));
        } else {
          frames.push(new Slice(Buffer.concat([...this.rest, chunk.subarray(start, at)])));
          this.rest = [];
        }
        this.left = 1;
        start = at;
      }
    }
    if (start < chunk.length) this.rest.push(chunk.subarray(start));
    return frames;
  }

  /** Returns the offset at which the line ends, or the end of the chunk. */
  readLine(chunk, start) {
    let at = start;
    if (this.kind === 0) {
      this.kind = chunk[at];
      at += 1;
    }
    while (at < chunk.length) {
      const byte = chunk[at];
      at += 1;
      if (byte === LINE_END) {
        this.begin(this.kind, this.isNegative ? 0 : this.number);
        this.kind = this.number = 0;
        this.isNegative = false;
        break;
      }
      if (byte >= ZERO) this.number = this.number * 10 + byte - ZERO;
      else if (byte === MINUS) this.isNegative = true;
    }
    return at;
  }

  begin(kind, count) {
    switch (kind) {
      case STRING:
      case VERBATIM:
      case ERROR:
        if (this.isNegative) this.left -= 1;
        else this.skip = count + 2;
        break;
      case ARRAY:
      case SET:
      case PUSH:
        this.left += count - 1;
        break;
      case MAP:
        this.left += 2 * count - 1;
        break;
      // An attribute belongs to the value that follows it.
      case ATTRIBUTE:
        this.left += 2 * count;
        break;
      default:
        if (!SIMPLE.includes(kind)) throw Object.assign(new Error("the server does not speak the protocol of Redis"), { code: "NOT_REDIS" });
        this.left -= 1;
    }
  }
}

/** Joins frames into one buffer. Frames that follow each other in a chunk need no copy. */
function join(frames) {
  const buffers = [];
  for (let place = 0; place < frames.length; ) {
    const { chunk, start } = frames[place];
    let { end } = frames[place];
    for (place += 1; place < frames.length && frames[place].chunk === chunk && frames[place].start === end; place += 1) ({ end } = frames[place]);
    buffers.push(chunk.subarray(start, end));
  }
  return buffers.length === 1 ? buffers[0] : Buffer.concat(buffers);
}

/** Encodes a command. Its words are strings, numbers or buffers. */
function encode(words) {
  const parts = [`*${words.length}\r\n`];
  for (const word of words) {
    const bytes = Buffer.isBuffer(word) ? word : String(word);
    parts.push(`$${Buffer.byteLength(bytes)}\r\n`, bytes, "\r\n");
  }
  return new Slice(Buffer.concat(parts.map((part) => Buffer.from(part))));
}

/** All strings in a frame, in order. For a command, these are its words. */
function texts({ bytes }) {
  const found = [];
  let at = 0;
  while (at < bytes.length) {
    const end = bytes.indexOf(LINE_END, at);
    const kind = bytes[at];
    const number = Number(bytes.toString("latin1", at + 1, end - 1));
    at = end + 1;
    if ((kind === STRING || kind === VERBATIM || kind === ERROR) && number >= 0) {
      found.push(bytes.subarray(at, at + number));
      at += number + 2;
    }
  }
  return found;
}

module.exports = { Frames, Slice, join, encode, texts };

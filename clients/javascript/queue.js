"use strict";

/** A FIFO queue. `Array.shift` would move all elements each time. */
class Queue {
  constructor(items = []) {
    this.items = items;
    this.start = 0;
  }

  get length() {
    return this.items.length - this.start;
  }

  at(place) {
    return this.items[this.start + place];
  }

  toArray() {
    return this.items.slice(this.start);
  }

  push(item) {
    this.items.push(item);
  }

  remove(place) {
    return this.items.splice(this.start + place, 1)[0];
  }

  /** Removes the first element. */
  shift() {
    const item = this.items[this.start];
    this.items[this.start] = undefined;
    this.start += 1;
    if (this.start === this.items.length || this.start > 1_000 + this.items.length / 2) {
      this.items.splice(0, this.start);
      this.start = 0;
    }
    return item;
  }
}

module.exports = { Queue };

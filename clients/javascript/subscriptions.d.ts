// This module is internal. Applications use `index.d.ts`.

/** The subscriptions of the client on this connection. */
export class Subscriptions {
  channels: number;
  patterns: number;
  shardedChannels: number;
  confirmations: number;
  confirm(frame: object, count: number): boolean;
}

export function awaitsConfirmation(relay: object): boolean;
export function isMessage(relay: object, reply: object): boolean;
export function loseSubscriptions(relay: object): void;

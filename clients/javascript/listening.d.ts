// This module is internal. Programs use `index.d.ts`.

/** What the server knows about a client that listens. */
export class Listener {
  hasBegun: boolean;
  isEnding: boolean;
  hasChannels: boolean;
  hasShards: boolean;
  isBound: boolean;
  readonly isSubscribed: boolean;
  note(reply: object): number | undefined;
}

export function pass(relay: object, command: object): void;
export function listen(relay: object): void;
export function heard(relay: object, reply: object, error: string): void;
export function heardLast(relay: object, reply: object, error: string): void;

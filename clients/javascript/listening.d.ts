// This module is internal. Applications use `index.d.ts`.

/** The state of a subscriber on the server, as far as the relay knows it. */
export class Listener {
  hasFirstReply: boolean;
  isUnsubscribing: boolean;
  hasChannels: boolean;
  hasShards: boolean;
  isPinned: boolean;
  hasWritten: boolean;
  readonly isSubscribed: boolean;
  note(reply: object): number | undefined;
}

export function pass(relay: object, command: object): void;
export function sendSubscriptions(relay: object): void;
export function onMessage(relay: object, reply: object, error: string): void;
export function onPongOrMessage(relay: object, reply: object, error: string): void;

// This module is internal. Applications use `index.d.ts`.

export function beginListening(relay: object): void;
export function onMessage(relay: object, reply: object, error: string): void;

// This module is internal. Applications use `index.d.ts`.

export function receive(relay: object, reply: object): string | undefined;

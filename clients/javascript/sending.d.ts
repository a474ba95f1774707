// This module is internal. Applications use `index.d.ts`.

export function send(relay: object): void;

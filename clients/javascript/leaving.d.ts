// This module is internal. Applications use `index.d.ts`.

export function acknowledge(relay: object): void;
export function closeSession(relay: object): object[] | undefined;

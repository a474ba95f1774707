// This module is internal. Applications use `index.d.ts`.

export function beginNextTimeout(relay: object): void;
export function blocks(command: object): boolean;
export function shortenTimeout(relay: object): void;
export function timeoutOf(relay: object, command: object): object | undefined;
export function tryEarlierTimeout(command: object, error: string): boolean;

// This module is internal. Applications use `index.d.ts`.

export function doubtChangeOfUsers(relay: object): void;
export function doubtRefusal(relay: object, command: object, error: string): object | undefined;
export function doubtTransaction(relay: object, command: object, error: string): boolean;
export function noteTemporaryError(relay: object, error: string): void;

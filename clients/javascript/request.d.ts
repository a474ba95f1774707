// This module is internal. Applications use `index.d.ts`.

export const Role: Readonly<Record<string, string>>;
export const REFUSALS: Readonly<Record<string, string>>;

export function changesSettings(command: object): boolean;
export function isForRelay(command: object): boolean;
export function isRead(command: object): boolean;
export function isSplitWrite(command: object): boolean;
export function nameOf(command: object): string;
export function namesSession(command: object): boolean;
export function selectsNoDatabase(command: object): boolean;
export function roleOf(command: object, name: string): string;
export function settingName(command: object): string;
export function startAfter(command: object, last: object): object;
export function unknownStart(command: object): { key: Uint8Array; place: number } | undefined;

// This module is internal. Applications use `index.d.ts`.

export const RETRY_MS_MIN: number;

export class ReadOrder {
  isRefused: boolean;
  stores: boolean;
  skipsReply: boolean;
  isImpatient: boolean;
  preview(relay: object, commands: object[]): void;
  connected(isRetry: boolean): void;
  sent(effect: number, isFirst: boolean): void;
  holds(command: object): boolean;
  mustStop(relay: object, command: object): boolean;
  isWanted(relay: object): boolean;
  mustRenew(relay: object, command: object): boolean;
}

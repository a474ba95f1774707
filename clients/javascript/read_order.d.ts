// This module is internal. Applications use `index.d.ts`.

export const RETRY_MS_MIN: number;
export const Storing: Readonly<Record<string, string>>;

export class ReadOrder {
  storing: string;
  stores: boolean;
  skipsReply: boolean;
  isImpatient: boolean;
  preview(relay: object, commands: object[]): void;
  connected(isRetry: boolean): void;
  sent(effect: number, isFirst: boolean): void;
  holds(command: object): boolean;
  mustStop(relay: object, command: object): boolean;
  isWanted(relay: object): boolean;
  mustTry(relay: object): boolean;
  tried(error: string): void;
  mustRenew(relay: object, command: object): boolean;
}

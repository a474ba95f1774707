/** Decides when unanswered commands are given up. This class is internal. All times are milliseconds. */
export class TimeLimit {
  constructor(limit: number);
  checkTime: number;
  get patience(): number;
  restart(): void;
  connected(now: number): void;
  serverIsWell(): void;
  noteSilence(isBlocked: boolean): boolean;
  serverFailed(now: number): void;
  serverRefused(now: number, reason: string): void;
  get deadline(): number | undefined;
}

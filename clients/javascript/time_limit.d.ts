/** Decides when commands without an answer are given up. It is internal to the package. All times are milliseconds. */
export class TimeLimit {
  constructor(limit: number);
  restart(): void;
  connected(now: number): void;
  serverIsWell(): void;
  serverFailed(now: number): void;
  serverRefused(now: number): void;
  get deadline(): number | undefined;
}

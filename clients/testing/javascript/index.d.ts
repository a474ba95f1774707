/** One or three servers on free ports. They end with `close()`, or with this process. */
export interface Cluster {
  /** The URL for any Redis client. It leads to a running server. */
  readonly url: string;
  /** The addresses of the servers 1, 2 and 3. Connections to them never lose a reply. */
  readonly addresses: string[];
  /** The file with the log output of the servers, until the cluster is closed. */
  readonly log: string;
  /** The number of the leader. Waits for an election. */
  leader(): Promise<number>;
  /** Kills this server, or else the leader, and returns its number. */
  kill(server?: number): Promise<number>;
  /** Stops this server, or else the leader, but leaves its connections open. */
  freeze(server?: number): Promise<number>;
  /** Revives this server, or else all that are dead or frozen, with their data. */
  restart(server?: number): Promise<void>;
  /** Runs the next such command, but closes the connection instead of sending its reply. */
  loseReply(command: string, options?: { key?: string }): Promise<void>;
  /** Revives all servers and deletes all data. Fails if a reply was not lost as requested. */
  reset(): Promise<void>;
  /** Ends the servers, and deletes their data. */
  close(): Promise<void>;
}

/** Starts a temporary cluster, by default of one server, and waits until it serves. */
export function start(options?: { size?: 1 | 3 }): Promise<Cluster>;

/** The path of the server: the variable `QUORATE_TEST_BINARY`, or the binary in the package for this system. */
export function binary(): string;

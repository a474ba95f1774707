import IORedis, { RedisOptions } from "ioredis";

export interface Server {
  host: string;
  port: number;
}

export interface Options extends RedisOptions {
  /** After this many seconds without an answer, commands fail with `NoAnswer`. The default is 30. */
  retryFor?: number;
}

/** No server has answered in time. The message says whether the command may have run. */
export class NoAnswer extends Error {}

/** An ioredis client whose writes run exactly once. */
export class Redis extends IORedis {
  /** `servers` are the addresses of all servers, such as `"10.0.0.1:6379, 10.0.0.2:6379"`. */
  constructor(servers?: string | (string | Server)[], options?: Options);
  /** For one server, as in ioredis. */
  constructor(options: Options);
  constructor(port: number, host?: string, options?: Options);
  constructor(port: number, options: Options);
  /** Calls `new Redis()` with these arguments. */
  static createClient(...named: any[]): Redis;
  duplicate(override?: Partial<Options>): Redis;
  /** The versions of ioredis declare `duplicate` differently. This overload fits all versions. */
  duplicate(override?: any): any;
  /**
   * A client whose state can be saved, so that a restarted application can continue. `saved` is the result of
   * an earlier `state()`.
   */
  continued(saved?: string): Redis;
  /** The state of a client from `continued()`. Save it before you send commands. */
  state(): Promise<string>;
}

export default Redis;

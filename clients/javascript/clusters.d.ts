// This module is internal. Applications use `index.d.ts`.

export const QUESTION: { bytes: Buffer };
export class KnownClusters {
  rival: string;
  accept(server: string, reply: { bytes: Buffer }): void;
}

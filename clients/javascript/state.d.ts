// This module is internal. Applications use `index.d.ts`.

export const ConnectionState: Readonly<Record<string, string>>;
export const ClientTransaction: Readonly<Record<string, string>>;
export const Watch: Readonly<Record<string, string>>;
export const ReplyMode: Readonly<Record<string, string>>;

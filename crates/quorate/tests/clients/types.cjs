// Programs in TypeScript can use our client library as they use ioredis. Argument: the client library's directory.
"use strict";

const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const typescript = require("typescript");

const PROGRAM = `
import Default, { Redis, NoAnswer, Options } from "quorate";
import IORedis from "ioredis";

const options: Options = { retryFor: 3, db: 1, commandTimeout: 1000, retryStrategy: (times) => times };
const clients: Redis[] = [new Redis(), new Redis("a, b", options), new Redis(["a", { host: "b", port: 1 }]), new Redis(6379, "a", options)];
clients.push(clients[0].duplicate(), clients[0].duplicate({ db: 2, retryFor: 1 }), clients[0].continued("s:1"), Redis.createClient("a", options));
clients.push(new Default("a", options));
const plain: IORedis = clients[0];

export async function main(): Promise<string> {
  const count: number = await clients[0].incr("a");
  const results: [Error | null, unknown][] | null = await plain.multi().incr("a").exec();
  if (results?.[0][0] instanceof NoAnswer) throw results[0][0];
  return \`\${count} \${await clients[0].state()}\`;
}
`;

const folder = fs.mkdtempSync(path.join(os.tmpdir(), "quorate-"));
const file = path.join(folder, "program.ts");
fs.writeFileSync(file, PROGRAM);
const modules = process.env.NODE_PATH;
const program = typescript.createProgram([file], {
  strict: true,
  noEmit: true,
  esModuleInterop: true,
  target: typescript.ScriptTarget.ES2022,
  lib: ["lib.es2022.d.ts"],
  module: typescript.ModuleKind.CommonJS,
  typeRoots: [path.join(modules, "@types")],
  types: ["node"],
  paths: { quorate: [path.resolve(process.argv[2], "index.d.ts")], "*": [path.join(modules, "*"), path.join(modules, "@types", "*")] },
});
// To check the declarations of Node.js and ioredis themselves would take most of the time.
const ours = program.getSourceFiles().filter(({ fileName }) => !fileName.includes("/node_modules/"));
const problems = ours.flatMap((source) => typescript.getPreEmitDiagnostics(program, source)).map((problem) => {
  const text = typescript.flattenDiagnosticMessageText(problem.messageText, "\n");
  return `${problem.file?.fileName}:${problem.file?.getLineAndCharacterOfPosition(problem.start).line + 1}: ${text}`;
});
fs.rmSync(folder, { recursive: true });
if (problems.length > 0) {
  console.error(problems.join("\n"));
  process.exit(1);
}
console.log("all types ok");

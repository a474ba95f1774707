"use strict";

const js = require("@eslint/js");

const names = ["Buffer", "clearTimeout", "console", "module", "process", "require", "setTimeout"];
const globals = Object.fromEntries(names.map((name) => [name, "readonly"]));

module.exports = [
  js.configs.recommended,
  { languageOptions: { sourceType: "commonjs", globals } },
  // The files of the console share one scope in the browser.
  { files: ["crates/server/console/*.js"], languageOptions: { sourceType: "script" } },
  // Parameters that show what a caller passes.
  { rules: { "no-unused-vars": ["error", { argsIgnorePattern: "^_" }] } },
];

// The parts of which the views of the console are made.
"use strict";

// ---------------------------------------------------------------- elements

/** Makes an element: tag, attributes, children. Texts become text nodes, so nothing can inject markup. */
function h(tag, attributes = {}, ...children) {
  const isDrawing = ["svg", "path", "line", "text", "g", "rect", "circle", "title", "polygon"].includes(tag);
  const element = isDrawing ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = value;
    else if (value !== null && value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Changes `old` to look like `next`, but keeps equal elements, so that the focus and the selection survive. */
function morph(old, next) {
  if (old.nodeType !== next.nodeType || old.nodeName !== next.nodeName) return old.replaceWith(next);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return undefined;
  }
  for (const { name } of [...old.attributes]) if (!next.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  // The page's policy forbids setting `style` as an attribute, so the style is copied as a property below.
  for (const { name, value } of next.attributes) if (name !== "style" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const handler of ["onclick", "onsubmit", "onpointermove", "onpointerleave"]) old[handler] = next[handler];
  if (old.style.cssText !== next.style.cssText) old.style.cssText = next.style.cssText;
  const before = [...old.childNodes];
  const after = [...next.childNodes];
  after.forEach((child, at) => (before[at] ? morph(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
  return undefined;
}

function show(id, ...children) {
  const old = document.getElementById(id);
  const next = old.cloneNode(false);
  next.append(...children.flat().filter(Boolean));
  morph(old, next);
}

/**
 * Like `show`, but a card in which text is selected stays as it is, even if its content is outdated. Cards are matched by
 * their titles, because moving a card would end the selection.
 */
function showCards(id, ...children) {
  const [region, selection] = [document.getElementById(id), getSelection()];
  const key = (element) => element.dataset.title ?? element.nodeName;
  const isHeld = (element) => element.matches(".card") && !selection.isCollapsed && selection.containsNode(element, true);
  const wanted = children.flat().filter(Boolean);
  const kept = new Map();
  for (const old of [...region.children]) {
    if (isHeld(old)) old.classList.add("held");
    if (isHeld(old) || wanted.some((next) => key(next) === key(old))) kept.set(key(old), old);
    else old.remove();
  }
  let previous = null;
  for (const next of wanted) {
    const old = kept.get(key(next));
    if (!old) region.insertBefore(next, previous ? previous.nextSibling : region.firstChild);
    else if (!isHeld(old)) morph(old, next);
    previous = old ?? next;
  }
}

const SHAPES = {
  good: ["path", { d: "M12 2a10 10 0 1 0 0 20 10 10 0 0 0 0-20Zm-1.5 14.5-4-4 1.4-1.4 2.6 2.6 5.6-5.6 1.4 1.4Z" }],
  warn: ["path", { d: "M12 2 1 21h22L12 2Zm-1 7h2v6h-2V9Zm0 8h2v2h-2v-2Z" }],
  bad: ["path", { d: "M8 2h8l6 6v8l-6 6H8l-6-6V8l6-6Zm.5 5.1L7.1 8.5l3.5 3.5-3.5 3.5 1.4 1.4 3.5-3.5 3.5 3.5 1.4-1.4-3.5-3.5 3.5-3.5-1.4-1.4-3.5 3.5-3.5-3.5Z" }],
};

/** A sign whose shape has a meaning, too, not only its colour. */
function sign(kind) {
  const [tag, attributes] = SHAPES[kind];
  return h("svg", { viewBox: "0 0 24 24", fill: "currentColor", "aria-hidden": "true" }, h(tag, attributes));
}

function tag(kind, text) {
  return h("span", { class: `tag ${kind}` }, sign(kind), text);
}

function headline(kind, ...text) {
  return h("h1", { class: `verdict ${kind}` }, kind in SHAPES && sign(kind), h("span", {}, text));
}

function card(title, aside, ...children) {
  return h("section", { class: "card", "data-title": title }, h("header", {}, h("h2", {}, title), aside && h("span", { class: "quiet small" }, aside)), ...children);
}

/** Columns are `[title, isNumber]`. The first cell of a row is its heading. */
function table(label, columns, rows) {
  const cell = (content, at) => at === 0
    ? h("th", { scope: "row" }, content)
    : h("td", { class: columns[at][1] ? "number" : null, "data-label": columns[at][0] }, h("div", {}, content));
  return h("table", { "aria-label": label },
    h("thead", {}, h("tr", {}, columns.map(([title, isNumber]) => h("th", { scope: "col", class: isNumber ? "number" : null }, title)))),
    h("tbody", {}, rows.map((row) => h("tr", {}, row.map(cell)))));
}

function command(text) {
  const copy = async (event) => {
    const button = event.currentTarget;
    try {
      await navigator.clipboard.writeText(text);
      button.textContent = "Copied";
    } catch {
      // Without encryption, browsers allow only the old way.
      const range = document.createRange();
      range.selectNodeContents(button.previousElementSibling);
      getSelection().removeAllRanges();
      getSelection().addRange(range);
      const isCopied = document.execCommand("copy");
      if (isCopied) getSelection().removeAllRanges();
      button.textContent = isCopied ? "Copied" : "Selected";
    }
  };
  return h("div", { class: "command" }, h("code", {}, text), h("button", { type: "button", onclick: copy, "aria-label": `Copy: ${text}` }, "Copy"));
}

/** A text in which commands stand between backticks. */
function advice(text) {
  const parts = text.split("`");
  const commands = parts.filter((part, at) => at % 2 === 1 && part.startsWith("quorate ") && !part.endsWith("--help"));
  return [h("p", {}, parts.map((part, at) => (at % 2 ? h("code", {}, part) : part))), commands.map(command)];
}

// ---------------------------------------------------------------- numbers

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const counted = (count, one, several) => `${whole.format(count)} ${count === 1 ? one : several}`;

function bytes(count) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; count >= 1024 && unit < units.length - 1; unit += 1) count /= 1024;
  return `${count >= 10 || unit === 0 ? Math.round(count) : count.toFixed(1)} ${units[unit]}`;
}

function duration(ms) {
  if (ms > 0 && ms < 1) return `${ms.toFixed(2)} ms`;
  if (ms < 1000) return `${Number(ms < 10 ? ms.toFixed(1) : Math.round(ms))} ms`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

function time(ms) {
  return new Date(ms).toLocaleTimeString("en-GB");
}

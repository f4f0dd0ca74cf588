// Builds an action's request and its equal command from the fields of its form. `FormField` in libs/service-kit/host renders them.

import { shellQuote } from "./api.js";

const DURATION_UNITS = { ms: 1, s: 1e3, m: 60e3, h: 3600e3, d: 86_400e3 };
const SIZE_UNITS = ["b", "kib", "mib", "gib", "tib"];

const SEPARATORS = { list: ",", lines: "\n", pairs: "\n" };

const split = (text, conversion) => text.split(SEPARATORS[conversion]).map((item) => item.trim()).filter(Boolean);

// Durations and sizes have the command line's syntax.
const CONVERSIONS = {
  json: JSON.parse,
  list: (text) => split(text, "list"),
  lines: (text) => split(text, "lines"),
  pairs(text) {
    const pairs = split(text, "pairs").map((line) => line.match(/^([^=]+)=(.*)$/)?.slice(1));
    if (pairs.includes(undefined)) throw new Error("expected NAME=VALUE on each line");
    return Object.fromEntries(pairs);
  },
  decimal(text) {
    if (!Number.isFinite(Number(text))) throw new Error("expected a number");
    return Number(text);
  },
  number: (text) => integer(/^-?\d+$/.test(text) ? Number(text) : NaN, "a whole number"),
  duration(text) {
    const parts = [...text.replace(/^\d+$/, "$&s").matchAll(/(\d+)(ms|s|m|h|d)|./g)];
    const ms = parts.reduce((sum, [, count, unit]) => sum + count * DURATION_UNITS[unit], 0);
    return integer(ms, "a duration such as 90s, 12h or 7d");
  },
  bytes(text) {
    const [, count, unit = "b"] = text.toLowerCase().match(/^([\d.]+) ?(b|[kmgt]ib)?$/) ?? [];
    return integer(Math.round(count * 1024 ** SIZE_UNITS.indexOf(unit)), "a size such as 512KiB or 10GiB");
  },
};

function integer(number, expected) {
  if (!Number.isSafeInteger(number)) throw new Error(`expected ${expected}`);
  return number;
}

export function toggleConditionalFields(form) {
  for (const field of form.querySelectorAll("[data-condition]")) {
    const { condition } = field.dataset;
    field.hidden = (textOf(form.elements[condition.replace("!", "")]) === "") !== condition.startsWith("!");
  }
}

function textOf(control) {
  if (control.type === "fieldset") return [...control.elements].map(textOf).filter(Boolean).join(",");
  return control.type === "checkbox" && !control.checked ? "" : control.value;
}

// The fields that are shown and not empty.
export function readFields(form) {
  const fields = [...form.querySelectorAll(".field:not([hidden])")].map((field) => {
    const control = field.querySelector("[name]");
    const isSwitch = control.type === "checkbox";
    const { pattern } = field.dataset;
    const text = pattern ? split(textOf(control), "list").map((item) => pattern.split("{}").join(item)).join(",") : textOf(control);
    const label = field.querySelector("label").textContent;
    return { ...field.dataset, name: control.name, label, isSwitch, text: field.dataset.conversion ? text.trim() : text };
  });
  return fields.filter((field) => field.text !== "");
}

function valueOf({ conversion, label, text }) {
  if (text === "none" && ["number", "bytes"].includes(conversion)) return null;
  try {
    return conversion ? CONVERSIONS[conversion](text) : text;
  } catch (error) {
    throw new Error(`${label}: ${error.message}`);
  }
}

export const atPointer = (value, pointer) => pointer.split("/").slice(1).reduce((parent, name) => parent?.[name], value);

// Replaces `{name}` by a field's value, and `{/pointer}` by that part of `response`.
export function fillUrl(template, fields, response) {
  const url = template.replace(/\{([^{}]+)\}/g, (_, name) => {
    const field = fields.find((field) => field.name === name);
    return encodeURIComponent((name.startsWith("/") ? atPointer(response, name) : field && valueOf(field)) ?? "");
  });
  // A browser resolves such a segment even if it is encoded, and the request would reach another resource.
  if (/\/(\.|%2e){1,2}(\/|$)/i.test(url.split("?")[0])) throw new Error('A browser cannot send the names "." and "..". Use the command.');
  return url;
}

export function buildRequest(template, fields) {
  let path = fillUrl(template.path, fields);
  let json = structuredClone(template.json);
  let body;
  for (const field of fields) {
    if (field.destination === "body") {
      body = field.text;
    } else if (field.destination === "query") {
      for (const item of [valueOf(field)].flat()) path += `${path.includes("?") ? "&" : "?"}${field.name}=${encodeURIComponent(item)}`;
    } else if (field.destination) {
      const names = field.destination.split("/").slice(1);
      const last = names.pop();
      names.reduce((parent, name) => (parent[name] ??= {}), (json ??= {}))[last] = valueOf(field);
    }
  }
  const headers = { accept: "application/json", ...(json && { "content-type": "application/json" }), ...template.headers };
  return { path, options: { method: template.method, headers, body: json ? JSON.stringify(json) : body } };
}

export function buildCommand(template, fields) {
  const values = fields
    .filter((field) => field.flag !== undefined)
    .flatMap((field) => (field.conversion in SEPARATORS ? split(field.text, field.conversion) : [field.text]).map((text) => ({ ...field, text })));
  const pipe = values.filter(({ flag }) => flag === "<").map(({ text }) => `printf %s ${shellQuote(text)} |`);
  const appended = values.filter(({ flag }) => flag !== "<");
  const needsSeparator = !template.command.endsWith(" --") && appended.some(({ flag, text }) => flag === "" && text.startsWith("-"));
  return [...pipe, template.command, ...(needsSeparator ? formatOptionsFirst(appended) : appended.map(formatValue))].join(" ");
}

const isOption = ({ flag }) => /^--?\w/.test(flag);

// An argument that begins with a dash must follow `--`, and all options must precede that.
function formatOptionsFirst(values) {
  const positionals = values.filter((value) => !isOption(value)).map((value) => ({ ...value, flag: value.flag.replace(/^-- /, "") }));
  return [...values.filter(isOption).map(formatValue), "--", ...positionals.map(formatValue)];
}

function formatValue({ flag, text, isSwitch }) {
  if (isSwitch) return flag;
  if (flag === "" || flag.endsWith("=")) return flag + shellQuote(text);
  return flag + (isOption({ flag }) && text.startsWith("-") ? "=" : " ") + shellQuote(text);
}

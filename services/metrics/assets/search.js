// The search box. The node matches the text against names and labels, and suggests queries for each match.

import { get } from "./api.js";
import { html } from "./dom.js";
import { QUERIES_MAX, currentView, navigate, showOnly } from "./view.js";

const KINDS = { gauge: "value", counter: "rate", histogram: "quantiles", pattern: "all that match", promql: "run as PromQL" };
const LOOKS_LIKE_PROMQL = /[(]|\{.*["=]| [-+*/] /;

export class SearchBox {
  #input = html("input", {
    type: "text",
    role: "combobox",
    "aria-label": "Find a metric",
    "aria-autocomplete": "list",
    "aria-controls": "graphs-matches",
    "aria-expanded": "false",
    placeholder: "Find a metric: name, label or a.*.c",
    maxlength: 2000,
    autocomplete: "off",
    autocapitalize: "none",
    spellcheck: "false",
    oninput: () => this.#search(),
    onfocus: () => this.#search(),
    onclick: () => this.#popup.hidden && this.#search(),
    onblur: () => this.#close(),
    onkeydown: (event) => this.#onKey(event),
  });
  #list = html("ul", { id: "graphs-matches", role: "listbox", "aria-label": "Matches", tabindex: -1 });
  #summary = html("p", { role: "status" });
  // A click in the list must not take the focus, which would close it.
  #popup = html("div", { class: "matches", hidden: true, onmousedown: (event) => event.preventDefault() }, this.#list, this.#summary);
  element = html("div", { class: "search", role: "search" }, this.#input, this.#popup);
  #matches = [];
  #active = 0;
  #isSearching = false;
  #isWanted = false;
  // Set if Enter was pressed before the matches for the text had arrived.
  #earlyChoice;

  // One request at a time: responses cannot overtake each other, and fast typing does not queue work at the node.
  async #search() {
    this.#isWanted = true;
    this.#earlyChoice = undefined;
    if (this.#isSearching) return;
    this.#isSearching = true;
    for (let text; this.#isWanted && text !== this.#input.value; ) {
      text = this.#input.value;
      const found = await findMatches(text);
      if (this.#isWanted) this.#showMatches(found, text);
    }
    this.#isSearching = false;
    if (this.#earlyChoice) this.#choose(this.#matches[0], this.#earlyChoice.isAdding);
  }

  #showMatches({ matches, summary }, text) {
    this.#matches = matches;
    const renderMatch = (match, index) =>
      html(
        "li",
        { id: `graphs-match-${index}`, role: "option", onclick: (event) => this.#choose(match, event.shiftKey) },
        html("bdi", {}, highlight(match.name, text)),
        Object.entries(match.labels).map(([label, value]) => html("bdi", { class: "label" }, `${label}=${value}`)),
        html("span", { class: "kind" }, match.series > 1 && `${match.series.toLocaleString("en")} series · `, KINDS[match.kind]),
      );
    this.#list.replaceChildren(...matches.map(renderMatch));
    this.#summary.textContent = summary;
    this.#popup.hidden = false;
    this.#input.setAttribute("aria-expanded", "true");
    this.#activate(0);
  }

  #activate(index) {
    this.#active = index;
    for (const [place, option] of [...this.#list.children].entries()) option.setAttribute("aria-selected", place === index);
    this.#input.setAttribute("aria-activedescendant", this.#list.children[index]?.id ?? "");
    this.#list.children[index]?.scrollIntoView({ block: "nearest" });
  }

  #onKey(event) {
    if (event.isComposing) return;
    const [step, count] = [{ ArrowDown: 1, ArrowUp: -1 }[event.key], this.#matches.length];
    if (event.key === "Escape") this.#close();
    else if (!step && event.key !== "Enter") return;
    else if (!this.#isWanted) this.#search();
    else if (step) this.#activate(count > 0 ? (this.#active + step + count) % count : 0);
    else if (this.#isSearching) this.#earlyChoice = { isAdding: event.shiftKey };
    else this.#choose(this.#matches[this.#active], event.shiftKey);
    event.preventDefault();
  }

  #choose(match, isAdding) {
    if (!match) return;
    this.#close();
    const { queries } = currentView();
    if (isAdding && queries.length > 0) navigate({ q: [...new Set([...queries, ...match.queries])].slice(-QUERIES_MAX) });
    else navigate(showOnly({ q: match.queries }));
  }

  #close() {
    this.#isWanted = false;
    this.#earlyChoice = undefined;
    this.#popup.hidden = true;
    this.#input.setAttribute("aria-expanded", "false");
    this.#input.removeAttribute("aria-activedescendant");
  }
}

async function findMatches(text) {
  if (LOOKS_LIKE_PROMQL.test(text)) return { matches: [{ name: text, labels: {}, kind: "promql", queries: [text] }], summary: "" };
  const { rangeMs, toMs } = currentView();
  try {
    const { matches, total, is_partial } = await get("search", { q: text, range_ms: rangeMs, to_ms: toMs });
    const sentences = [
      matches.length === 0 && "No metric matches in this time range or the day before it.",
      total > matches.length && `${total.toLocaleString("en")} names match; type more to narrow them.`,
      is_partial && "There are too many series to search all labels.",
      matches.length > 0 && "Enter shows a match; Shift+Enter adds it to the graph.",
    ];
    return { matches, summary: sentences.filter(Boolean).join(" ") };
  } catch (error) {
    return { matches: [], summary: `The search failed: ${error.message}` };
  }
}

// `name`, with the words of `text` marked.
function highlight(name, text) {
  const words = text.split(/\s+/).filter(Boolean).map((word) => word.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  if (words.length === 0) return name;
  return name.split(new RegExp(`(${words.join("|")})`, "i")).map((part, index) => (index % 2 === 1 ? html("mark", {}, part) : part));
}

// A line diff for editors, by the longest common subsequence.

const CONTEXT_LINES = 2;
// Above this many pairs of lines, the changed part is shown as replaced.
const TABLE_CELLS_MAX = 4_000_000;
// The diff is drawn again after each key press.
const SHOWN_LINES_MAX = 1000;
const TAGS = { "-": "del", "+": "ins", " ": "span" };

// Fills `box` with the changed lines and their context.
export function showDiff(box, before, after) {
  const lines = diffLines(before.split("\n"), after.split("\n"));
  const isShown = (index) => lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(([sign]) => sign !== " ");
  const append = (tag, textContent) => box.append(Object.assign(document.createElement(tag), { textContent }));
  box.replaceChildren();
  if (before === after) return append("span", "No changes.");
  let shown = 0;
  for (const [index, [sign, text]] of lines.entries()) {
    if (isShown(index) && ++shown > SHOWN_LINES_MAX) return append("span", `Only the first ${SHOWN_LINES_MAX} lines are shown.`);
    if (isShown(index)) append(TAGS[sign], `${sign} ${text}\n`);
    else if (index > 0 && isShown(index - 1)) append("span", "  …\n");
  }
}

const marked = (sign, lines) => lines.map((line) => [sign, line]);

function diffLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  const [old, fresh] = [before, after].map((lines) => lines.slice(head, lines.length - tail));
  const middle = old.length * fresh.length > TABLE_CELLS_MAX ? [...marked("-", old), ...marked("+", fresh)] : align(old, fresh);
  return [...marked(" ", before.slice(0, head)), ...middle, ...marked(" ", before.slice(before.length - tail))];
}

function align(old, fresh) {
  // common[i][j] is the number of lines that old[i..] and fresh[j..] share.
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(fresh.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = fresh.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === fresh[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = [];
  let [i, j] = [0, 0];
  while (i < old.length && j < fresh.length) {
    if (old[i] === fresh[j]) {
      lines.push([" ", old[i++]]);
      j++;
    } else {
      lines.push(common[i + 1][j] >= common[i][j + 1] ? ["-", old[i++]] : ["+", fresh[j++]]);
    }
  }
  return [...lines, ...marked("-", old.slice(i)), ...marked("+", fresh.slice(j))];
}

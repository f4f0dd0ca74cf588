// What the scripts of all pages need to talk to their node.

// Where the node's paths begin: "/", or a proxy's prefix.
export const ROOT = new URL("..", import.meta.url).pathname;

const REASON_LENGTH_MAX = 2000;

// The URL of a path from the node's root.
export const nodeUrl = (path) => ROOT + path.slice(1);

export const parsePage = (html) => new DOMParser().parseFromString(html, "text/html");

// The value of a JSON text, or the text itself.
export function parseBody(text) {
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

// The reason of a failed response: from a problem document, an error page or plain text.
export async function describeFailure(response) {
  const text = await response.text();
  const isPage = response.headers.get("content-type")?.startsWith("text/html");
  const body = isPage ? parsePage(text).querySelector("main [role=alert]")?.textContent : parseBody(text);
  const reason = typeof body === "string" ? body : (body?.detail ?? body?.error);
  const outcome = body?.outcome === "unknown" ? " (It may have taken effect.)" : "";
  return `${reason || `HTTP ${response.status} ${response.statusText}`}`.trim().slice(0, REASON_LENGTH_MAX) + outcome;
}

// `text` as one word of a shell's command line.
export function shellQuote(text) {
  return /^[\p{L}\p{N}_\-./:,+@%=]+$/u.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

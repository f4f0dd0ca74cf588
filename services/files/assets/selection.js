// The console's Files page: downloads and deletes the selected rows of a folder. A name that ends with a slash is a subfolder.

import { ROOT, describeFailure, shellQuote } from "../../../console/api.js";
import { confirmAction } from "../../../console/dialog.js";
import { hasLiveRegions, refresh } from "../../../console/refresh.js";

const DELETES_IN_FLIGHT_MAX = 4;

const [toolbar, listing, selectAll, downloadButton, deleteButton, status] = ["selection", "listing", "all", "download", "delete", "status"].map(
  (name) => document.getElementById(`files-${name}`),
);
const folder = decodeURIComponent(toolbar.dataset.folder);
const bucket = folder.split("/")[0];

const checkboxes = () => [...listing.querySelectorAll("input[type=checkbox]")];
const selectedNames = () => checkboxes().filter((box) => box.checked).map((box) => decodeURIComponent(box.value));
const isFolder = (name) => name.endsWith("/");
const keyOf = (path) => path.slice(bucket.length + 1);
const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

function updateToolbar() {
  const count = selectedNames().length;
  selectAll.checked = count > 0 && count === checkboxes().length;
  selectAll.indeterminate = count > 0 && !selectAll.checked;
  for (const button of toolbar.querySelectorAll("button")) button.disabled = count === 0;
}

// The key's slashes are escaped, or the browser would resolve `..` and name another file.
function fileUrl(path) {
  if ([".", ".."].includes(keyOf(path))) throw new Error(`no URL can name ${path}; use an S3 client`);
  return `${ROOT}v1/files/${bucket}/${encodeURIComponent(keyOf(path))}`;
}

async function get(url) {
  const response = await fetch(url, { cache: "no-store" });
  if (!response.ok) throw new Error(await describeFailure(response));
  return response;
}

async function download(names) {
  const isOneFile = names.length === 1 && !isFolder(names[0]);
  const query = new URLSearchParams({ folder, names: JSON.stringify(names) });
  const href = isOneFile ? fileUrl(folder + names[0]) : `${ROOT}v1/files/-/archive?${query}`;
  // The browser streams a download to disk, but would not say why the node refused it.
  await (await get(href)).body.cancel();
  Object.assign(document.createElement("a"), { href, download: "" }).click();
}

// Yields the path of each file that `paths` select.
async function* filesOf(paths) {
  yield* paths.filter((path) => !isFolder(path));
  for (const path of paths.filter(isFolder)) {
    for (let after = ""; after !== undefined; ) {
      const page = await (await get(`${ROOT}v1/files/${bucket}?${new URLSearchParams({ prefix: keyOf(path), after })}`)).json();
      yield* page.files.map((file) => file.path);
      after = page.next;
    }
  }
}

// The workers share one generator, so the first failure stops them all. So does closing the dialog, which removes its form.
async function deleteFiles(paths) {
  const [files, form] = [filesOf(paths), document.querySelector("dialog[open] form")];
  let deleted = 0;
  const work = async () => {
    for await (const path of files) {
      if (!form.isConnected) return;
      const response = await fetch(fileUrl(path), { method: "DELETE" });
      if (!response.ok && response.status !== 404) throw new Error(`${path}: ${await describeFailure(response)}`);
      status.textContent = `Deleted ${counted(++deleted, "file")}.`;
    }
  };
  const failure = (await Promise.allSettled(Array.from({ length: DELETES_IN_FLIGHT_MAX }, work))).find(({ reason }) => reason);
  if (failure) throw new Error(`Stopped after ${counted(deleted, "file")}: ${failure.reason.message}`);
  if (hasLiveRegions()) await refresh();
  else location.reload();
}

selectAll.addEventListener("change", () => {
  for (const box of checkboxes()) box.checked = selectAll.checked;
  updateToolbar();
});
listing.addEventListener("change", updateToolbar);
new MutationObserver(updateToolbar).observe(listing, { childList: true, subtree: true });
updateToolbar();

downloadButton.addEventListener("click", () => {
  status.textContent = "";
  download(selectedNames()).catch((error) => (status.textContent = `The download failed: ${error.message}`));
});

deleteButton?.addEventListener("click", () => {
  const paths = selectedNames().map((name) => folder + name);
  const hasFolder = paths.some(isFolder);
  confirmAction({
    title: paths.length === 1 ? `Delete ${paths[0]}` : `Delete ${paths.length} items of ${folder}`,
    description: `${hasFolder ? "A folder is deleted with all its files. " : ""}The cluster keeps no copy of a deleted file.`,
    label: "Delete",
    command: `flotilla file delete ${hasFolder ? "--recursive --yes " : ""}${paths.map(shellQuote).join(" ")}`,
    run: () => deleteFiles(paths),
  });
});

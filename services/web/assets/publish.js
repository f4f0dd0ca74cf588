// The console's Web page: publishes a dropped or chosen folder in one request, whose format `upload.rs` describes.

import { ROOT, describeFailure, shellQuote } from "../../console/api.js";
import { confirmAction } from "../../console/dialog.js";

const [dropZone, hostField, picker, status, warnings] = ["drop", "host", "picker", "status", "warnings"].map((name) =>
  document.getElementById(`web-${name}`),
);
const FILE_BYTES_MAX = Number(dropZone.dataset.fileBytesMax);

// The node skips hidden files too, but `.git` and `.env` should not even leave this machine.
const isHidden = (name) => name.startsWith(".") && name !== ".well-known";

// Yields the files below a dropped folder, with their paths in the site.
async function* filesBelow(folder, prefix = "") {
  const reader = folder.createReader();
  for (;;) {
    const entries = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (entries.length === 0) return;
    for (const entry of entries.filter(({ name }) => !isHidden(name))) {
      const path = `${prefix}/${entry.name}`;
      if (entry.isDirectory) yield* filesBelow(entry, path);
      else yield { path, file: await new Promise((resolve, reject) => entry.file(resolve, reject)) };
    }
  }
}

async function publish(host, files) {
  const large = files.find(({ file }) => file.size > FILE_BYTES_MAX);
  if (large) throw new Error(`${large.path} is larger than ${FILE_BYTES_MAX >> 20} MiB. Publish this site with the command.`);
  // A blob refers to the files, so the browser reads them only while it sends them.
  const body = new Blob(files.flatMap(({ path, file }) => [`${JSON.stringify({ path, size: file.size })}\n`, file]));
  const upload = new AbortController();
  document.querySelector("dialog[open]").addEventListener("close", () => upload.abort(), { once: true });
  const url = `${ROOT}v1/web/sites/${encodeURIComponent(host)}`;
  const response = await fetch(url, { method: "PUT", body, signal: upload.signal }).catch(() => {
    status.textContent = "The upload was interrupted. The site changes only if the node has received every file; check its version.";
    throw new Error(status.textContent);
  });
  if (!response.ok) throw new Error(await describeFailure(response));
  const report = await response.json();
  const [shown] = report.hosts;
  status.textContent = shown.is_new ? `Published version ${shown.version} of ${shown.host}.` : `Nothing changed: version ${shown.version} has the same content.`;
  warnings.textContent = report.warnings;
  warnings.hidden = report.warnings === "";
}

function askToPublish(folder, files) {
  if (!hostField.reportValidity()) return;
  const host = hostField.value.trim();
  const note = files.some(({ path }) => path === "/index.html") ? "" : " It has no index.html.";
  status.textContent = "";
  warnings.hidden = true;
  confirmAction({
    title: `Publish ${folder} for ${host}`,
    description: `This folder of ${files.length} ${files.length === 1 ? "file" : "files"} becomes public and replaces the host's whole site.${note}`,
    label: "Publish",
    command: `flotilla web publish ${shellQuote(`./${folder}`)} --host ${shellQuote(host)}`,
    run: () => publish(host, files),
  });
}

picker.addEventListener("change", () => {
  const folder = picker.files[0]?.webkitRelativePath.split("/")[0];
  const files = [...picker.files].map((file) => ({ path: file.webkitRelativePath.slice(folder.length), file }));
  picker.value = "";
  if (folder) askToPublish(folder, files.filter(({ path }) => !path.split("/").some(isHidden)));
  else status.textContent = "The folder has no files to publish.";
});

// The whole page takes a drop: a near miss would otherwise open the folder in the browser.
addEventListener("dragover", (event) => {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  dropZone.classList.add("over");
});
addEventListener("dragleave", () => dropZone.classList.remove("over"));
addEventListener("drop", async (event) => {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  dropZone.classList.remove("over");
  if (document.querySelector("dialog[open]")) return;
  const [folder, ...others] = [...event.dataTransfer.items].filter(({ kind }) => kind === "file").map((item) => item.webkitGetAsEntry());
  if (!folder?.isDirectory || others.length > 0) {
    status.textContent = "Drop one folder that holds the whole site.";
    return;
  }
  try {
    askToPublish(folder.name, await Array.fromAsync(filesBelow(folder)));
  } catch (error) {
    status.textContent = `${folder.name} cannot be read: ${error.message}`;
  }
});

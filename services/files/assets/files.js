// The console's Files page: uploads files with tus. Names reach the page only as text.

// How many files upload at once.
const PARALLEL_MAX = 3;
// The waits before each retry. Progress starts the list again.
const RETRY_DELAYS_MS = [500, 1000, 2000, 4000, 8000, 15000];

// `/v1/files/`, below a proxy's prefix if there is one.
const FILES = new URL("..", import.meta.url);
const TUS = new URL("-/tus", FILES);

const folder = document.getElementById("files-folder");
const picker = document.getElementById("files-picker");
const dropZone = document.getElementById("files-drop");
const uploads = document.getElementById("files-uploads");
const status = document.getElementById("files-status");

// The uploads that wait for their turn, and those that run.
const queue = [];
const running = new Set();

class Refusal extends Error {
  constructor(code, body) {
    super(problemDetail(body) ?? (code === 0 ? "the node does not answer" : `the node answered ${code}`));
    this.code = code;
  }

  // After a 409 the node reports another offset.
  get isTransient() {
    return [0, 408, 409, 429, 500, 502, 503, 504].includes(this.code);
  }

  // The name or the size is wrong, so resuming cannot help.
  get isFinal() {
    return [400, 413].includes(this.code);
  }
}

function problemDetail(body) {
  try {
    return JSON.parse(body).detail;
  } catch {
    return undefined;
  }
}

// XMLHttpRequest, because fetch does not report the progress of a request's body.
function send(method, url, { headers = {}, body = null, signal, onProgress } = {}) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const request = new XMLHttpRequest();
    const abort = () => request.abort();
    request.open(method, url);
    for (const [name, value] of Object.entries({ "Tus-Resumable": "1.0.0", ...headers })) request.setRequestHeader(name, value);
    if (onProgress) request.upload.onprogress = (event) => onProgress(event.loaded);
    request.onloadend = () => {
      signal?.removeEventListener("abort", abort);
      if (request.status >= 200 && request.status < 300) resolve(request);
      else reject(new Refusal(request.status, request.responseText));
    };
    signal?.addEventListener("abort", abort);
    request.send(body);
  });
}

function unlessMissing(error) {
  if (error.code !== 404) throw error;
  return null;
}

const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));
const fileUrl = (path) => new URL(path.split("/").map(encodeURIComponent).join("/"), FILES);

// Lists one key, because a refused HEAD has no body that could say why.
async function exists(path, signal) {
  const [bucket, ...key] = path.split("/");
  const url = `${fileUrl(bucket)}?${new URLSearchParams({ prefix: key.join("/"), limit: 1 })}`;
  const listed = await send("GET", url, { signal }).catch(unlessMissing);
  return listed !== null && JSON.parse(listed.responseText).files[0]?.path === path;
}

// The URLs of unfinished uploads outlive the page, so that choosing a file again resumes it. A browser may deny storage.
function remember(key, url) {
  try {
    if (url) localStorage.setItem(key, url);
    else localStorage.removeItem(key);
  } catch {
    // The upload then resumes only while this page is open.
  }
}

function recall(key) {
  try {
    return localStorage.getItem(key);
  } catch {
    return null;
  }
}

class Upload {
  constructor(file, path) {
    this.file = file;
    this.path = path;
    this.key = `flotilla upload ${file.size} ${file.lastModified} ${path}`;
    this.url = recall(this.key);
    this.mayReplace = false;
    this.row = document.getElementById("files-upload").content.firstElementChild.cloneNode(true);
    [this.name, this.bar, this.state] = [".bytes", "progress", ".state"].map((part) => this.row.querySelector(part));
    [this.action, this.cancelButton] = this.row.querySelectorAll("button");
    this.name.textContent = path;
    this.bar.setAttribute("aria-label", path);
    this.cancelButton.onclick = () => this.cancel();
    uploads.append(this.row);
    this.enqueue();
  }

  show(state, action, onAction) {
    this.state.textContent = state;
    this.action.textContent = action;
    this.action.onclick = onAction;
  }

  showProgress(bytes) {
    this.bar.value = bytes / (this.file.size || 1);
    this.state.textContent = `${Math.floor(100 * this.bar.value)} %`;
  }

  enqueue() {
    this.stop = new AbortController();
    this.show("Waiting", "Pause", () => this.pause("Paused"));
    queue.push([this, this.stop.signal]);
    startQueued();
  }

  pause(state) {
    this.stop.abort();
    this.show(state, "Resume", () => this.enqueue());
  }

  async cancel() {
    this.stop.abort();
    this.row.remove();
    picker.focus();
    remember(this.key, null);
    // If this fails, the upload expires.
    if (this.url) await send("DELETE", this.url).catch(() => {});
  }

  async run(signal) {
    for (let failures = 0; !signal.aborted; failures++) {
      const offsetBefore = this.offset;
      try {
        return await this.attempt(signal);
      } catch (error) {
        if (signal.aborted) return;
        if (this.offset > offsetBefore) failures = 0;
        if (!error.isTransient || failures === RETRY_DELAYS_MS.length) {
          status.textContent = `${this.path} failed: ${error.message}`;
          this.action.hidden = error.isFinal === true;
          return this.pause(`Failed: ${error.message}`);
        }
        this.state.textContent = `Retrying: ${error.message}`;
        await new Promise((resolve) => setTimeout(resolve, RETRY_DELAYS_MS[failures]));
      }
    }
  }

  async attempt(signal) {
    // As a POST, so that a refusal has a body.
    const asHead = { "X-HTTP-Method-Override": "HEAD" };
    const head = this.url && (await send("POST", this.url, { headers: asHead, signal }).catch(unlessMissing));
    if (!head) {
      if (!this.mayReplace && (await exists(this.path, signal))) return this.askToReplace();
      const headers = { "Upload-Length": this.file.size, "Upload-Metadata": `path ${base64(this.path)}` };
      const created = await send("POST", TUS, { headers, signal });
      this.url = new URL(created.getResponseHeader("Location"), TUS).href;
      remember(this.key, this.url);
    }
    const offset = (this.offset = head ? Number(head.getResponseHeader("Upload-Offset")) : 0);
    this.showProgress(offset);
    if (offset < this.file.size) {
      const headers = { "Upload-Offset": offset, "Content-Type": "application/offset+octet-stream" };
      const onProgress = (bytes) => this.showProgress(offset + bytes);
      await send("PATCH", this.url, { headers, body: this.file.slice(offset), signal, onProgress });
    }
    this.finish();
  }

  askToReplace() {
    status.textContent = `${this.path} exists.`;
    this.show("A file of this name exists.", "Replace", () => {
      this.mayReplace = true;
      this.enqueue();
    });
  }

  finish() {
    remember(this.key, null);
    const link = document.createElement("a");
    link.href = fileUrl(this.path);
    link.textContent = this.path;
    const hadFocus = this.row.contains(document.activeElement);
    this.name.replaceChildren(link);
    this.bar.value = 1;
    this.state.textContent = "Uploaded";
    this.action.hidden = this.cancelButton.hidden = true;
    if (hadFocus) link.focus();
    status.textContent = `Uploaded ${this.path}.`;
  }
}

function startQueued() {
  while (running.size < PARALLEL_MAX && queue.length > 0) {
    const [upload, signal] = queue.shift();
    running.add(signal);
    upload.run(signal).finally(() => {
      running.delete(signal);
      startQueued();
    });
  }
}

function upload(file, name, target) {
  new Upload(file, `${target.replace(/^\/+|\/+$/g, "")}/${name}`);
}

// Uploads a dropped file, or everything below a dropped folder.
async function uploadEntry(entry, target) {
  if (entry.isFile) return upload(await new Promise((resolve, reject) => entry.file(resolve, reject)), entry.fullPath.slice(1), target);
  const reader = entry.createReader();
  for (;;) {
    const entries = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (entries.length === 0) return;
    for (const child of entries) await uploadEntry(child, target);
  }
}

picker.addEventListener("change", () => {
  if (folder.reportValidity()) for (const file of picker.files) upload(file, file.name, folder.value);
  picker.value = "";
});

// The whole page takes a drop: a near miss would otherwise open the file and end the running uploads.
addEventListener("dragover", (event) => {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  dropZone.classList.add("over");
});
addEventListener("dragleave", () => dropZone.classList.remove("over"));
addEventListener("drop", (event) => {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  dropZone.classList.remove("over");
  if (!folder.reportValidity()) return;
  for (const item of event.dataTransfer.items) {
    const [entry, file] = [item.webkitGetAsEntry(), item.getAsFile()];
    const onError = (error) => (status.textContent = `${entry.name} cannot be read: ${error.message}`);
    if (entry?.isDirectory) uploadEntry(entry, folder.value).catch(onError);
    else if (file) upload(file, file.name, folder.value);
  }
});

addEventListener("beforeunload", (event) => {
  if (running.size > 0) event.preventDefault();
});

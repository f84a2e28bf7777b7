// Uploads into the folder that is shown. The routes are those of src/pages/objects/upload.rs.
"use strict";

(() => {
  const MIB = 1 << 20;
  const SINGLE_BYTES_MAX = 16 * MIB;
  const PART_BYTES_MIN = 8 * MIB;
  const PARTS_MAX = 10_000;
  // Browsers open six connections to a host, and the page needs some too.
  const REQUESTS_MAX = 4;
  const RETRY_DELAYS_MS = [500, 1500, 4000];
  const STALL_MS = 120_000;
  const RENDER_MS = 200;
  const SPEED_WINDOW_MS = 5000;
  const ROWS_MAX = 50;
  const COMMANDS_MAX = 20;

  // The states of an upload, in the order in which they get one of the rows.
  const STATES = {
    conflict: { label: "Already exists", tone: "warning", actions: ["Replace", "Skip"] },
    failed: { label: "Failed", tone: "danger", actions: ["Retry", "Cancel"] },
    running: { label: "Uploading", tone: "", actions: ["Cancel"] },
    waiting: { label: "Waiting", tone: "", actions: ["Cancel"] },
    done: { label: "Uploaded", tone: "good", actions: [] },
    skipped: { label: "Skipped", tone: "", actions: [] },
    cancelled: { label: "Cancelled", tone: "", actions: [] },
  };

  const { RequestError, element } = cairn;
  const root = document.getElementById("uploads");
  const find = (selector) => root.querySelector(selector);
  const destination = new URL(root.dataset.destination, location).searchParams;
  const [bucket, prefix] = [destination.get("bucket"), destination.get("prefix") ?? ""];

  let uploads = [];
  let queue = [];
  let running = 0;

  const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
  const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

  let freeSlots = REQUESTS_MAX;
  const slotWaiters = [];

  async function withSlot(work) {
    if (freeSlots > 0) freeSlots--;
    else await new Promise((resolve) => slotWaiters.push(resolve));
    try {
      return await work();
    } finally {
      if (slotWaiters.length > 0) slotWaiters.shift()();
      else freeSlots++;
    }
  }

  class Upload {
    state = "waiting";
    message = "";
    // The multipart upload, and the ETags of its stored parts.
    id = null;
    etags = [];
    storedBytes = 0;
    // The bytes that each open request has sent.
    requests = new Map();
    // Whether a request has failed in a way that leaves its outcome unknown.
    isUncertain = false;
    replace = false;
    // The action that "Replace all" or "Skip all" has chosen in advance.
    onConflict = null;

    constructor(file, path) {
      Object.assign(this, { file, path });
    }

    get sentBytes() {
      return this.state === "done" ? this.file.size : this.storedBytes + sum([...this.requests.values()]);
    }

    url(route, parameters = {}) {
      const upload = this.id ? { upload: this.id } : {};
      return `${route}?${new URLSearchParams({ bucket, key: prefix + this.path, ...upload, ...parameters })}`;
    }

    // Unlike fetch, XMLHttpRequest reports the progress of a request's body.
    sendOnce(method, url, body) {
      if (this.state !== "running") throw new RequestError("The upload was cancelled.");
      const request = new XMLHttpRequest();
      let timer;
      const expectProgress = () => {
        clearTimeout(timer);
        timer = setTimeout(() => request.abort(), STALL_MS);
      };
      return new Promise((resolve, reject) => {
        request.upload.onprogress = ({ loaded }) => {
          if (method === "PUT") this.requests.set(request, loaded);
          expectProgress();
          scheduleRender();
        };
        request.onloadend = () => {
          clearTimeout(timer);
          this.requests.delete(request);
          const { status, response } = request;
          if (status === 200 && response) return resolve(response);
          const fallback = status ? `The server returned status ${status}.` : "The connection failed, or the file has changed.";
          reject(new RequestError(response?.error ?? fallback, status, response?.code));
        };
        request.open(method, url);
        request.responseType = "json";
        request.setRequestHeader("x-cairn-fetch", "user");
        request.setRequestHeader("accept", "application/json");
        // A POST is not aborted by a cancellation, because its response says what has to be cleaned up.
        if (method === "PUT") this.requests.set(request, 0);
        expectProgress();
        request.send(body);
      });
    }

    async send(method, url, body) {
      const delays = [...RETRY_DELAYS_MS];
      for (let hasAskedForLogin = false; ; ) {
        try {
          return await withSlot(() => this.sendOnce(method, url, body));
        } catch (error) {
          const isUncertain = error.status <= 200 || error.status >= 500;
          const isTransient = isUncertain || error.status === 429 || error.code === "RequestTimeout";
          this.isUncertain ||= isUncertain;
          if (this.state !== "running") throw error;
          if (error.status === 401 && !hasAskedForLogin) {
            hasAskedForLogin = true;
            await cairn.logInAgain();
          } else if (isTransient && delays.length > 0) {
            await sleep(delays.shift());
          } else {
            throw error;
          }
        }
      }
    }

    async sendWhole() {
      try {
        await this.send("PUT", this.url("upload", { type: this.file.type, replace: this.replace }), this.file);
      } catch (error) {
        // After a lost response, the object that exists may be this upload's own.
        if (!(error.status === 412 && this.isUncertain && (await this.equalsStored().catch(() => false)))) throw error;
      }
    }

    async equalsStored() {
      const response = await fetch(this.url("download"), { headers: { "x-cairn-fetch": "user" } });
      const reader = response.body.getReader();
      try {
        for (let offset = 0; response.ok; ) {
          const { done, value } = await reader.read();
          if (done) return offset === this.file.size;
          const own = new Uint8Array(await this.file.slice(offset, (offset += value.length)).arrayBuffer());
          if (!value.every((byte, index) => byte === own[index])) break;
        }
        return false;
      } finally {
        await reader.cancel();
      }
    }

    async sendParts() {
      const { file, replace } = this;
      const partBytes = Math.max(PART_BYTES_MIN, Math.ceil(file.size / PARTS_MAX));
      this.id ??= (await this.send("POST", this.url("upload-start", { type: file.type, replace }))).upload;
      const missing = [...Array(Math.ceil(file.size / partBytes)).keys()].filter((index) => !this.etags[index]);
      const sendMissing = async () => {
        while (missing.length > 0) {
          const index = missing.shift();
          const part = file.slice(index * partBytes, (index + 1) * partBytes);
          this.etags[index] = (await this.send("PUT", this.url("upload-part", { part: index + 1 }), part)).etag;
          this.storedBytes += part.size;
        }
      };
      // All requests must have ended before the upload can be retried or aborted.
      const errors = [];
      const stop = (error) => (errors.push(error), missing.splice(0));
      await Promise.all(Array.from({ length: REQUESTS_MAX }, () => sendMissing().catch(stop)));
      if (errors.length > 0) throw errors[0];
      // The gateway answers a repeated completion like the first one.
      await this.send("POST", this.url("upload-complete", { replace }), new URLSearchParams({ etags: this.etags.join(" ") }));
      this.id = null;
    }

    async run() {
      this.state = "running";
      this.replace ||= this.onConflict === "Replace";
      try {
        await (this.file.size > SINGLE_BYTES_MAX ? this.sendParts() : this.sendWhole());
        this.state = "done";
      } catch (error) {
        if (this.state !== "running") return this.discardParts();
        if (error.code === "NoSuchUpload") Object.assign(this, { id: null, etags: [], storedBytes: 0 });
        if (error.status === 412) {
          this.state = "conflict";
          return this.act(this.replace ? null : this.onConflict);
        }
        // If the user has not logged in, each waiting file would ask again.
        const affected = error.status === 401 ? [this, ...queue.splice(0).filter(({ state }) => state === "waiting")] : [this];
        for (const upload of affected) Object.assign(upload, { state: "failed", message: error.message });
      }
    }

    // `keepalive` lets the request outlast the page. If it fails, the list shows the upload as incomplete.
    async discardParts() {
      if (!this.id) return;
      const url = this.url("upload-abort");
      this.id = null;
      await cairn.request(url, { method: "POST", keepalive: true }).catch((error) => {
        cairn.notify(`The parts of ${printable(this.path)} were not deleted. ${error.message}`, "danger");
      });
    }

    act(action) {
      if (!STATES[this.state].actions.includes(action)) return;
      if (action === "Replace" || action === "Retry") {
        Object.assign(this, { state: "waiting", replace: this.replace || action === "Replace" });
        queue.push(this);
      } else {
        const wasRunning = this.state === "running";
        this.state = action === "Skip" ? "skipped" : "cancelled";
        for (const request of [...this.requests.keys()]) request.abort();
        if (!wasRunning) this.discardParts();
      }
    }
  }

  function startWaiting() {
    while (running < REQUESTS_MAX && queue.length > 0) {
      const upload = queue.shift();
      if (upload.state !== "waiting") continue;
      running++;
      upload.run().finally(() => {
        running--;
        startWaiting();
        if (running === 0) cairn.refresh();
      });
    }
    scheduleRender();
  }

  // The panel

  const printable = (text) => text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (hidden) => `\\u{${hidden.codePointAt(0).toString(16)}}`);
  const counted = (count) => `${count.toLocaleString()} ${count === 1 ? "file" : "files"}`;
  const isUnfinished = (upload) => STATES[upload.state].actions.length > 0;

  function bytes(count) {
    const unit = Math.min(4, Math.floor(Math.log2(Math.max(count, 1)) / 10));
    return `${(count / 1024 ** unit).toFixed(unit ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
  }

  function setText(node, text) {
    if (node.textContent !== text) node.textContent = text;
  }

  const rows = new Map();

  function createRow(upload) {
    const status = element("div", {}, element("progress", { ariaLabel: printable(upload.path) }), element("small"));
    return element("li", {}, element("bdi", {}, printable(upload.path)), status, element("div", { className: "actions" }));
  }

  function updateRow(row, upload) {
    const [{ label, tone, actions }, { state, file, sentBytes }] = [STATES[upload.state], upload];
    const [bar, text, buttons] = row.querySelectorAll("progress, small, .actions");
    row.className = tone;
    Object.assign(bar, { hidden: state !== "running", value: sentBytes / (file.size || 1) });
    const details = { running: `${bytes(sentBytes)} of ${bytes(file.size)}`, failed: upload.message };
    setText(text, `${label} · ${details[state] ?? bytes(file.size)}`);
    if (buttons.textContent === actions.join("")) return;
    const button = (action) => element("button", { className: "small", onclick: () => (upload.act(action), startWaiting()) }, action);
    buttons.replaceChildren(...actions.map(button));
  }

  // Rows keep their order, and are not moved, so that their buttons keep the focus.
  function renderRows(byState) {
    const shown = new Set(Object.values(byState).flatMap((group) => group.slice(0, ROWS_MAX)).slice(0, ROWS_MAX));
    for (const [upload, row] of rows) {
      if (!shown.has(upload)) row.remove(), rows.delete(upload);
    }
    const list = find("ul");
    uploads.filter((upload) => shown.has(upload)).forEach((upload, index) => {
      if (!rows.has(upload)) rows.set(upload, list.insertBefore(createRow(upload), list.children[index] ?? null));
      updateRow(rows.get(upload), upload);
    });
  }

  let samples = [];

  function speed(sent) {
    const now = performance.now();
    samples = [...samples.filter(([time]) => now - time < SPEED_WINDOW_MS), [now, sent]];
    const [[start, before]] = samples;
    return now > start && sent > before ? `${bytes((1000 * (sent - before)) / (now - start))}/s` : "";
  }

  function render() {
    const byState = Object.fromEntries(Object.keys(STATES).map((state) => [state, []]));
    for (const upload of uploads) byState[upload.state].push(upload);
    const wanted = uploads.filter((upload) => isUnfinished(upload) || upload.state === "done");
    const [sent, total] = [sum(wanted.map((upload) => upload.sentBytes)), sum(wanted.map(({ file }) => file.size))];
    const done = byState.done.length;
    const of = done < uploads.length ? `${done.toLocaleString()} of ` : "";
    setText(find("h2"), running > 0 ? `Uploading ${counted(wanted.length)}` : `Uploaded ${of}${counted(uploads.length)}`);
    const counts = [...(running > 0 ? ["done"] : []), "conflict", "failed", "skipped", "cancelled"]
      .filter((state) => byState[state].length > 0)
      .map((state) => `${STATES[state].label}: ${byState[state].length.toLocaleString()}`);
    setText(find("h2 + p"), [`${bytes(sent)} of ${bytes(total)}`, running > 0 && speed(sent), ...counts].filter(Boolean).join(" · "));
    find(".card > progress").value = total > 0 ? sent / total : done / (wanted.length || 1);
    const offered = Object.keys(STATES).flatMap((state) => (byState[state].length > 0 ? STATES[state].actions : []));
    for (const button of root.querySelectorAll("[data-all]")) button.hidden = !offered.includes(button.dataset.all);
    find("[data-dismiss]").hidden = offered.length > 0;
    find(".card").hidden = uploads.length === 0;
    renderRows(byState);
  }

  let renderTimer = null;

  function scheduleRender() {
    renderTimer ??= setTimeout(() => ((renderTimer = null), render()), RENDER_MS);
  }

  function showCommands() {
    const names = [...new Set(uploads.map(({ path }) => path.match(/^[^/]*\/?/)[0]))];
    const lines = names.slice(0, COMMANDS_MAX).map((name) => {
      const paths = [`./${name}`, `s3://${bucket}/${prefix}${name}`].map(cairn.quote).join(" ");
      return `aws s3 cp ${name.endsWith("/") ? "--recursive " : ""}${paths}`;
    });
    if (names.length > COMMANDS_MAX) lines.push(`# and ${names.length - COMMANDS_MAX} more`);
    find("pre").textContent = lines.join("\n");
  }

  cairn.on("click", "[data-all]", ({ dataset: { all: action } }) => {
    for (const upload of uploads) {
      if (["Replace", "Skip"].includes(action) && ["waiting", "running"].includes(upload.state)) upload.onConflict = action;
      upload.act(action);
    }
    startWaiting();
  });

  cairn.on("click", "[data-dismiss]", () => {
    uploads = uploads.filter(isUnfinished);
    render();
  });

  // Choosing files

  // `files` are pairs of a file and its path below the current folder.
  function add(files) {
    if (files.length === 0) return cairn.notify("There are no files to upload.", "warning");
    const added = files.map(([file, path]) => new Upload(file, path));
    uploads = (uploads.some(isUnfinished) ? uploads : []).concat(added);
    queue = queue.concat(added);
    showCommands();
    startWaiting();
    render();
    find(".card").scrollIntoView({ block: "nearest" });
  }

  cairn.on("click", "[data-choose]", (button) => find(`[name=${button.dataset.choose}]`).click());

  cairn.on("change", "#uploads input", (input) => {
    add([...input.files].map((file) => [file, file.webkitRelativePath || file.name]));
    input.value = "";
  });

  async function readEntry(entry, path) {
    if (entry.isFile) return [[await new Promise((resolve, reject) => entry.file(resolve, reject)), path]];
    const [reader, found] = [entry.createReader(), []];
    // Each call returns only some of the entries.
    for (let batch; (batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject))).length > 0; ) {
      found.push(...(await Promise.all(batch.map((child) => readEntry(child, `${path}/${child.name}`)))));
    }
    return found.flat();
  }

  function readItem(item) {
    const entry = item.webkitGetAsEntry();
    if (entry?.isDirectory) return readEntry(entry, entry.name);
    const file = item.getAsFile();
    return file ? [[file, file.name]] : [];
  }

  function onDrag(type, handler) {
    document.addEventListener(type, (event) => {
      if (!event.dataTransfer.types.includes("Files")) return;
      event.preventDefault();
      if (!document.querySelector(".browser.past")) handler(event);
    });
  }

  // The events for entering a child and for leaving its parent come in this order.
  let dragDepth = 0;
  const setDragDepth = (depth) => (find(".drop-target").hidden = (dragDepth = Math.max(depth, 0)) === 0);
  onDrag("dragenter", () => setDragDepth(dragDepth + 1));
  onDrag("dragleave", () => setDragDepth(dragDepth - 1));
  onDrag("dragover", ({ dataTransfer }) => (dataTransfer.dropEffect = "copy"));
  onDrag("drop", ({ dataTransfer }) => {
    setDragDepth(0);
    // The items can be read only during the event.
    Promise.all([...dataTransfer.items].filter(({ kind }) => kind === "file").map(readItem)).then(
      (found) => add(found.flat()),
      (error) => cairn.notify(`Nothing was uploaded, because a folder could not be read. ${error.message}`, "danger"),
    );
  });

  addEventListener("beforeunload", (event) => uploads.some(isUnfinished) && event.preventDefault());
  addEventListener("pagehide", () => {
    for (const upload of uploads) {
      upload.act("Cancel");
      upload.discardParts();
    }
  });
})();

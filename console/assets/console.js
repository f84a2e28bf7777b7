// The behavior that all pages share: forms, dialogs, refreshing, and logging in again. The replies are those of src/reply.rs.
"use strict";

const cairn = (() => {
  const REQUEST_TIMEOUT_MS = 330_000;
  const REFRESH_TIMEOUT_MS = 15_000;
  const MESSAGE_MS = 6000;

  const all = (selector, root = document) => [...root.querySelectorAll(selector)];

  function element(name, properties = {}, ...children) {
    const created = Object.assign(document.createElement(name), properties);
    created.append(...children);
    return created;
  }

  function on(type, selector, handler) {
    document.addEventListener(type, (event) => {
      const target = event.target.closest?.(selector);
      if (target) handler(target, event);
    });
  }

  function notify(text, tone = "good") {
    const message = element("p", { className: tone, textContent: text });
    document.getElementById("messages").append(message);
    setTimeout(() => message.remove(), tone === "good" ? MESSAGE_MS : 2 * MESSAGE_MS);
  }

  // Requests

  class RequestError extends Error {
    constructor(message, status = 0, code = "") {
      super(message);
      Object.assign(this, { status, code });
    }
  }

  // Returns a successful response, or throws a RequestError. Status 0 means that there was no response.
  async function send(url, { background = false, accept = "application/json", ...options } = {}) {
    const headers = { accept, "x-cairn-fetch": background ? "background" : "user" };
    const signal = AbortSignal.timeout(background ? REFRESH_TIMEOUT_MS : REQUEST_TIMEOUT_MS);
    const response = await fetch(url, { headers, signal, ...options }).catch(() => {
      throw new RequestError(`The server did not respond.${options.method ? " The change may or may not have been made." : ""}`);
    });
    if (response.ok) return response;
    const { error = `The server returned status ${response.status}.`, code } = await response.json().catch(() => ({}));
    if (response.status === 401 && !String(url).startsWith("login")) {
      logInAgain();
      throw new RequestError("Your login had expired. Log in, and try again.", 401);
    }
    throw new RequestError(error, response.status, code);
  }

  const request = async (url, options) => (await send(url, options)).json();

  // Dialogs

  function showDialog(html, id = "dialog") {
    let dialog = document.getElementById(id);
    if (!dialog) {
      dialog = document.body.appendChild(element("dialog", { id }));
      dialog.addEventListener("close", () => dialog.remove());
    }
    dialog.innerHTML = html;
    dialog.ariaLabel = dialog.querySelector("h2").textContent;
    enhance(dialog);
    if (!dialog.open) dialog.showModal();
    (dialog.querySelector("input:not([type=hidden]), select, textarea") ?? dialog.querySelector("[data-close]")).focus();
    return dialog;
  }

  let loggingIn = null;

  // Resolves when the user has logged in, or has closed the dialog.
  function logInAgain() {
    return (loggingIn ??= request("login")
      .then(({ dialog }) => new Promise((resolve) => showDialog(dialog, "login").addEventListener("close", resolve)))
      .catch((error) => notify(error.message, "danger"))
      .finally(() => (loggingIn = null)));
  }

  // Shows a button as busy, and ignores it, while `work` runs.
  async function whileBusy(button, work) {
    if (button.ariaBusy) return;
    button.ariaBusy = "true";
    try {
      await work();
    } finally {
      button.ariaBusy = null;
    }
  }

  on("click", "[data-dialog]", (button) =>
    whileBusy(button, async () => showDialog((await request(button.dataset.dialog)).dialog)).catch((error) =>
      notify(error.message, "danger"),
    ),
  );
  on("click", "[data-close]", (button) => button.closest("dialog")?.close());

  // Forms. A GET form navigates, unless it has `data-fetch`.

  function resultOf(form) {
    let result = form.querySelector(".form-result");
    if (!result) {
      result = element("div", { className: "form-result", ariaLive: "polite" });
      form.insertBefore(result, form.querySelector(".form-buttons"));
    }
    return result;
  }

  // Repeats a long action until it is complete, is stopped, or its dialog is closed.
  async function runBatches(reply, form, body) {
    const [text, bar] = [element("p"), element("progress", { ariaLabel: "Progress" })];
    const stop = element("button", { type: "button", textContent: "Stop", onclick: () => (stop.disabled = true) });
    resultOf(form).replaceChildren(text, bar, element("div", {}, stop));
    while (reply.progress !== undefined) {
      text.textContent = reply.progress;
      if (reply.fraction !== null) bar.value = reply.fraction;
      if (stop.disabled || !form.isConnected) return { done: `Stopped. ${reply.progress}` };
      try {
        reply = await request(reply.next, { method: "POST", body });
      } catch (error) {
        throw new RequestError(`${error.message} ${reply.progress}`);
      }
    }
    return reply;
  }

  async function submit(form, button) {
    const fields = new URLSearchParams(new FormData(form, button));
    const action = button?.getAttribute("formaction") ?? form.getAttribute("action");
    const isPost = form.getAttribute("method") === "post";
    const { confirm } = form.dataset;
    if (confirm && !button?.formNoValidate && fields.get("confirmation") !== confirm) {
      throw new RequestError(`Type ${confirm} to confirm.`);
    }
    let reply = await (isPost
      ? request(action, { method: "POST", body: fields })
      : request(`${action}${action.includes("?") ? "&" : "?"}${fields}`));
    if (reply.progress !== undefined) reply = await runBatches(reply, form, fields);
    resultOf(form).innerHTML = reply.result ?? "";
    if (reply.result !== undefined) {
      enhance(form);
      return resultOf(form).scrollIntoView({ block: "nearest" });
    }
    const dialog = form.closest("dialog");
    if (reply.dialog) {
      showDialog(reply.dialog);
    } else if (reply.next && dialog?.id !== "login") {
      sessionStorage.setItem("cairn-message", reply.done);
      // The address of a login page can contain a token.
      return location[action.startsWith("login") ? "replace" : "assign"](reply.next);
    } else {
      dialog?.close();
      if (reply.done) notify(reply.done);
    }
    if (isPost) await refresh({ submitted: form });
  }

  on("submit", "form[method=post]:not([data-download]), form[data-fetch]", (form, event) => {
    event.preventDefault();
    const button = event.submitter ?? form.querySelector("button:not([type=button])");
    whileBusy(button, () => submit(form, button)).catch((error) => {
      if (!form.matches(".form") || !form.isConnected) return notify(error.message, "danger");
      resultOf(form).replaceChildren(element("p", { className: "form-error danger", role: "alert", textContent: error.message }));
      resultOf(form).scrollIntoView({ block: "nearest" });
    });
  });

  // A hidden field would not keep the control characters of a prefix.
  on("submit", "[data-search]", (form, event) => {
    event.preventDefault();
    location.assign(`${form.dataset.search}&${new URLSearchParams(new FormData(form))}`);
  });

  // A key focuses the field, or follows the link, that names it in `data-key`. Elements that use keys themselves come first.
  document.addEventListener("keydown", (event) => {
    const isTaken = event.target.closest("input:not([type=checkbox]), select, textarea, audio, video, pre, dialog");
    const isScrolling = event.key.startsWith("Arrow") && event.target.closest(".table");
    if (isTaken || isScrolling || event.ctrlKey || event.metaKey || event.altKey) return;
    const target = all("[data-key]").find((it) => it.dataset.key === event.key);
    if (!target) return;
    event.preventDefault();
    target.matches("input") ? target.focus() : target.click();
  });

  // The form must still be in the document when the browser submits it.
  on("submit", "form[data-download]", (form) => setTimeout(() => form.closest("dialog")?.close()));

  // Equivalent commands; see src/ui/command.rs.

  function quote(word) {
    if (/^[\w%+,./:=@-]+$/.test(word)) return word;
    const escape = (character) => [...new TextEncoder().encode(character)].map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`);
    const quoted = word.replaceAll("'", "'\\''").replace(/[\p{Cc}\p{Cf}]/gu, (hidden) => `'$'${escape(hidden).join("")}''`);
    return `'${quoted}'`;
  }

  // Puts a JSON document on one line.
  function compact(text) {
    try {
      return text.includes("\n") ? JSON.stringify(JSON.parse(text)) : text;
    } catch {
      return text;
    }
  }

  // Like `Command::arg` and `Command::option`.
  function argument(command, flag, word) {
    if (word.startsWith("-")) return flag && ` ${flag}=${quote(word)}`;
    const isReference = !command.startsWith("cairn") && /^(fileb?|https?):\/\//.test(word);
    return ` ${flag && `${flag} `}${isReference ? `file://<(printf %s ${quote(word)})` : quote(word)}`;
  }

  function updateCommand(form) {
    // A disabled fieldset is neither validated nor submitted.
    for (const group of all("fieldset[data-when]", form)) group.disabled = new FormData(form).get(group.dataset.when) !== group.dataset.equals;
    const data = new FormData(form);
    const values = (name) => {
      if (name.endsWith("/")) return [data.get(name.slice(0, -1)).replace(/[^/]$/, "$&/")];
      const entered = data.getAll(name).filter(Boolean).map(compact);
      return entered.length === 0 && form.elements.namedItem(name)?.required ? [name.toUpperCase()] : entered;
    };
    for (const part of all("[data-when]", form)) part.hidden = (data.get(part.dataset.when) ?? "") !== part.dataset.equals;
    for (const part of all("[data-if-set]", form)) part.hidden = !data.get(part.dataset.ifSet);
    for (const part of all("[data-template]", form)) {
      const { flag, template, prefix = '""', suffix = '""' } = part.dataset;
      let words = [JSON.parse(prefix)];
      template.split(/\{(\w+\/?)\}/).forEach((piece, index) => {
        words = words.flatMap((word) => (index % 2 ? values(piece) : [piece]).map((value) => word + value));
      });
      if ("lines" in part.dataset) words = words.flatMap((text) => text.split("\n").map((line) => line.trim())).filter(Boolean);
      const hidesQuery = "secretQuery" in part.dataset && words[0]?.includes("?");
      if (hidesQuery) words = [words[0].replace(/\?.*/s, "?")];
      part.toggleAttribute("data-hyphen", !flag && words.some((word) => word.startsWith("-")));
      part.textContent = words.map((word) => argument(part.closest("pre").textContent, flag, word + JSON.parse(suffix))).join("");
      if (hidesQuery) part.append('"$(cat query.txt)"');
    }
  }

  on("input", "form", updateCommand);

  on("click", "[data-copy]", async (button) => {
    const source = button.closest(".copyable").querySelector("pre");
    getSelection().selectAllChildren(source);
    // Browsers offer the clipboard API only to HTTPS and loopback addresses.
    const copied = await navigator.clipboard?.writeText(source.innerText).then(() => true, () => false);
    const label = button.lastChild;
    label.textContent = copied || document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
    setTimeout(() => (label.textContent = "Copy"), 2000);
  });

  // Refreshing

  const localTime = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

  function enhance(root) {
    for (const time of all("time", root)) time.textContent = localTime.format(new Date(time.dateTime));
    all("form", root).forEach(updateCommand);
  }

  // A control is kept only if it still means the same. Otherwise a checked box could move to another row.
  function isSameNode(old, fresh) {
    if (old.nodeName !== fresh.nodeName) return false;
    if (old.nodeType !== Node.ELEMENT_NODE) return true;
    if (old.matches("select, textarea") && old.innerHTML !== fresh.innerHTML) return false;
    const identity = old.matches("input") ? ["name", "type", "value", "checked"] : ["action", "data-keep"];
    return identity.every((name) => old.getAttribute(name) === fresh.getAttribute(name));
  }

  // Makes `old` look like `fresh`, and keeps its focus, scroll position and entered text.
  function patch(old, fresh) {
    if (!isSameNode(old, fresh)) return old.replaceWith(fresh);
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data !== fresh.data) old.data = fresh.data;
      return;
    }
    for (const name of old.getAttributeNames()) {
      if (!fresh.hasAttribute(name) && !["open", "aria-busy"].includes(name)) old.removeAttribute(name);
    }
    for (const { name, value } of fresh.attributes) {
      if (old.getAttribute(name) !== value && name !== "open") old.setAttribute(name, value);
    }
    if (old.hasAttribute("data-keep")) return;
    const children = [...old.childNodes].filter((child) => !child.matches?.(".form-result"));
    const wanted = [...fresh.childNodes];
    children.slice(wanted.length).forEach((child) => child.remove());
    wanted.forEach((child, index) => (children[index] ? patch(children[index], child) : old.append(child)));
  }

  let [timer, latestRefresh, updated] = [0, 0, new Date()];

  function scheduleRefresh() {
    clearTimeout(timer);
    const { refresh: seconds } = document.querySelector("main").dataset;
    if (seconds) timer = setTimeout(() => (document.hidden ? scheduleRefresh() : refresh({ background: true })), 1000 * seconds);
  }

  // Fetches the current page again and applies the differences. Scripts of pages listen for `cairn:refresh`.
  async function refresh({ background = false, submitted = null } = {}) {
    const [main, number] = [document.querySelector("main"), ++latestRefresh];
    const fetched = send(location.href, { background, accept: "text/html" }).then((response) => response.text());
    const result = await fetched.catch((error) => error);
    if (number !== latestRefresh) return;
    const failed = result instanceof Error;
    const warning = document.getElementById("disconnected") ?? element("p", { id: "disconnected", className: "danger" });
    main.toggleAttribute("data-disconnected", failed);
    if (failed) {
      const text = `${result.message} This page shows the state of ${updated.toLocaleTimeString()}.`;
      if (warning.textContent !== text) document.getElementById("messages").append(Object.assign(warning, { textContent: text }));
      if (result.status === 401) return;
    } else {
      warning.remove();
      updated = new Date();
      const page = new DOMParser().parseFromString(result, "text/html");
      const fresh = page.querySelector("main");
      // A page that has replaced an error may need a script.
      const isLoaded = (script) => all("script").some((own) => own.getAttribute("src") === script.getAttribute("src"));
      if (!fresh || (!all("script", page).every(isLoaded) && !document.querySelector("dialog"))) return location.reload();
      document.title = page.title;
      enhance(fresh);
      if (submitted) HTMLFormElement.prototype.reset.call(submitted);
      patch(main, fresh);
      // The user's permissions, or the user, may have changed.
      const sidebars = [document, page].map((root) => root.querySelector(".sidebar"));
      if (sidebars.every(Boolean)) patch(...sidebars);
      all("form", main).forEach(updateCommand);
      document.dispatchEvent(new Event("cairn:refresh"));
    }
    scheduleRefresh();
  }

  // The theme follows the system until the user switches it.

  const theme = document.documentElement.dataset;
  theme.theme = localStorage.getItem("cairn-theme") ?? "system";
  on("click", "[data-theme-switch]", () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    const other = (theme.theme === "system" ? system : theme.theme) === "dark" ? "light" : "dark";
    localStorage.setItem("cairn-theme", (theme.theme = other === system ? "system" : other));
    document.dispatchEvent(new Event("cairn:refresh"));
  });

  document.addEventListener("DOMContentLoaded", () => {
    enhance(document);
    // On a phone, the current tab can be beyond the edge.
    for (const tab of all(".tabs [aria-current]")) {
      tab.parentElement.scrollLeft += tab.getBoundingClientRect().right - tab.parentElement.getBoundingClientRect().right;
    }
    scheduleRefresh();
    const message = sessionStorage.getItem("cairn-message");
    sessionStorage.removeItem("cairn-message");
    if (message) notify(message);
    document.querySelector("form[data-submit-on-load]")?.requestSubmit();
  });

  return { RequestError, element, enhance, logInAgain, notify, on, quote, refresh, request, showDialog, whileBusy };
})();

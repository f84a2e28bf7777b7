// Polls the request trace. The server renders and escapes the rows; see src/pages/activity/trace.rs.
"use strict";

(() => {
  const POLL_PAUSE_MS = 500;
  const RETRY_PAUSE_MS = 2000;

  const trace = document.getElementById("trace");
  if (!trace) return;
  const part = (name) => document.getElementById(`trace-${name}`);
  const rows = trace.querySelector("tbody");
  const clock = new Intl.DateTimeFormat(undefined, {
    hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3, hourCycle: "h23",
  });

  let { cursor } = trace.dataset;
  // Identifies the running loop; null while the trace is paused.
  let running = null;
  let needsLogin = false;

  function showState(label, tone, error = "") {
    // These are live regions, so a screen reader would repeat a text that is assigned again.
    if (part("state").textContent !== label) Object.assign(part("state"), { textContent: label, className: `badge ${tone}` });
    if (part("error").textContent !== error) part("error").textContent = error;
    part("pause").textContent = running ? "Pause" : "Resume";
  }

  function showPage(page) {
    rows.insertAdjacentHTML("afterbegin", page.rows);
    while (rows.children.length > trace.dataset.rowsMax) rows.lastElementChild.remove();
    for (const time of rows.querySelectorAll("time:empty")) time.textContent = clock.format(new Date(time.dateTime));
    part("nodes").innerHTML = page.nodes;
  }

  function pause(error) {
    running = null;
    showState("Paused", "neutral", error);
  }

  async function follow() {
    const loop = (running = Symbol());
    needsLogin = false;
    showState("Live", "good");
    while (running === loop) {
      const query = new URLSearchParams(location.search);
      query.set("cursor", cursor);
      const page = await cairn.request(`trace?${query}`, { background: true }).catch((error) => error);
      // The cursor stays, so the records of a poll that was interrupted by a pause are read again.
      if (running !== loop || !trace.isConnected) return;
      const failed = page instanceof Error;
      // Another poll would open the login dialog again after the user has closed it.
      if ((needsLogin = failed && page.status === 401)) return pause(page.message);
      if (failed) {
        showState("Reconnecting", "warning", page.message);
      } else {
        cursor = page.cursor;
        showPage(page);
        showState("Live", "good");
      }
      await new Promise((resolve) => setTimeout(resolve, failed ? RETRY_PAUSE_MS : POLL_PAUSE_MS));
    }
  }

  cairn.on("click", "#trace-pause", () => (running ? pause() : follow()));
  cairn.on("click", "#trace-clear", () => rows.replaceChildren());
  cairn.on("click", "#trace tbody tr:not(.gap)", (row, event) => {
    if (event.target.closest("button") || getSelection().isCollapsed) cairn.showDialog(row.querySelector("template").innerHTML);
  });
  // The page is refreshed after a new login.
  document.addEventListener("cairn:refresh", () => needsLogin && follow());
  follow();
})();

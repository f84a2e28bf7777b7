// Runs a search step by step, and shows its results as they arrive. See src/pages/objects/search.rs.
"use strict";

document.addEventListener("DOMContentLoaded", () => {
  // The search pauses after this many more results, so that the page stays responsive.
  const RESULTS_PER_RUN = 1000;

  const results = document.querySelector("[data-results]");
  if (!results) return;
  const [body, status] = [results.querySelector("tbody"), document.querySelector(".search-status p")];
  const toggle = document.querySelector("[data-search-toggle]");
  const names = new Set();
  let [next, scanned, running] = [results.dataset.results, 0, null];

  function show(state) {
    const count = (number, noun) => `${number.toLocaleString()} ${noun}${number === 1 ? "" : "s"}`;
    status.textContent = `${state} ${count(body.rows.length, "result")} among ${count(scanned, "object")}.`;
    results.hidden = body.rows.length === 0;
    Object.assign(toggle, { hidden: !next, textContent: running ? "Stop" : "Continue" });
  }

  async function run() {
    const [own, limit] = [(running = {}), body.rows.length + RESULTS_PER_RUN];
    try {
      while (next && body.rows.length < limit) {
        show("Searching:");
        const step = await cairn.request(next);
        // The search was stopped meanwhile. If it continues, it repeats this step.
        if (running !== own) return;
        const rows = cairn.element("template", { innerHTML: step.rows.join("") }).content;
        // History and versions can both have a deleted object.
        for (const row of [...rows.children]) names.has(row.dataset.name) ? row.remove() : names.add(row.dataset.name);
        cairn.enhance(rows);
        body.append(rows);
        [next, scanned] = [step.next, scanned + step.scanned];
      }
      running = null;
      show(next ? "Paused:" : "Finished:");
    } catch (error) {
      if (running !== own) return;
      running = null;
      show(`${error.message} The search is incomplete:`);
    }
  }

  toggle.addEventListener("click", () => {
    if (!running) return run();
    running = null;
    show("Stopped:");
  });
  run();
});

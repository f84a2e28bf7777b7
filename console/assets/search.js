// Runs a search step by step, and shows its results as they arrive. See src/pages/objects/search.rs.
"use strict";

document.addEventListener("DOMContentLoaded", () => {
  // The search pauses after this many more results, so that the page stays responsive.
  const RESULTS_PER_RUN = 1000;

  const results = document.querySelector("[data-results]");
  if (!results) return;
  const [body, status] = [results.querySelector("tbody"), document.querySelector(".search-status p")];
  const toggle = document.querySelector("[data-search-toggle]");
  const shown = new Map();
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
        // History and versions can both have a deleted object. That of a snapshot may be older than the last version.
        for (const row of [...rows.children]) {
          const earlier = shown.get(row.dataset.name);
          const isRepeated = earlier && !("fromSnapshot" in earlier.dataset);
          (isRepeated ? row : earlier)?.remove();
          if (!isRepeated) shown.set(row.dataset.name, row);
        }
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

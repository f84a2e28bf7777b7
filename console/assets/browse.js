// The list of a folder: the selection, the menu of a row and the time slider. See src/pages/objects/browse.rs.
"use strict";

// Selection and menu
(() => {
  const boxes = () => [...document.querySelectorAll(".browser td input")];
  const selected = () => boxes().filter((box) => box.checked);

  function showSelection() {
    const count = selected().length;
    const all = document.querySelector("[data-select-all]");
    if (all) Object.assign(all, { checked: count === boxes().length, indeterminate: count > 0 && count < boxes().length });
    const bar = document.querySelector(".selection-bar");
    if (!bar) return;
    bar.hidden = count === 0;
    bar.querySelector("strong").textContent = `${count} selected`;
    for (const button of bar.querySelectorAll("button")) button.ariaLabel = `${button.textContent} ${count} selected`;
  }

  cairn.on("change", "[data-select-all]", (all) => boxes().forEach((box) => (box.checked = all.checked)));
  // Shift extends a click to all rows up to the one that was clicked before.
  let anchor = null;
  cairn.on("click", ".browser td input", (box, event) => {
    const [from, to] = [anchor, box].map((it) => boxes().indexOf(it)).sort((a, b) => a - b);
    if (event.shiftKey && from >= 0) boxes().slice(from, to + 1).forEach((other) => (other.checked = box.checked));
    anchor = box;
  });
  cairn.on("change", ".browser table", showSelection);
  document.addEventListener("cairn:refresh", showSelection);
  addEventListener("pageshow", showSelection);

  const MENU_HEIGHT = 170;
  const menu = () => document.getElementById("row-menu");
  // The checkbox of the row whose menu was opened last.
  let menuBox = null;

  cairn.on("click", "[popovertarget=row-menu]", (button) => {
    const box = button.closest("tr").querySelector("input");
    // The browser toggles the menu after this handler.
    if (box !== menuBox) menu().togglePopover(false);
    menuBox = box;
    const { top, right, bottom } = button.getBoundingClientRect();
    const opensUp = bottom + MENU_HEIGHT > innerHeight;
    Object.assign(menu().style, {
      left: `${scrollX + right}px`,
      top: `${scrollY + (opensUp ? top : bottom)}px`,
      translate: opensUp ? "-100% -100%" : "-100% 0",
    });
  });

  // Its row may have moved.
  const closeMenu = () => menu()?.togglePopover(false);
  document.addEventListener("cairn:refresh", closeMenu);
  addEventListener("resize", closeMenu);

  cairn.on("click", "[data-selection]", (button) => {
    const chosen = menu().contains(button) ? [menuBox] : selected();
    const body = new URLSearchParams(chosen.map((box) => [box.name, box.value]));
    const open = async () => {
      const { dialog } = await cairn.request(button.dataset.selection, { method: "POST", body });
      closeMenu();
      const field = cairn.showDialog(dialog).querySelector("[name=to_folder], [name=name]");
      field?.focus();
      // Typing replaces a name, but not its extension.
      field?.setSelectionRange(0, field.value.replace(/(.)\.\w+$/, "$1").length);
    };
    cairn.whileBusy(button, open).catch((error) => cairn.notify(error.message, "danger"));
  });
})();

// The time slider of src/pages/objects/timeline.rs. It replaces the list in place, so that it keeps the focus.
// A time is in milliseconds, or null for the present.
(() => {
  const SLIDER = "[data-timeline] [type=range]";
  const slider = () => document.querySelector(SLIDER);
  const field = () => document.querySelector("[data-time-field] input");
  const position = ({ value, max }) => (value === max ? null : Number(value));

  function localText(time) {
    const parent = cairn.element("span", {}, cairn.element("time", { dateTime: new Date(time).toISOString() }));
    cairn.enhance(parent);
    return parent.textContent;
  }

  function showTime(time) {
    const text = time === null ? "Now" : localText(time);
    slider().form.querySelector("output").textContent = text;
    slider().ariaValueText = text;
    const date = new Date(time ?? Date.now());
    field().value = new Date(date - 60_000 * date.getTimezoneOffset()).toISOString().slice(0, 19);
  }

  function go(time) {
    const { max, step, form } = slider();
    // The last position is only for the present.
    slider().value = time === null ? max : Math.min(time, max - step);
    showTime(time);
    history.replaceState(null, "", `${form.dataset.timeline}${time === null ? "" : `&time=${time}`}`);
    return cairn.refresh();
  }

  cairn.on("input", SLIDER, (input) => showTime(position(input)));
  cairn.on("change", SLIDER, (input) => go(position(input)));
  cairn.on("click", "[data-change]", (mark) => go(Number(mark.dataset.change) - 1));

  cairn.on("submit", "[data-time-field]", async (_, event) => {
    event.preventDefault();
    // The list shows times to the second, so include all changes of that second.
    const time = new Date(field().value).getTime() + 999;
    const oldest = Number(slider().min);
    if (time < oldest) return cairn.notify(`The history begins on ${localText(oldest)}.`, "warning");
    await go(time);
    // The server's clock decides whether that time has passed.
    if (!document.querySelector(".browser.past, [data-disconnected]")) await go(null);
  });

  document.addEventListener("DOMContentLoaded", () => {
    if (!slider()) return;
    const shown = slider().form.querySelector("output time");
    showTime(shown && Date.parse(shown.dateTime));
    for (const mark of document.querySelectorAll("[data-change]")) {
      mark.querySelector("title").textContent = `Go to just before the change of ${localText(Number(mark.dataset.change))}`;
    }
  });
})();

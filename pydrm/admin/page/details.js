import { pause, reconnect, release, resume } from "./actions.js";
import { ask } from "./ask.js";
import { chip, element, part, timeOf } from "./elements.js";

const HISTORY_MAX = 30;
const PARKED = ["paused", "quarantined"];
const NOTHING = { why: null, history: [] };

/** The resource whose details are open, and its explanation and history from the node. */
let shown = null;
let loaded = NOTHING;

export function showDetails(row) {
  const dialog = part("details");
  dialog.onclose = () => (shown = null);
  // A click outside the dialog closes it.
  dialog.onclick = (event) => event.target === dialog && dialog.close();
  shown = row;
  loaded = NOTHING;
  fill();
  dialog.showModal();
  load();
}

/** Show a change of a resource, if its details are open. */
export function noteChange(row) {
  if (shown?.id !== row.id) return;
  shown = row;
  fill();
  load();
}

export function noteRemoval(id) {
  if (shown?.id === id) part("details").close();
}

/** Fetch the resource's history and the explanation of its state. */
async function load() {
  const { id } = shown;
  const query = `?id=${encodeURIComponent(id)}`;
  try {
    const responses = await Promise.all([ask(`v1/resources/why${query}`), ask(`v1/history${query}`)]);
    const [why, history] = await Promise.all(responses.map((response) => response.json()));
    if (shown?.id !== id) return;
    loaded = { why, history: history.slice(-HISTORY_MAX).reverse() };
    fill();
  } catch (error) {
    // The resource was removed or the node is down. The page already shows either case.
    console.info("pydrm:", error.message);
  }
}

function fill() {
  const focused = document.activeElement?.dataset.action;
  const { why, history } = loaded;
  const facts = {
    State: chip(shown.state),
    Holder: shown.holder ?? "no node",
    Token: shown.token ?? "none",
    Kind: shown.kind,
    "Why not open": why?.because,
    Detail: why?.because?.includes(shown.detail) ? "" : shown.detail,
    Remedy: why?.remedy,
    "Next attempt": shown.next_try ? timeOf(shown.next_try) : "",
    "Owned by": shown.source,
    "Why here": why?.here,
  };
  const given = Object.entries(facts).filter(([, value]) => value);
  part("details").replaceChildren(
    element("h2", { id: "details-title", dir: "auto" }, shown.id),
    element("dl", {}, ...given.flatMap(([name, value]) => [element("dt", {}, name), element("dd", { dir: "auto" }, value)])),
    element("div", { class: "buttons" }, ...actions(shown)),
    element("h3", {}, "History"),
    element("ol", { class: "history" }, ...history.map(({ at, text }) =>
      element("li", {}, element("time", {}, at ? timeOf(at) : "–"), text))),
  );
  part("details").querySelector(`[data-action="${focused}"]`)?.focus();
}

function actions(row) {
  const button = (name, run, attributes = {}) =>
    element("button", { "data-action": name, onclick: () => run(row), ...attributes }, name);
  return [
    PARKED.includes(row.state) ? button("Resume", resume) : button("Pause", pause),
    ...(row.state === "failed" ? [button("Resume", resume)] : []),
    button("Reconnect", reconnect, { disabled: row.state !== "open" }),
    button("Release by force", release, { disabled: !row.holder, class: "danger" }),
    element("button", { "data-action": "Close", onclick: () => part("details").close() }, "Close"),
  ];
}

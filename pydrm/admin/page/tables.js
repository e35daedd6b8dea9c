import { cordon, drain, replay, resumeThirdParty, uncordon } from "./actions.js";
import { chip, element, part } from "./elements.js";

const LEASES = { alive: "valid", draining: "valid", left: "ended" };

/** Show the nodes. Without quorum, this is their last known state. */
export function showNodes(nodes, isNow) {
  const most = Math.max(1, ...nodes.map((node) => node.held));
  fill("nodes", ["Node", "State", "Lease", "Role", "Resources", "Actions"], nodes.map((node) => [
    element("strong", {}, node.node),
    element("span", { class: "buttons" },
      isNow ? chip(node.state) : element("span", { class: "chip" }, `was ${node.state}`),
      node.cordon ? chip(node.cordon) : null),
    isNow ? LEASES[node.state] ?? "none" : "unknown",
    node.votes ? "voter" : "worker",
    element("span", { class: "load" },
      element("meter", { min: 0, max: most, value: node.held, "aria-label": `Load of ${node.node}` }),
      node.held.toLocaleString("en"), element("small", {}, node.detail)),
    element("span", { class: "buttons" }, ...(node.cordon ? [["Uncordon", uncordon]] : [["Cordon", cordon], ["Drain", drain]])
      .map(([verb, action]) => element("button", { "aria-label": `${verb} ${node.node}`, onclick: () => action(node) }, verb))),
  ]));
}

const LIMITS = {
  connections: "connections",
  connections_per_node: "connections per node",
  connects_per_second: "connects per second",
  requests_per_second: "requests per second",
  sessions_per_day: "sessions per day",
};

export function showBudgets(budgets) {
  const heads = ["Third party", "Limits", "Connected", "Held back", "Actions"];
  fill("budgets", heads, budgets.map((budget) => [
    element("strong", {}, budget.group),
    Object.entries(LIMITS).filter(([name]) => budget[name] !== null)
      .map(([name, words]) => `${budget[name]} ${words}`).join(", ") || "none",
    `${budget.connected} of ${budget.resources}`,
    budget.held_back
      ? element("span", { class: "warning" }, `for ${Math.ceil(budget.held_back.seconds)} s: ${budget.held_back.reason}`)
      : "no",
    budget.held_back
      ? element("button", { "aria-label": `Resume ${budget.group}`, onclick: () => resumeThirdParty(budget) }, "Resume")
      : "",
  ]), "No third party is limited or held back.");
}

const FAILED_MAX = 100;

export function showFailed(failed) {
  const newest = failed.slice(-FAILED_MAX).reverse();
  const heads = ["Webhook", "Event", "Topic", "Attempts", "Reason", "Actions"];
  fill("failed", heads, newest.map((delivery) => [
    element("strong", {}, delivery.resource),
    delivery.event_id,
    delivery.topic,
    String(delivery.attempts),
    delivery.reason,
    element("button", { "aria-label": `Replay ${delivery.event_id}`, onclick: () => replay(delivery) }, "Replay"),
  ]), "No failed deliveries.");
  if (failed.length > FAILED_MAX) {
    const rest = `${failed.length - FAILED_MAX} older ones: pydrm webhooks failed`;
    part("failed").append(element("caption", {}, rest));
  }
}

/** Show rows in a table. The DOM is left untouched if they are unchanged, to preserve the focus. */
function fill(id, heads, rows, ifEmpty = "") {
  const table = part(id);
  const body = rows.length
    ? [
        element("thead", {}, element("tr", {}, ...heads.map((head) => element("th", { scope: "col", "data-head": head }, head)))),
        element("tbody", {}, ...rows.map((cells) => element("tr", {},
          // In a narrow window each cell shows its own column header.
          ...cells.map((cell, column) => element("td", { "data-head": heads[column] }, cell))))),
      ]
    : [element("tbody", {}, element("tr", {}, element("td", { class: "none" }, ifEmpty)))];
  const made = element("table", {}, ...body);
  if (made.innerHTML !== table.innerHTML) table.replaceChildren(...body);
}

import { cordon, drain, replay, resumeThirdParty, uncordon } from "./actions.js";
import { chip, element, part } from "./elements.js";
import { count, rate } from "./format.js";

const STATES = { alive: "up", draining: "stopping", left: "down", absent: "never joined" };

/** Show the nodes of a status, with their message rates. Unless `isCurrent`, this is their last known state. */
export function showNodes(status, rates, { isCurrent, isConnected }) {
  const most = Math.max(1, ...status.nodes.map((node) => node.held));
  const stateOf = ({ node, state }) => {
    // A lease outlives a crashed node, and never expires without quorum.
    if (state === "alive" && status.unavailable_voters?.[node] === "unreachable") return "unreachable";
    return isCurrent || state !== "alive" || (isConnected && node === status.node) ? STATES[state] ?? state : "unknown";
  };
  const roleOf = ({ node, votes }) => (isCurrent && node === status.leader ? "leader" : votes ? "voter" : "non-voting");
  fill("nodes", ["Node", "State", "Role", "Resources", "Msg/s", "Actions"], status.nodes.map((node) => [
    element("span", {}, element("strong", {}, node.node), element("small", {}, node.detail)),
    element("span", { class: "buttons" }, chip(stateOf(node)), node.cordon ? chip(node.cordon) : null),
    roleOf(node),
    element("span", { class: "load" },
      element("meter", { min: 0, max: most, value: node.held, "aria-label": `Load of ${node.node}` }), count(node.held)),
    rate(isCurrent ? rates[node.node] : null),
    element("span", { class: "buttons" }, ...(node.cordon ? [["Uncordon", uncordon]] : [["Cordon", cordon], ["Drain", drain]])
      .map(([verb, action]) => element("button", { "aria-label": `${verb} ${node.node}`, onclick: () => action(node) }, verb))),
  ]), "No node has joined yet.");
}

const LIMITS = {
  connections: "connections",
  connections_per_node: "connections per node",
  connects_per_second: "connects per second",
  requests_per_second: "requests per second",
  sessions_per_day: "sessions per day",
};

export function showBudgets(budgets) {
  const heads = ["Group", "Limits", "Connected", "Cooldown", "Actions"];
  fill("budgets", heads, budgets.map((budget) => [
    element("strong", {}, budget.group),
    Object.entries(LIMITS).filter(([name]) => budget[name] !== null)
      .map(([name, words]) => `${budget[name]} ${words}`).join(", ") || "none",
    `${budget.connected} of ${budget.resources}`,
    budget.held_back
      ? element("span", { class: "warning" }, `for ${Math.ceil(budget.held_back.seconds)} s: ${budget.held_back.reason}`)
      : "none",
    budget.held_back
      ? element("button", { "aria-label": `Resume ${budget.group}`, onclick: () => resumeThirdParty(budget) }, "Resume")
      : "",
  ]), "No group has a limit or is in a cooldown.");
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
    const rest = `Showing the latest ${FAILED_MAX} of ${count(failed.length)}. To list all: pydrm webhooks failed`;
    part("failed").append(element("caption", {}, rest));
  }
}

const keys = new Map();

/** Show rows in a table. Unchanged cells are left untouched, to preserve the focus. */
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
  const [before, after] = [table, element("table", {}, ...body)].map((one) => [...one.querySelectorAll("td")]);
  // A button belongs to its row, so cells are only reused if the rows are the same.
  const key = JSON.stringify(rows.map((cells) => cells.slice(0, 2).map((cell) => cell.textContent ?? cell)));
  if (keys.get(id) !== key || table.caption) table.replaceChildren(...body);
  else before.forEach((cell, index) => cell.isEqualNode(after[index]) || cell.replaceWith(after[index]));
  keys.set(id, key);
}

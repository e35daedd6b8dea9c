import { changeToken } from "./ask.js";
import { element, part, setText, timeOfDay } from "./elements.js";
import { watch } from "./live.js";
import { Resources } from "./resources.js";
import { showBudgets, showFailed, showNodes } from "./tables.js";

const shownResources = new Resources();
let node = "this node";
let isConnected = true;

part("change-token").addEventListener("click", changeToken);

watch({
  onUpdate(update) {
    isConnected = true;
    part("access").hidden = !update.read_only;
    document.body.classList.toggle("read-only", Boolean(update.read_only));
    showStatus(update.status);
    if (update.budgets) showBudgets(update.budgets);
    if (update.failed) showFailed(update.failed);
    shownResources.change(update);
  },
  onLoss() {
    if (!isConnected) return;
    isConnected = false;
    const connection = part("connection");
    connection.dataset.is = "lost";
    setText(connection, `${node} has not responded since ${timeOfDay(new Date())}`);
  },
});

function showStatus(status) {
  node = status.node;
  document.title = `${status.cluster} · pydrm`;
  setText(part("cluster"), status.cluster);
  setText(part("seen"), `seen by ${status.node}, ${status.leader && status.has_majority ? `led by ${status.leader}` : "without a leader"}`);
  const connection = part("connection");
  connection.dataset.is = status.has_majority ? "live" : "lost";
  const fragile = status.voters.length > 1 && status.tolerated_voter_failures === 0 ? ", but no other voter may fail" : "";
  setText(connection, status.has_majority ? `live${fragile}` : `no quorum: showing the last state known to node ${node}`);
  const problem = part("problem");
  problem.hidden = !status.problem;
  setText(problem, status.problem);
  showNodes(status.nodes, status.has_majority);
  showCounts(status);
  showMessages(status);
}

const LOST = {
  callback_failures: "failed in a callback",
  dropped_messages: "arrived after the lease expired",
  overflowed_messages: "were dropped for newer ones",
  undecodable_messages: "were not JSON",
  cut_off_entries: "were removed by Redis before they were read",
};

/** Show how many messages the app of this node has lost. Each node counts its own. */
function showMessages({ node, messages }) {
  const lost = Object.entries(LOST).filter(([name]) => messages[name])
    .map(([name, words]) => `${messages[name].toLocaleString("en")} ${words}`);
  part("messages").hidden = !lost.length;
  setText(part("messages"), `Messages at ${node} since it started: ${lost.join(", ")}. See its logs for details.`);
}

// The label of each count, and the "State" filter value that selects its resources.
const COUNTS = {
  total: ["resources", "any"],
  open: ["open", "open"],
  opening: ["opening", "opening"],
  failing: ["failing", "failing"],
  unheld: ["without a holder", "waiting"],
  moving: ["moving", "moving"],
  parked: ["paused or quarantined", "paused or quarantined"],
};

function showCounts({ lease, resources }) {
  // A node without a lease reports nothing as open.
  const opening = lease.valid ? resources.held - resources.open - resources.failing : 0;
  const counts = { ...resources, opening };
  const list = part("counts");
  if (!list.children.length) {
    list.append(...Object.entries(COUNTS).map(([name, [words, state]]) =>
      element("li", { "data-is": name },
        element("button", { onclick: () => shownResources.choose(state) }, element("strong"), ` ${words}`))));
  }
  for (const item of list.children) {
    const count = counts[item.dataset.is];
    item.classList.toggle("none", !count);
    setText(item.querySelector("strong"), count.toLocaleString("en"));
  }
}

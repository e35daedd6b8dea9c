import { ask } from "./ask.js";
import { confirm } from "./confirm.js";
import { count } from "./format.js";

const LEFT_MAX = 5;

export const pause = ({ id }) => confirm({
  title: `Pause ${id}?`,
  text: "Its holder closes it, as in a handover. It stays unassigned until it is resumed.",
  verb: "Pause",
  reason: "optional",
  run: (reason) => ask("v1/resources/pause", { body: { ids: [id], reason } }),
});

export const resume = ({ id }) => confirm({
  title: `Resume ${id}?`,
  text: "A node opens it immediately.",
  verb: "Resume",
  run: () => ask("v1/resources/resume", { body: { ids: [id] } }),
});

export const reconnect = ({ id, holder }) => confirm({
  title: `Reconnect ${id}?`,
  text: `${holder} closes the connection and opens a new one.`,
  verb: "Reconnect",
  reason: "optional",
  run: (reason) => ask("v1/resources/reconnect", { body: { id, reason } }),
});

export const retry = ({ id }) => confirm({
  title: `Retry ${id} now?`,
  text: "It tries again without waiting for its backoff. Budgets and a delay that the server asked for still apply.",
  verb: "Retry now",
  run: () => ask("v1/resources/reconnect", { body: { id } }),
});

export const release = ({ id, holder, token }) => confirm({
  title: `Force-release ${id} from ${holder}?`,
  text: `Another node opens it immediately. If ${holder} still has it open, the third party sees two connections. ` +
    `Use this only if the holder does not close it.`,
  verb: "Force release",
  reason: "required",
  run: (reason) => ask("v1/resources/release", { body: { id, reason, token } }),
});

export const cordon = ({ node }) => confirm({
  title: `Cordon ${node}?`,
  text: "The node keeps its resources but gets no new ones until it is uncordoned, even across restarts.",
  verb: "Cordon",
  run: () => ask("v1/nodes/cordon", { body: { name: node } }),
});

export const drain = ({ node }) => confirm({
  title: `Drain ${node}?`,
  text: "The node hands over all its resources and gets no new ones until it is uncordoned. It keeps running.",
  verb: "Drain",
  run: () => ask("v1/nodes/drain?timeout=2", { body: { name: node } }),
  remark: async (response) => describeLeft(await response.json()),
});

export const uncordon = ({ node }) => confirm({
  title: `Uncordon ${node}?`,
  text: "Resources are rebalanced after a delay. To rebalance now, run: pydrm balance",
  verb: "Uncordon",
  run: () => ask("v1/nodes/uncordon", { body: { name: node } }),
});

export const resumeThirdParty = ({ group }) => confirm({
  title: `Resume ${group}?`,
  text: "This ends the cooldown that the third party requested. Resources that it rejected keep their own backoff.",
  verb: "Resume",
  run: () => ask("v1/budgets/resume", { body: { group } }),
});

export const replay = ({ resource, event_id }) => confirm({
  title: `Replay ${event_id}?`,
  text: `The webhook ${resource} sends it again. Its receiver may already have received it.`,
  verb: "Replay",
  run: () => ask("v1/webhooks/replay", { body: { resource, event_ids: [event_id] } }),
});

/** Say what a drain has left on its node, as `pydrm drain` does, or return "" if that is empty. */
function describeLeft({ drained, left }) {
  if (!left.length) return "";
  const continues = left.some((row) => row.goes_on) ? "; the drain continues" : "";
  const lines = left.slice(0, LEFT_MAX).map(({ id, why }) => `${id}: ${why}`);
  if (left.length > LEFT_MAX) lines.push(`and ${count(left.length - LEFT_MAX)} more`);
  return [`${drained} still holds ${count(left.length)} resource${left.length === 1 ? "" : "s"}${continues}:`, ...lines].join("\n");
}

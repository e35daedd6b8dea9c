import { ask } from "./ask.js";
import { element, part } from "./elements.js";

export const pause = ({ id }) => confirm({
  title: `Pause ${id}?`,
  text: "Its holder closes it and drops its queued messages. It stays unassigned until it is resumed.",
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

export const release = ({ id, holder }) => confirm({
  title: `Force-release ${id} from ${holder}?`,
  text: `Another node opens it immediately. If ${holder} still has it open, the third party sees two connections. ` +
    `Use this only if the holder does not close it.`,
  verb: "Force release",
  reason: "required",
  run: (reason) => ask("v1/resources/release", { body: { id, reason } }),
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

/** Ask for confirmation, then run the action. If it fails, keep the dialog open and show the error. */
function confirm({ title, text, verb, reason, run }) {
  const dialog = part("confirmation");
  const input = reason && element("input", { id: "reason", maxlength: 200, required: reason === "required" });
  const error = element("p", { class: "error", role: "alert" });
  const button = element("button", { class: "main" }, verb);
  const form = element(
    "form",
    {},
    element("h2", { id: "confirmation-title" }, title),
    element("p", {}, text),
    reason ? element("label", { for: "reason" }, `Reason, visible to others (${reason})`) : null,
    input || null,
    error,
    element("div", { class: "buttons" },
      element("button", { type: "button", onclick: () => dialog.close() }, "Cancel"), button),
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    button.disabled = true;
    error.textContent = "";
    try {
      await run(input ? input.value.trim() : "");
      dialog.close();
    } catch (failure) {
      error.textContent = failure.message;
      button.disabled = false;
    }
  });
  dialog.replaceChildren(form);
  dialog.showModal();
}

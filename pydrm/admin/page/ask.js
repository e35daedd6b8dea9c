import { element, part } from "./elements.js";

const TOKEN = "pydrm-token";

let login = null;

/**
 * Send a request to the node that served this page: a POST if there is a body, otherwise a GET.
 * If the node requires a token, prompt for it and retry.
 */
export async function ask(path, { body, signal } = {}) {
  const headers = {};
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.Authorization = `Bearer ${token}`;
  if (body) headers["Content-Type"] = "application/json";
  const response = await fetch(path, {
    method: body ? "POST" : "GET",
    headers,
    body: body && JSON.stringify(body),
    cache: "no-store",
    signal,
  });
  if (response.status === 401) {
    // Another request may have prompted in the meantime.
    if (sessionStorage.getItem(TOKEN) === token) await (login ??= askForToken(token !== null));
    return ask(path, { body, signal });
  }
  if (!response.ok) {
    const { error } = await response.json().catch(() => ({ error: `request failed with status ${response.status}` }));
    throw new Error(error);
  }
  return response;
}

/** Forget the token and start again, which prompts for another one. */
export function changeToken() {
  sessionStorage.removeItem(TOKEN);
  location.reload();
}

/** Prompt for the admin token, which is kept until the tab is closed. */
function askForToken(wasRejected) {
  return new Promise((resolve) => {
    const dialog = part("login");
    // With other characters, every request would fail before the node could reject the token.
    const format = { pattern: "\\s*[!-~]+\\s*", title: "Printable ASCII without spaces" };
    const input = element("input", { type: "password", id: "token", autocomplete: "off", required: true, ...format });
    const form = element(
      "form",
      { method: "dialog" },
      element("h2", { id: "login-title" }, "Token"),
      element("p", {}, "This node requires an admin token. You can find it in the file set by admin_token_file, " +
        "or by admin_read_token_file for read-only access."),
      wasRejected ? element("p", { class: "error", role: "alert" }, "The node rejected that token.") : null,
      element("label", { for: "token" }, "Token"),
      input,
      element("div", { class: "buttons" }, element("button", { class: "main" }, "Continue")),
    );
    form.addEventListener("submit", () => {
      sessionStorage.setItem(TOKEN, input.value.trim());
      login = null;
      resolve();
    });
    // Nothing works without the token, and browsers don't let a page ignore Escape twice.
    dialog.onclose = () => login && dialog.showModal();
    dialog.replaceChildren(form);
    dialog.showModal();
  });
}

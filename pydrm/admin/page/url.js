// The filters, the sort order and the open resource are kept in the URL's fragment, as in #state=failing&sort=-rate.
// Browsers don't send the fragment, so ids stay out of proxy logs.

export const fromUrl = (name) => new URLSearchParams(location.hash.slice(1)).get(name) ?? "";

/** Set these parameters, and remove the empty ones. With `push`, the Back button undoes the change. */
export function toUrl(values, { push = false } = {}) {
  const parameters = new URLSearchParams(location.hash.slice(1));
  for (const [name, value] of Object.entries(values)) {
    if (value) parameters.set(name, value);
    else parameters.delete(name);
  }
  const url = new URL(location);
  url.hash = parameters;
  if (url.href !== location.href) history[push ? "pushState" : "replaceState"](null, "", url);
}

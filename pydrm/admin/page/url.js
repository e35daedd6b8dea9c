// The filters, the sort order and the open resource are kept in the URL's fragment, as in #state=failing&sort=-rate.
// Browsers don't send the fragment, so ids stay out of proxy logs.

export const fromUrl = (name) => new URLSearchParams(location.hash.slice(1)).get(name) ?? "";

/** Set these parameters, and remove the empty ones. */
export function toUrl(values) {
  const url = urlWith(values);
  if (url.href !== location.href) history.replaceState(null, "", url);
}

/** Like `toUrl`, but the Back button undoes the change. */
export function pushToUrl(values) {
  history.pushState({ isPushed: true }, "", urlWith(values));
}

/** Remove a parameter. If `pushToUrl` has set it, go back too, or the Back button would have a step that does nothing. */
export function popFromUrl(name) {
  const isPushed = history.state?.isPushed && fromUrl(name);
  toUrl({ [name]: "" });
  if (isPushed) history.back();
}

function urlWith(values) {
  const parameters = new URLSearchParams(location.hash.slice(1));
  for (const [name, value] of Object.entries(values)) {
    if (value) parameters.set(name, value);
    else parameters.delete(name);
  }
  const url = new URL(location);
  url.hash = parameters;
  return url;
}

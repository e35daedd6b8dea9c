/** Create an element. Strings are inserted as text, never as HTML. */
export function element(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) {
    if (attribute.startsWith("on")) made.addEventListener(attribute.slice(2), value);
    else if (value === true) made.setAttribute(attribute, "");
    else if (value !== false && value != null) made.setAttribute(attribute, value);
  }
  made.append(...children.filter((child) => child != null));
  return made;
}

/** Return the element with this id in index.html. */
export const part = (id) => document.getElementById(id);

/** Render a state as a coloured label. */
export const chip = (state) => element("span", { class: "chip", "data-is": state }, state);

/** Set the text only if it changed, so that a screen reader announces it once. */
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** Return a time of day, such as 12:03:04. */
export const timeOfDay = (date) => date.toLocaleTimeString(undefined, { hour12: false });

/** Return the time of day, preceded by the date unless it is today. */
export function timeOf(seconds) {
  const date = new Date(seconds * 1000);
  // The Swedish locale formats dates like `pydrm history`: 2026-12-23.
  return date.toDateString() === new Date().toDateString()
    ? timeOfDay(date) : `${date.toLocaleDateString("sv")} ${timeOfDay(date)}`;
}

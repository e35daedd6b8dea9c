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

import { noteChange, noteRemoval, showDetails } from "./details.js";
import { chip, element, part, setText } from "./elements.js";

const COLUMNS = ["ID", "State", "Holder", "Token", "Kind", "Detail"];
const ROW_PX = 34;
// Rows above and below those in view, so that quick scrolling shows no gap.
const SPARE = 8;

const ANY = "any";
const NO_NODE = "no node";

// The "State" filter values that stand for several states.
const GROUPS = {
  "not open": (state) => state !== "open",
  failing: (state) => ["retrying", "failed", "stuck"].includes(state),
  moving: (state) => ["releasing", "removing"].includes(state),
  "paused or quarantined": (state) => ["paused", "quarantined"].includes(state),
};

const KEYS = "Click a resource for its details and actions, or choose it with the arrow keys and Enter.";
const NOTHING = "No resources yet. Add them with drm.add in your app, or with: pydrm add FILE";

/** The filtered resources, as a virtual list that renders only the visible rows. */
export class Resources {
  #rows = new Map();
  #ids = [];
  #found = [];
  #active = -1;
  #drawn = [];
  #willDraw = false;

  constructor() {
    this.grid = part("resources");
    this.space = element("div", { class: "space", role: "presentation" });
    this.window = element("div", { class: "window", role: "rowgroup" });
    this.space.append(this.window);
    const heads = COLUMNS.map((name) => element("span", { role: "columnheader" }, name));
    this.grid.append(
      element("div", { role: "rowgroup", class: "heads" }, element("div", { role: "row", "aria-rowindex": 1 }, ...heads)),
      this.space,
    );
    this.grid.addEventListener("scroll", () => this.#drawSoon(), { passive: true });
    this.grid.addEventListener("keydown", (event) => this.#onKey(event));
    this.grid.addEventListener("click", (event) => this.#onClick(event));
    new ResizeObserver(() => this.#drawSoon()).observe(this.grid);
    part("filters").addEventListener("input", () => this.#find());
    part("filters").addEventListener("submit", (event) => event.preventDefault());
    part("state").append(...[ANY, ...Object.keys(GROUPS)].map((name) => element("option", {}, name)));
    part("holder").append(element("option", {}, ANY), element("option", {}, NO_NODE));
    part("kind").append(element("option", {}, ANY));
  }

  /** Apply a state update. If `isAll` is set, `resources` is complete. */
  change({ resources, gone, isAll }) {
    if (isAll) {
      const all = new Set(resources.map((row) => row.id));
      gone = this.#ids.filter((id) => !all.has(id));
    }
    for (const id of gone) {
      this.#rows.delete(id);
      noteRemoval(id);
    }
    let isNew = gone.length > 0;
    for (const row of resources) {
      isNew ||= !this.#rows.has(row.id);
      this.#rows.set(row.id, row);
      noteChange(row);
    }
    if (isNew) this.#ids = [...this.#rows.keys()].sort();
    if (!isNew && !resources.length && !isAll) return;
    this.#offer("state", resources.map((row) => row.state));
    this.#offer("holder", resources.map((row) => row.holder ?? NO_NODE));
    this.#offer("kind", resources.map((row) => row.kind));
    this.#find();
  }

  /** Reset all filters, then filter by this state. */
  choose(state) {
    part("filters").reset();
    this.#offer("state", [state]);
    part("state").value = state;
    this.#find();
    part("filters").scrollIntoView({ block: "nearest" });
  }

  /** Add new values to the options of a filter. */
  #offer(name, values) {
    const select = part(name);
    const known = new Set(Array.from(select.options, (option) => option.value));
    for (const value of new Set(values)) if (!known.has(value)) select.append(element("option", {}, value));
  }

  #find() {
    const active = this.#found[this.#active];
    const text = part("text").value.trim().toLowerCase();
    const [state, holder, kind] = ["state", "holder", "kind"].map((name) => part(name).value);
    this.#found = this.#ids.filter((id) => {
      const row = this.#rows.get(id);
      return (state === ANY || (GROUPS[state]?.(row.state) ?? row.state === state))
        && (holder === ANY || (row.holder ?? NO_NODE) === holder)
        && (kind === ANY || row.kind === kind)
        && (!text || id.toLowerCase().includes(text) || row.detail.toLowerCase().includes(text));
    });
    this.#active = active === undefined ? -1 : this.#found.indexOf(active);
    const [found, all] = [this.#found.length, this.#rows.size].map((count) => count.toLocaleString("en"));
    setText(part("found"), found === all ? `${all}` : `${found} of ${all}`);
    setText(part("keys"), this.#found.length ? KEYS : this.#rows.size ? "No matching resources." : NOTHING);
    this.grid.setAttribute("aria-rowcount", this.#found.length + 1);
    this.space.style.height = `${this.#found.length * ROW_PX}px`;
    this.#drawSoon();
  }

  #drawSoon() {
    if (this.#willDraw) return;
    this.#willDraw = true;
    requestAnimationFrame(() => {
      this.#willDraw = false;
      this.#draw();
    });
  }

  #draw() {
    const first = Math.max(0, Math.floor(this.grid.scrollTop / ROW_PX) - SPARE);
    const inView = Math.ceil(this.grid.clientHeight / ROW_PX) + 2 * SPARE;
    const ids = this.#found.slice(first, first + inView);
    while (this.#drawn.length > ids.length) this.#drawn.pop().remove();
    ids.forEach((id, number) => {
      if (!this.#drawn[number]) {
        this.#drawn[number] = newRow();
        this.window.append(this.#drawn[number]);
      }
      fillRow(this.#drawn[number], first + number, this.#rows.get(id), first + number === this.#active);
    });
    this.window.style.transform = `translateY(${first * ROW_PX}px)`;
    const drawsActive = this.#active >= first && this.#active < first + ids.length;
    if (drawsActive) this.grid.setAttribute("aria-activedescendant", `row-${this.#active}`);
    else this.grid.removeAttribute("aria-activedescendant");
  }

  #onKey(event) {
    const page = Math.max(1, Math.floor(this.grid.clientHeight / ROW_PX) - 2);
    const last = this.#found.length - 1;
    const to = {
      ArrowDown: this.#active + 1,
      ArrowUp: this.#active - 1,
      PageDown: this.#active + page,
      PageUp: this.#active - page,
      Home: 0,
      End: last,
    }[event.key];
    if (to !== undefined && last >= 0) {
      event.preventDefault();
      this.#active = Math.min(Math.max(to, 0), last);
      this.#scrollToActive();
      this.#draw();
    } else if ((event.key === "Enter" || event.key === " ") && this.#active >= 0) {
      event.preventDefault();
      this.#open();
    }
  }

  #onClick(event) {
    const row = event.target.closest("[data-number]");
    if (row) {
      this.#active = Number(row.dataset.number);
      this.#draw();
      this.#open();
    }
  }

  #open() {
    showDetails(this.#rows.get(this.#found[this.#active]));
  }

  #scrollToActive() {
    const top = this.#active * ROW_PX;
    // The sticky header covers one row.
    const height = this.grid.clientHeight - ROW_PX;
    if (top < this.grid.scrollTop) this.grid.scrollTop = top;
    else if (top + ROW_PX > this.grid.scrollTop + height) this.grid.scrollTop = top + ROW_PX - height;
  }
}

function newRow() {
  return element("div", { role: "row" }, ...COLUMNS.map(() => element("span", { role: "gridcell", dir: "auto" })));
}

function fillRow(target, number, row, isActive) {
  target.id = `row-${number}`;
  target.dataset.number = number;
  target.setAttribute("aria-rowindex", number + 2);
  target.setAttribute("aria-selected", isActive);
  const [id, state, ...others] = target.children;
  setText(id, row.id);
  if (state.textContent !== row.state) state.replaceChildren(chip(row.state));
  [row.holder ?? "–", row.token ?? "–", row.kind, row.detail].forEach((text, column) => setText(others[column], `${text}`));
}

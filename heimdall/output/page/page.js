// Zoom, pan and taps for the maps of a page, and the reloading of a live one. The page is whole without this.
(() => {
  const [WIDTH, HEIGHT] = [480, 400];
  const MOST_ZOOM = 2000; // Browsers draw in single precision, which is then a quarter of a pixel off.
  const TAP_PX = 22; // Half of what a finger covers.
  const DRAG_PX = 5;
  const KEY_STEP = 60;
  const RELOAD_MS = 5000;
  const QUIET_MS = 2000; // A live page is not reloaded under the user's hand.
  const clamp = (value, low, high) => Math.min(Math.max(value, low), high);
  const numbers = (text) => text.match(/-?[\d.]+(e[-+]?\d+)?/g)?.map(Number) ?? [];

  class Viewer {
    constructor(svg) {
      this.svg = svg;
      // The middle in the Mercator plane, the scale there, the Earth's radius, and the narrowest view that has coasts.
      [this.east, this.north, this.scale, this.radius, this.coastsFrom] = numbers(svg.dataset.view);
      [this.zoom, this.x, this.y] = [1, 0, 0];
      this.shapes = svg.querySelectorAll("path:not([transform], .scale)");
      this.marks = [...svg.querySelectorAll("path[transform]")].map((mark) => [mark, numbers(mark.getAttribute("transform"))]);
      this.labels = [...svg.querySelectorAll("[data-at]")].map((label) => [label, numbers(label.dataset.at)]);
      this.fixes = (svg.dataset.fixes ?? "").split(",").filter(Boolean).map(numbers);
      this.pointers = new Map();
      this.ring = svg.appendChild(document.createElementNS(svg.namespaceURI, "circle"));
      this.ring.setAttribute("class", "chosen");
      this.row = Object.assign(document.createElement("p"), { className: "tapped" });
      this.row.setAttribute("role", "status");
      svg.after(this.buttons(), this.row);
      svg.tabIndex = 0;
      svg.addEventListener("wheel", (event) => this.wheel(event), { passive: false });
      svg.addEventListener("dblclick", (event) => this.zoomBy(2, this.at(event)));
      svg.addEventListener("keydown", (event) => this.key(event));
      svg.addEventListener("click", (event) => this.click(event));
      svg.addEventListener("dragstart", (event) => event.preventDefault());
      svg.addEventListener("pointerdown", (event) => this.press(event));
      svg.addEventListener("pointermove", (event) => this.drag(event));
      for (const end of ["pointerup", "pointercancel", "pointerleave"]) {
        svg.addEventListener(end, (event) => this.pointers.delete(event.pointerId));
      }
    }

    buttons() {
      const box = Object.assign(document.createElement("div"), { className: "zoom" });
      for (const [sign, title, factor] of [["+", "Zoom in", 2], ["\u2212", "Zoom out", 0.5], ["\u21ba", "Show all", 0]]) {
        const button = Object.assign(document.createElement("button"), { textContent: sign, title, type: "button" });
        button.setAttribute("aria-label", title);
        button.addEventListener("click", () => this.zoomBy(factor));
        box.append(button);
      }
      return box;
    }

    at(event) {
      const { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(this.svg.getScreenCTM().inverse());
      return [x, y];
    }

    shown([x, y]) {
      return [this.zoom * x + this.x, this.zoom * y + this.y];
    }

    /** Zoom about a point of the picture, and move that point to another. */
    zoomBy(factor, from = this.chosen ? this.shown(this.chosen) : [WIDTH / 2, HEIGHT / 2], to = from) {
      const zoom = clamp(this.zoom * factor, 1, MOST_ZOOM);
      const by = zoom / this.zoom;
      this.show(zoom, to[0] - by * (from[0] - this.x), to[1] - by * (from[1] - this.y));
    }

    wheel(event) {
      if (this.zoom === 1 && event.deltaY > 0) return; // Scrolls the page.
      event.preventDefault();
      this.zoomBy(2 ** clamp(-event.deltaY / (event.deltaMode ? 6 : event.ctrlKey ? 50 : 200), -1, 1), this.at(event));
    }

    key(event) {
      const factor = { "+": 2, "=": 2, "-": 0.5, 0: 0 }[event.key];
      const step = { ArrowLeft: [1, 0], ArrowRight: [-1, 0], ArrowUp: [0, 1], ArrowDown: [0, -1] }[event.key];
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      if (factor !== undefined) this.zoomBy(factor);
      else if (step && this.zoom > 1) this.zoomBy(1, [0, 0], step.map((sign) => sign * KEY_STEP));
      else return;
      event.preventDefault();
    }

    press(event) {
      if (event.button) return;
      this.pointers.set(event.pointerId, this.at(event));
      this.dragged = this.pointers.size > 1 ? Infinity : 0;
    }

    /** One pointer pans; two also zoom. */
    drag(event) {
      const [from, to] = [this.pointers.get(event.pointerId), this.at(event)];
      if (!from) return;
      const other = [...this.pointers].find(([id]) => id !== event.pointerId)?.[1];
      const apart = (from, to) => Math.hypot(from[0] - to[0], from[1] - to[1]);
      const between = (point) => (other ? [(point[0] + other[0]) / 2, (point[1] + other[1]) / 2] : point);
      this.pointers.set(event.pointerId, to);
      this.dragged += apart(from, to);
      if (this.dragged > DRAG_PX) this.svg.setPointerCapture(event.pointerId);
      this.zoomBy(other ? apart(to, other) / Math.max(apart(from, other), 1) : 1, between(from), between(to));
    }

    click(event) {
      if (!event.detail) return; // The keyboard follows a fix's link.
      event.preventDefault();
      if (this.dragged > DRAG_PX) return;
      const [x, y] = this.at(event);
      let [nearest, least] = [undefined, TAP_PX / this.svg.getScreenCTM().a];
      for (const fix of this.fixes) {
        const [fixX, fixY] = this.shown(fix);
        const apart = Math.hypot(fixX - x, fixY - y);
        if (apart <= least) [nearest, least] = [fix, apart];
      }
      this.choose(nearest);
      const section = this.section();
      if (section?.matches("section")) section.parentElement.open = true;
    }

    section() {
      return this.chosen && this.svg.closest(".heimdall").querySelector(`[id="answer-${this.chosen[2]}"]`);
    }

    /** Ring a fix, and repeat its row under the map, as a link to it. */
    choose(fix) {
      this.chosen = fix;
      const section = this.section();
      this.row.replaceChildren();
      if (section) {
        const link = Object.assign(document.createElement("a"), { href: `#${section.id}` });
        const row = section.matches("section") ? section.previousElementSibling : section;
        link.append(...row.cloneNode(true).childNodes);
        this.row.append(link);
      }
      this.show(this.zoom, this.x, this.y);
    }

    show(zoom, x, y) {
      [this.zoom, this.x, this.y] = [zoom, clamp(x, WIDTH * (1 - zoom), 0), clamp(y, HEIGHT * (1 - zoom), 0)];
      for (const shape of this.shapes) shape.setAttribute("transform", `translate(${this.x} ${this.y}) scale(${zoom})`);
      for (const [mark, at] of this.marks) mark.setAttribute("transform", `translate(${this.shown(at).join(" ")})`);
      this.ring.setAttribute("r", this.chosen ? 9 : 0);
      if (this.chosen) this.ring.setAttribute("transform", `translate(${this.shown(this.chosen).join(" ")})`);
      this.showLabels();
      const metres = (WIDTH * this.radius) / (this.scale * zoom * Math.cosh(this.middle()[1]));
      this.svg.classList.toggle("zoomed", zoom > 1);
      this.svg.classList.toggle("near", this.svg.querySelector(".land") !== null && metres < this.coastsFrom);
      const power = 10 ** Math.floor(Math.log10(metres / 4));
      const bar = Number((power * [5, 2, 1].find((factor) => factor === 1 || factor * power <= metres / 4)).toPrecision(1));
      this.svg.querySelector("path.scale").setAttribute("d", `M10 ${HEIGHT - 15}v5h${((bar / metres) * WIDTH).toFixed(1)}v-5`);
      this.svg.querySelector("text.length").textContent = bar < 1000 ? `${bar} m` : `${bar / 1000} km`;
    }

    /** Labels keep their size. Those that found no room appear once they cover no other. */
    showLabels() {
      const taken = [];
      for (const [label, at] of this.labels) {
        const [x, y] = this.shown(at).map((value, axis) => (at[axis] ? value - at[axis] : 0));
        label.setAttribute("transform", `translate(${x} ${y})`);
        if (!label.matches("text") || !at[0] || !at[1]) continue;
        const box = (label.box ??= label.getBBox());
        const [left, top] = [box.x + x, box.y + y];
        const covers = ([a, b, c, d]) => left < c && a < left + box.width && top < d && b < top + box.height;
        const hidden = label.matches(".spare") && (this.zoom === 1 || taken.some(covers));
        label.classList.toggle("shown", !hidden);
        if (!hidden) taken.push([left, top, left + box.width, top + box.height]);
        if (!box.width) label.box = undefined; // Its section is still folded.
      }
    }

    middle() {
      const [x, y] = [(WIDTH / 2 - this.x) / this.zoom, (HEIGHT / 2 - this.y) / this.zoom];
      return [this.east + (x - WIDTH / 2) / this.scale, this.north - (y - HEIGHT / 2) / this.scale];
    }

    /** In terms of the Earth, because the next page may show another part of it. */
    get state() {
      return { view: this.zoom > 1 && [...this.middle(), this.scale * this.zoom], chosen: this.chosen?.[2] };
    }

    set state({ view, chosen }) {
      if (view) {
        const zoom = clamp(view[2] / this.scale, 1, MOST_ZOOM);
        const [x, y] = [WIDTH / 2 + (view[0] - this.east) * this.scale, HEIGHT / 2 - (view[1] - this.north) * this.scale];
        this.show(zoom, WIDTH / 2 - zoom * x, HEIGHT / 2 - zoom * y);
      }
      if (chosen !== undefined) this.choose(this.fixes.find((fix) => fix[2] === chosen));
    }
  }

  const viewers = [...document.querySelectorAll(".heimdall svg.map:not([tabindex])")].map((svg) => new Viewer(svg));
  if (!document.querySelector("main > .heimdall[data-file]")) return;

  // The browser's history carries views and open sections over a reload.
  const nameOf = ({ svg }) => `${svg.closest("section")?.id} ${svg.getAttribute("aria-label")}`;
  const folds = [...document.querySelectorAll("details")].map((fold) => [fold.lastElementChild.id || fold.className, fold]);
  const kept = history.state ?? { views: {}, open: [] };
  for (const [name, fold] of folds) fold.open ||= kept.open.includes(name);
  for (const viewer of viewers) viewer.state = kept.views[nameOf(viewer)] ?? {};
  if (!document.querySelector(".live")) return;
  let touched = -Infinity;
  for (const kind of ["pointerdown", "wheel", "keydown", "scroll"]) {
    addEventListener(kind, () => (touched = performance.now()), { capture: true, passive: true });
  }
  setInterval(() => {
    const isBusy = viewers.some((viewer) => viewer.pointers.size) || !getSelection().isCollapsed;
    if (isBusy || performance.now() < Math.max(RELOAD_MS, touched + QUIET_MS)) return;
    const views = Object.fromEntries(viewers.map((viewer) => [nameOf(viewer), viewer.state]));
    history.replaceState({ views, open: folds.filter(([, fold]) => fold.open).map(([name]) => name) }, "", location.pathname);
    touched = performance.now();
    location.reload();
  }, 500);
})();
